package gossip

import (
	"context"
	"strconv"
	"strings"
	"time"

	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/ring"
)

const (
	// claimTimeout is how long a new ingester without an ordinal waits for other members before it
	// assumes that it is the first. Ingesters that start at the same time find each other within
	// this period.
	claimTimeout = 5 * time.Second
	// claimWaitIntervals is the number of gossip intervals that an ingester waits for a competing
	// claim to its ordinal.
	claimWaitIntervals = 5
)

// OrdinalFromID returns the number after the last dash of an instance ID, such as 3 for
// "ingester-zone-a-3". It returns ring.NoOrdinal if the ID does not end in a valid ordinal. Such an
// ingester must claim an ordinal.
func OrdinalFromID(id string) int {
	i := strings.LastIndexByte(id, '-')
	if i < 0 {
		return ring.NoOrdinal
	}
	n, err := strconv.ParseUint(id[i+1:], 10, 32)
	if err != nil || n > ring.MaxOrdinal {
		return ring.NoOrdinal
	}
	return int(n)
}

// lowestFreeOrdinal returns the lowest ordinal of the zone that no ingester other than self owns.
func lowestFreeOrdinal(r *ring.Ring, zone, self string) int {
	for ordinal := 0; ; ordinal++ {
		if owner, taken := r.OrdinalOwner(zone, ordinal); !taken || owner.ID == self {
			return ordinal
		}
	}
}

// claimOrdinal claims an ordinal for an ingester whose instance ID does not provide one. If another
// ingester wins the ordinal before this ingester has been ACTIVE, it claims the next free ordinal.
func (n *Node) claimOrdinal(ctx context.Context) error {
	if !n.claimsOrdinal {
		return nil
	}

	deadline := n.now().Add(claimTimeout)
	for n.Self().Ordinal < 0 && n.size() < 2 && n.expectsPeers(ctx) && n.now().Before(deadline) {
		if err := service.Wait(ctx, n.cfg.GossipInterval); err != nil {
			return err
		}
	}

	// A storage that has been ACTIVE keeps its ordinal. It has none if it was moved to another zone,
	// which is allowed only when all of its samples are in the bucket.
	n.mtx.Lock()
	used := n.id.Activated && n.member.Ordinal >= 0
	n.mtx.Unlock()
	for {
		n.mtx.Lock()
		if !n.ownsOrdinal() && !used {
			n.member.Ordinal = lowestFreeOrdinal(n.Ring(), n.member.Zone, n.member.ID)
			n.log.Info("ordinal claimed", "ordinal", n.member.Ordinal)
			n.announce()
			n.publish()
		}
		n.mtx.Unlock()

		if used || n.size() < 2 && !n.expectsPeers(ctx) {
			return nil // Either the ordinal is fixed and Activate reports any conflict, or no other member can compete.
		}
		if err := service.Wait(ctx, claimWaitIntervals*n.cfg.GossipInterval); err != nil {
			return err
		}
		n.mtx.Lock()
		settled := n.ownsOrdinal()
		n.mtx.Unlock()
		if settled {
			return nil
		}
	}
}

// ownsOrdinal reports whether the member owns the ordinal that it has claimed. The caller holds the mutex.
func (n *Node) ownsOrdinal() bool {
	owner, taken := n.Ring().OrdinalOwner(n.member.Zone, n.member.Ordinal)
	return n.member.Ordinal >= 0 && (!taken || owner.ID == n.member.ID)
}
