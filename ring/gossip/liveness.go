package gossip

import (
	"time"

	"github.com/duramendb/duramen/ring"
)

// These constants control how dead members are detected, depending on the cluster size.
//
// Gossip delivers only about 50 ring entries per second to each member, so heartbeats arrive too
// rarely in a large cluster. A large cluster therefore also uses memberlist's failure detector, in
// which each member sends one probe per second.
const (
	// maxSmallCluster is the largest cluster in which heartbeats alone decide liveness.
	maxSmallCluster = 50
	// beatPerMember determines the heartbeat interval in a large cluster, which is this duration
	// times the number of members. That limits the whole cluster to 10 heartbeats per second.
	beatPerMember = 100 * time.Millisecond
)

// stretchedInterval returns the longer heartbeat interval that a large cluster uses, or 0 if the
// configured interval applies. The caller must hold n.mtx.
func (n *Node) stretchedInterval() time.Duration {
	members := n.table.Len()
	if interval := time.Duration(members) * beatPerMember; members > maxSmallCluster &&
		interval > n.cfg.HeartbeatInterval {
		return interval
	}
	return 0
}

// beatInterval returns how long this ring member waits between heartbeats. It is the longer of the
// configured interval and the interval that the member has announced to the cluster. The caller
// must hold n.mtx.
func (n *Node) beatInterval() time.Duration {
	// Other members rely on the published interval.
	return max(n.cfg.HeartbeatInterval, time.Duration(n.member.Interval)*time.Millisecond)
}

// markReachable sets the Reachable field of the ring entries from the results of memberlist's
// probes, and returns the entries. Probes are used only in a large cluster, where heartbeats are
// too rare to show whether a member is alive.
func (n *Node) markReachable(entries []ring.Entry) []ring.Entry {
	large := len(entries) > maxSmallCluster
	for i := range entries {
		m := &entries[i].Member
		// A member that advertises a longer heartbeat interval counts as part of a large cluster.
		if !large && m.Interval == 0 {
			continue
		}
		if m.Reachable = n.nodes.live(m); !m.Reachable {
			// The last heartbeat of a dead member can arrive a minute late. Its arrival must not
			// keep the member alive, so the timeout starts when the heartbeat was sent.
			m.Seen = min(m.Seen, m.Heartbeat)
		}
	}
	return entries
}
