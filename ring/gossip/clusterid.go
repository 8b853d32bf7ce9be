package gossip

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/duramendb/duramen/ring"
)

// Each cluster has a cluster ID. The first ingesters take it from their bucket, and every other
// member takes it from the members in its join list. memberlist carries the ID as node metadata,
// and each gossip message starts with a hash of it. Two clusters therefore stay separate even if
// they have the same label and an IP address moves from one to the other.

const (
	// updateTimeout limits how long the member waits for a new cluster ID to be broadcast.
	updateTimeout = time.Second
	// foreignClusterPrefix precedes the cluster ID in the error for a rejected merge. The ID must
	// be parsed from the text, because memberlist does not wrap the error.
	foreignClusterPrefix = "remote member belongs to cluster "
)

// Cluster returns the cluster ID, or "" if this member does not know it yet.
func (n *Node) Cluster() string { return *n.clusterID.Load() }

// NodeMeta implements memberlist.Delegate. It returns the cluster ID.
func (d *delegate) NodeMeta(int) []byte { return []byte(d.n.Cluster()) }

// NotifyAlive implements memberlist.AliveDelegate. It rejects nodes of other clusters.
func (d *delegate) NotifyAlive(peer *memberlist.Node) error {
	if peer.Name == d.n.name {
		return nil
	}
	return d.n.checkSameCluster(string(peer.Meta))
}

// NotifyMerge implements memberlist.MergeDelegate. It rejects a state exchange with a member of
// another cluster. peers lists all nodes that the remote member knows, including itself.
func (d *delegate) NotifyMerge(peers []*memberlist.Node) error {
	other := ""
	for _, peer := range peers {
		if id := string(peer.Meta); id != "" && (peer.State == memberlist.StateAlive || other == "") {
			other = id
		}
	}
	if other != "" && d.n.Cluster() == "" {
		d.n.mtx.Lock()
		d.n.callers[other]++
		d.n.mtx.Unlock()
	}
	return d.n.checkSameCluster(other)
}

// checkSameCluster keeps separate clusters from gossiping with each other. It returns an error
// unless the given cluster ID, received from a remote member, equals the local one. It never adopts
// the remote ID, even if the local ID is unset (see chooseCluster).
func (n *Node) checkSameCluster(other string) error {
	own := n.Cluster()
	if other == own {
		return nil
	}
	if other == "" {
		return errors.New("cannot gossip with the remote member because it has not joined or formed a cluster yet")
	}
	if own != "" {
		n.metrics.dropped.WithLabelValues(reasonCluster).Inc()
	}
	return errors.New(foreignClusterPrefix + other)
}

// clusterFromJoinError extracts the remote member's cluster ID from the error of a rejected join.
// It returns false for any other error, for example if the address was unreachable.
func clusterFromJoinError(err error) (cluster string, ok bool) {
	_, id, ok := strings.Cut(err.Error(), foreignClusterPrefix)
	return strings.TrimSpace(strings.SplitN(id, "\n", 2)[0]), ok
}

// chooseCluster decides which cluster this member belongs to. Each cluster has a unique ID, which
// the peers in -memberlist.join report. It returns true if the member adopted a new ID.
//
// An ID qualifies if at least half of the peers report it, or if it matches the ID stored in the
// bucket. Fewer peers are not enough, because their addresses may now belong to another cluster.
func (n *Node) chooseCluster(ctx context.Context, result *joinResult) bool {
	own, id := n.Cluster(), ""
	for other, count := range result.byCluster {
		if other != own && other != "" && (id == "" || count > result.byCluster[id]) {
			id = other
		}
	}
	if id == "" && own == "" && result.byCluster[""] == result.total {
		id = n.clusterOfCallers()
	}

	// Members without a cluster ID do not count.
	confirmed := 2*result.byCluster[id] >= result.total-result.byCluster[""] || result.byCluster[id] == 0
	for other, count := range result.byCluster {
		confirmed = confirmed && (other == id || other == "" || count < result.byCluster[id])
	}
	if id != "" && own == "" && !confirmed && n.instance.NewClusterID != nil {
		bucket, err := n.instance.NewClusterID(ctx)
		confirmed = err == nil && bucket == id
	}

	alone := n.size() < 2
	n.mtx.Lock()
	defer n.mtx.Unlock()
	if n.founder && !alone {
		n.founder, n.unsaved = false, true
	}

	problem, found := "", false
	// A member that already has an ID keeps it, unless it took the ID from the bucket and has not
	// met another member since.
	switch {
	case n.Cluster() != own || id == "" || own != "" && !(confirmed && alone):
	case !confirmed:
		problem = fmt.Sprintf("only %d of %d addresses in -memberlist.join lead to cluster %s; at least half must do "+
			"so before this member joins it", result.byCluster[id], result.total, id)
	case own != "" && !n.founder:
		problem = fmt.Sprintf("the data directory belongs to cluster %s, but -memberlist.join leads to cluster %s; "+
			"correct the join list, or use an empty data directory to move this member", own, id)
	default:
		n.setCluster(id)
		found = true
	}
	n.setProblem(problemCluster, problem, 0)
	return found
}

