package gossip

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/duramendb/duramen/internal/version"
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

// clusterIdentity holds the cluster ID, and rejects the members and messages of other clusters. Only memberTable
// changes the ID. It is safe for concurrent use.
type clusterIdentity struct {
	*process

	clusterID      atomic.Pointer[string] // never nil; points to "" while the ID is unknown
	clusterChanged chan struct{}          // wakes the joiner
}

// Cluster returns the cluster ID, or "" if this member does not know it yet.
func (c *clusterIdentity) Cluster() string { return *c.clusterID.Load() }

// ClusterTag returns the cluster ID with the protocol version.
func (c *clusterIdentity) ClusterTag() string {
	return version.ClusterTag(c.instance.Protocol, c.Cluster())
}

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
	d.n.countCaller(remote.cluster)
	return d.n.checkSameCluster(remote.cluster)
}

// checkSameCluster keeps separate clusters from gossiping with each other. It returns an error
// unless the given cluster ID, received from a remote member, equals the local one. It never adopts
// the remote ID, even if the local ID is unset (see chooseCluster).
func (c *clusterIdentity) checkSameCluster(other string) error {
	own := c.Cluster()
	if other == own {
		return nil
	}
	if other == "" {
		return errors.New("cannot gossip with the remote member because it has not joined or formed a cluster yet")
	}
	if own != "" {
		c.metrics.dropped.WithLabelValues(reasonCluster).Inc()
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
func (j *joiner) chooseCluster(result *joinResult) bool {
	own := j.cluster.Cluster()
	id, confirmed := result.otherCluster(own)
	if own == "" && result.byCluster[""] == result.total {
		id, confirmed = j.clusterOfCallers(), true
	}
	// The ingesters have founded a new cluster if the bucket was restored without its record.
	ownBucket, _ := record.FirstBucket(own)
	otherBucket, _ := record.FirstBucket(id)
	adopts := !j.isIngester && (own == "" || ownBucket == otherBucket)

	alone := j.network.size() < 2
	problem := ""
	switch {
	case result.otherProtocol != "":
		problem = result.protocolProblem().Error()
	case j.cluster.Cluster() != own || id == "":
	case adopts && confirmed:
		j.members.switchCluster(own, id)
	case adopts && own == "":
		problem = fmt.Sprintf("only %d of %d addresses in -memberlist.join lead to cluster %s; at least half must do "+
			"so before this member joins it", result.byCluster[id], result.total, id)
	case own != "" && confirmed && alone:
		problem = fmt.Sprintf("the data directory belongs to cluster %s, but -memberlist.join leads to cluster %s; "+
			"correct the join list, or use an empty data directory to move this member", own, id)
	}
	j.problems.setProblem(problemCluster, problem, 0)
	return j.cluster.Cluster() != own
}

// minCalls applies to a new member that infers its cluster ID from incoming gossip connections. At
// least this many connections must carry the same ID before the member uses that ID.
const minCalls = 3

// countCaller records the cluster ID of an incoming connection for clusterOfCallers.
func (j *joiner) countCaller(id string) {
	if _, valid := record.FirstBucket(id); valid && j.cluster.Cluster() == "" {
		j.callersMtx.Lock()
		defer j.callersMtx.Unlock()
		j.callers[id]++
	}
}

// clusterOfCallers infers the cluster ID, which keeps separate clusters from merging, from incoming
// gossip connections. It returns the ID that a majority of them sent, or "" if there is no majority
// or too few connections were seen.
//
// A joining node normally gets the ID from an ingester. It uses this fallback if none of its join
// addresses leads to a member with a cluster ID.
func (j *joiner) clusterOfCallers() (id string) {
	j.callersMtx.Lock()
	defer j.callersMtx.Unlock()
	all := 0
	for other, calls := range j.callers {
		if all += calls; calls > j.callers[id] {
			id = other
		}
	}
	if calls := j.callers[id]; calls < minCalls || 2*calls <= all {
		return ""
	}
	return id
}

// ListedCluster returns the ID of another cluster to which the join list leads, or "". It returns the
// same errors as CheckProtocols.
func (j *joiner) ListedCluster() (string, error) {
	if err := j.CheckProtocols(); err != nil {
		return "", err
	}
	if id, confirmed := j.lastJoin.Load().otherCluster(j.cluster.Cluster()); confirmed {
		return id, nil
	}
	return "", nil
}
