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
	// claimTimeout is how long a new ingester waits for other members before it assumes that it is
	// the first and chooses its ordinal (its number within the zone). Ingesters that start at the
	// same time find each other within this period.
	claimTimeout = 5 * time.Second
	// claimWaitIntervals is the number of gossip intervals that an ingester waits after choosing an
	// ordinal (its number within the zone), to find out whether another ingester chose the same
	// one.
	claimWaitIntervals = 5
)

// OrdinalFromID returns the ordinal that an instance ID implies, which is the number after the last
// dash, such as 3 for "ingester-zone-a-3". The ordinal determines which series an ingester stores.
// If the ID does not end in a valid number, it returns ring.NoOrdinal, and the ingester must choose
// a free ordinal itself.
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

// lowestFreeOrdinal returns the lowest ordinal (ingester number) that is unused in the zone. An
// ordinal that belongs to the instance with the ID self counts as unused.
func lowestFreeOrdinal(r *ring.Ring, zone, self string) int {
	for ordinal := 0; ; ordinal++ {
		if owner, taken := r.OrdinalOwner(zone, ordinal); !taken || owner.ID == self {
			return ordinal
		}
	}
}

// claimOrdinal picks a free ordinal for this ingester and gossips it. The ordinal is the ingester's
// number within its zone, and determines which series it stores. claimOrdinal does nothing if the
// instance ID ends in a number, which then serves as the ordinal.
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
		// If two ingesters pick the same ordinal, the ingester with lower priority picks again,
		// unless it has been ACTIVE before.
		if !n.ownsOrdinal() && !used {
			n.member.Ordinal = lowestFreeOrdinal(n.Ring(), n.member.Zone, n.member.ID)
			n.log.Info("ingester took the lowest unused ordinal (its position among the ingesters of its zone)",
				"ordinal", n.member.Ordinal)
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

// ownsOrdinal reports whether this ingester may keep its ordinal (its number within the zone). If
// several ingesters claim the same number, the one that registered first keeps it. The caller must
// hold n.mtx.
func (n *Node) ownsOrdinal() bool {
	owner, taken := n.Ring().OrdinalOwner(n.member.Zone, n.member.Ordinal)
	return n.member.Ordinal >= 0 && (!taken || owner.ID == n.member.ID)
}