// minCalls applies to a new member that infers its cluster ID from incoming gossip connections. At
// least this many connections must carry the same ID before the member uses that ID.
const minCalls = 3

// clusterOfCallers infers the cluster ID, which keeps separate clusters from merging, from incoming
// gossip connections. It returns the ID that a majority of them sent, or "" if there is no majority
// or too few connections were seen.
//
// A joining node normally gets the ID from an ingester. It uses this fallback if none of its join
// addresses belongs to an ingester.
func (n *Node) clusterOfCallers() (id string) {
	n.mtx.Lock()
	defer n.mtx.Unlock()
	all := 0
	for other, calls := range n.callers {
		if all += calls; calls > n.callers[id] {
			id = other
		}
	}
	if calls := n.callers[id]; calls < minCalls || 2*calls <= all {
		return ""
	}
	return id
}

// setCluster makes this member part of the cluster with the given ID. If it belonged to a different
// cluster before, it discards the members that it knew. The caller must hold n.mtx.
func (n *Node) setCluster(id string) {
	// The known members belong to another cluster.
	if own := cmp.Or(n.Cluster(), n.leftCluster); own != "" && own != id {
		n.table, n.peers = ring.NewTable(), map[string]string{}
		clear(n.replaced)
	}
	n.founder = false
	n.clusterID.Store(&id)
	n.log.Info("cluster ID adopted", "cluster", id)
	n.unsaved = true
	n.announce()
	n.publish()
}

// announceCluster broadcasts the current cluster ID as memberlist node metadata.
func (n *Node) announceCluster() {
	if err := n.list.Load().UpdateNode(updateTimeout); err != nil {
		n.log.Debug("broadcasting the cluster ID to other members failed", "err", err)
	}
}

// takeClusterID sets the cluster ID, which distinguishes this cluster from other clusters. An
// ingester that has not learned the ID through gossip reads it from the bucket. The first ingesters
// of a new cluster share the bucket, so they all get the same ID. On other ring members,
// takeClusterID does nothing.
func (n *Node) takeClusterID(ctx context.Context) error {
	if n.instance.NewClusterID == nil || !n.isIngester {
		return nil
	}
	for n.Cluster() == "" {
		id, err := n.instance.NewClusterID(ctx)
		if err == nil {
			n.mtx.Lock()
			if n.Cluster() == "" {
				n.setCluster(id)
				n.founder = n.Ring().Quorum() > 1
			}
			n.mtx.Unlock()
			n.announceCluster()
			return nil
		}
		if err := n.postpone(ctx, "read the cluster ID from the bucket: "+err.Error()); err != nil {
			return err
		}
	}
	return nil
}

// bootstrapBlocker returns the reason why this new ingester must not become ACTIVE yet, or "" if it
// may proceed. A new cluster starts only when more than half of the addresses in -memberlist.join
// are reachable. Otherwise the unreachable members could start a second cluster (a split brain).
func (n *Node) bootstrapBlocker() string {
	n.mtx.Lock()
	r := n.Ring()
	activeZones, dataZones := map[string]bool{}, map[string]bool{r.ZoneOf(n.member): true}
	for _, m := range r.Ingesters() {
		if m.ID != n.instance.ID && m.State != ring.Joining {
			activeZones[r.ZoneOf(m)] = true
		}
		if m.HoldsData() {
			dataZones[r.ZoneOf(m)] = true
		}
	}
	// The ingester must wait if it would complete the cluster's first write quorum. If its instance
	// ID does not end in an ordinal, it must wait even if it would not complete the quorum. The
	// check is repeated after the ingester has sent its entry to the other members, so of two
	// ingesters that start together, at least one sees the other.
	exempt := n.instance.NewClusterID == nil || !n.isIngester || n.id.Served || len(activeZones) >= r.Quorum() ||
		len(dataZones) < r.Quorum() && !n.claimsOrdinal
	n.mtx.Unlock()

	result := n.lastJoin.Load()
	switch {
	case exempt:
		return ""
	case result == nil:
		return "waiting for the first attempt to reach the addresses in -memberlist.join"
	case result.total == 0 || 2*(result.byCluster[n.Cluster()]+result.byCluster[""]) > result.total:
		return ""
	}
	return "a new cluster starts only when more than half of the -memberlist.join addresses are reachable, to " +
		"prevent a split brain; unreachable: " +
		strings.Join(result.missing, ", ")
}
