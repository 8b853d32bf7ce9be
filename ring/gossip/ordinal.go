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
	// claimTimeout is how long a new instance without an ordinal waits for others before it takes itself for the
	// first. Those that start at the same moment find one another in that time.
	claimTimeout = 5 * time.Second
	// claimSettles is how many intervals of gossip a claim is open to objections.
	claimSettles = 5
)

// OrdinalFromID is the ordinal of an ingester by its instance ID, the number behind the last dash: 3 of "ingester-zone-a-3". It is
// ring.NoOrdinal for one that has to claim its own.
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

// lowestFree is the ordinal to claim.
func lowestFree(r *ring.Ring, zone, self string) int {
	for ordinal := 0; ; ordinal++ {
		if owner, taken := r.OrdinalOwner(zone, ordinal); !taken || owner.ID == self {
			return ordinal
		}
	}
}

// claimOrdinal claims an ordinal for an ingester without one, or another one when its first claim was lost before it was used.
func (n *Node) claimOrdinal(ctx context.Context) error {
	if !n.claims {
		return nil
	}
	deadline := n.now().Add(claimTimeout)
	for n.Self().Ordinal < 0 && n.size() < 2 && n.awaitsOthers(ctx) && n.now().Before(deadline) {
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
			n.member.Ordinal = lowestFree(n.Ring(), n.member.Zone, n.member.ID)
			n.log.Info("ordinal claimed", "ordinal", n.member.Ordinal)
			n.announce()
			n.publish()
		}
		n.mtx.Unlock()
		if used || n.size() < 2 && !n.awaitsOthers(ctx) {
			return nil // it is what it was, and a conflict is for Activate to tell of; or nobody is there to object
		}
		if err := service.Wait(ctx, claimSettles*n.cfg.GossipInterval); err != nil {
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
