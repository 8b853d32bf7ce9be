package gossip

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/duramendb/duramen/internal/version"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/record"
)

// Each cluster has a cluster ID. Ingesters take it from the membership record, and every other
// member takes it from the members in its join list. memberlist carries the ID as node metadata,
// and each gossip message starts with a hash of it. Two clusters therefore stay separate even if
// they have the same label and an IP address moves from one to the other. The protocol version
// travels with the ID. See protocol.go.

const (
	// updateTimeout limits how long the member waits for a new cluster ID to be broadcast.
	updateTimeout = time.Second
	// foreignClusterPrefix precedes the cluster ID in the error for a rejected merge. The ID must
	// be parsed from the text, because memberlist does not wrap the error.
	foreignClusterPrefix = "remote member belongs to cluster "
)

// Cluster returns the cluster ID, or "" if this member does not know it yet.
func (n *Node) Cluster() string { return *n.clusterID.Load() }

// ClusterTag returns the cluster ID with the protocol version.
func (n *Node) ClusterTag() string { return version.ClusterTag(n.instance.Protocol, n.Cluster()) }

// NotifyAlive implements memberlist.AliveDelegate. It rejects nodes of other clusters and protocol versions.
func (d *delegate) NotifyAlive(peer *memberlist.Node) error {
	if peer.Name == d.n.name {
		return nil
	}
	meta := parseNodeMeta(peer.Meta)
	return cmp.Or(d.n.checkProtocol(meta), d.n.checkSameCluster(meta.cluster))
}

// NotifyMerge implements memberlist.MergeDelegate. It rejects a state exchange with a member of another
// cluster or protocol version. peers lists all nodes that the remote member knows, including itself.
func (d *delegate) NotifyMerge(peers []*memberlist.Node) error {
	remote := nodeMeta{protocol: d.n.instance.Protocol}
	for _, peer := range peers {
		meta := parseNodeMeta(peer.Meta)
		if remote.cluster == "" || meta.cluster != "" && peer.State == memberlist.StateAlive {
			remote = meta
		}
	}
	if err := d.n.checkProtocol(remote); err != nil {
		return err
	}
	other := remote.cluster
	if _, valid := record.FirstBucket(other); valid && d.n.Cluster() == "" {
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

// otherCluster returns the most frequent cluster ID in the responses, apart from own. confirmed is true if
// at least half of the addresses lead to it. Fewer are not enough, because addresses can be reassigned.
func (r *joinResult) otherCluster(own string) (id string, confirmed bool) {
	for other, count := range r.byCluster {
		if _, valid := record.FirstBucket(other); valid && other != own && (id == "" || count > r.byCluster[id]) {
			id = other
		}
	}
	confirmed = id != "" && 2*r.byCluster[id] >= r.total-r.byCluster[""] // Members without an ID do not count.
	for other, count := range r.byCluster {
		confirmed = confirmed && (other == id || other == "" || count < r.byCluster[id])
	}
	return id, confirmed
}

// chooseCluster compares the cluster ID with the responses of the join list. A member without an ingester
// adopts their ID. It returns true if the ID has changed.
func (n *Node) chooseCluster(result *joinResult) bool {
	own := n.Cluster()
	id, confirmed := result.otherCluster(own)
	if own == "" && result.byCluster[""] == result.total {
		id, confirmed = n.clusterOfCallers(), true
	}
	// The ingesters have founded a new cluster if the bucket was restored without its record.
	ownBucket, _ := record.FirstBucket(own)
	otherBucket, _ := record.FirstBucket(id)
	adopts := !n.isIngester && (own == "" || ownBucket == otherBucket)

	alone := n.size() < 2
	n.mtx.Lock()
	defer n.mtx.Unlock()
	problem := ""
	switch {
	case result.otherProtocol != "":
		problem = result.protocolProblem().Error()
	case n.Cluster() != own || id == "":
	case adopts && confirmed:
		n.setCluster(id)
	case adopts && own == "":
		problem = fmt.Sprintf("only %d of %d addresses in -memberlist.join lead to cluster %s; at least half must do "+
			"so before this member joins it", result.byCluster[id], result.total, id)
	case own != "" && confirmed && alone:
		problem = fmt.Sprintf("the data directory belongs to cluster %s, but -memberlist.join leads to cluster %s; "+
			"correct the join list, or use an empty data directory to move this member", own, id)
	}
	n.setProblem(problemCluster, problem, 0)
	return n.Cluster() != own
}

// minCalls applies to a new member that infers its cluster ID from incoming gossip connections. At
// least this many connections must carry the same ID before the member uses that ID.
const minCalls = 3

// clusterOfCallers infers the cluster ID, which keeps separate clusters from merging, from incoming
// gossip connections. It returns the ID that a majority of them sent, or "" if there is no majority
// or too few connections were seen.
//
// A joining node normally gets the ID from an ingester. It uses this fallback if none of its join
// addresses leads to a member with a cluster ID.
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
	if n.tableCluster != "" && n.tableCluster != id {
		n.table, n.peers = ring.NewTable(), map[string]string{}
	}
	n.tableCluster, n.record = id, nil
	n.clusterID.Store(&id)
	n.log.Info("cluster ID adopted", "cluster", id)
	n.unsaved = true
	n.announce()
	n.publish()
	signal(n.clusterChanged)
}

// announceCluster broadcasts the current cluster ID as memberlist node metadata.
func (n *Node) announceCluster() {
	if err := n.list.Load().UpdateNode(updateTimeout); err != nil {
		n.log.Debug("broadcasting the cluster ID to other members failed", "err", err)
	}
}

// ListedCluster returns the ID of another cluster to which the join list leads, or "". It returns the
// same errors as CheckProtocols.
func (n *Node) ListedCluster() (string, error) {
	if err := n.CheckProtocols(); err != nil {
		return "", err
	}
	if id, confirmed := n.lastJoin.Load().otherCluster(n.Cluster()); confirmed {
		return id, nil
	}
	return "", nil
}

// SetRecord adopts a membership record that comes from the bucket or the local disk, together with its
// cluster ID. It ignores an outdated record. The caller must not modify rec afterwards.
func (n *Node) SetRecord(rec *record.Record) {
	n.mtx.Lock()
	defer n.mtx.Unlock()
	if rec.Cluster != n.Cluster() {
		n.setCluster(rec.Cluster)
	}
	n.mergeRecord(rec)
}

// mergeRecord adopts rec, which may be nil, if it is a newer record of this cluster. The caller must hold n.mtx.
func (n *Node) mergeRecord(rec *record.Record) {
	if rec == nil || rec.Cluster != n.Cluster() || n.record != nil && rec.Epoch <= n.record.Epoch {
		return
	}
	if rec.Validate() != nil {
		n.metrics.dropped.WithLabelValues(reasonMalformed).Inc()
		return
	}
	n.record, n.unsaved = rec, true
	n.publish()
}
