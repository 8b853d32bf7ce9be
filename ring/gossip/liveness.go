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
// configured interval applies. The caller must hold t.mtx.
func (t *memberTable) stretchedInterval() time.Duration {
	members := t.table.Len()
	if interval := time.Duration(members) * beatPerMember; members > maxSmallCluster &&
		interval > t.cfg.HeartbeatInterval {
		return interval
	}
	return 0
}

// beatInterval returns how long this ring member waits between heartbeats. It is the longer of the
// configured interval and the interval that the member has announced to the cluster. The caller
// must hold t.mtx.
func (t *memberTable) beatInterval() time.Duration {
	// Other members rely on the published interval.
	return max(t.cfg.HeartbeatInterval, time.Duration(t.member.Interval)*time.Millisecond)
}

// markReachable sets the Reachable field of the ring entries from the results of memberlist's
// probes, and returns the entries. Probes are used only in a large cluster, where heartbeats are
// too rare to show whether a member is alive.
func (t *memberTable) markReachable(entries []ring.Entry) []ring.Entry {
	large := len(entries) > maxSmallCluster
	for i := range entries {
		m := &entries[i].Member
		// A member that advertises a longer heartbeat interval counts as part of a large cluster.
		if !large && m.Interval == 0 {
			continue
		}
		if m.Reachable = t.network.nodes.live(m); !m.Reachable {
			// The last heartbeat of a dead member can arrive a minute late. Its arrival must not
			// keep the member alive, so the timeout starts when the heartbeat was sent.
			m.Seen = min(m.Seen, m.Heartbeat)
		}
	}
	return entries
}

// Clock is the subset of wallclock.Clock that the node uses to detect clock skew.
type Clock interface {
	Observe(name string, theirs, now time.Time, sample bool)
}

// maxSkew is the clock difference above which a member is reported as skewed. It allows for a
// heartbeat that takes 30 seconds to arrive.
const maxSkew = time.Minute

// skew returns how far the clock of m is ahead of the local clock, or a negative duration if it is
// behind. It returns 0 if the difference is within tolerance. It also returns 0 for an unreachable
// member, whose last heartbeat may have been relayed late.
func (t *transport) skew(m *ring.Member) time.Duration {
	ahead := time.Duration(m.Heartbeat-m.Seen) * time.Millisecond
	late := 3 * time.Duration(m.Interval) * time.Millisecond // A full exchange can deliver a lost heartbeat this late.
	if (ahead > maxSkew || ahead < -maxSkew-late) && t.nodes.live(m) {
		return ahead
	}
	return 0
}
