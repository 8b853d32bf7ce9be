package replication

import (
	"fmt"

	"github.com/duramendb/duramen/ring"
)

// StaleRing returns a channel that receives a value when writes suggest that the ring is out of
// date. The receiver must fetch the ring from ingesters, because gossip may not reach this process.
func (r *Replicator) StaleRing() <-chan struct{} { return r.staleRing }

func (r *Replicator) signalStaleRing() {
	select {
	case r.staleRing <- struct{}{}:
	default:
	}
}

// checkForgotten returns an error if a write was routed with an outdated ring that still contains a
// removed ingester. The routedBy argument is the ring that was used. The "forgotten" argument lists
// the IDs of removed members, as reported in a replica's response.
//
// Queriers do not read from a removed ingester, so that ingester must not count toward the write
// quorum. Otherwise, acknowledged samples might be readable in only one zone.
func (r *Replicator) checkForgotten(routedBy *ring.Ring, forgotten []string) error {
	for _, id := range forgotten {
		if m, ok := routedBy.Get(id); ok && m.Has(ring.RoleIngester) && m.Writable() {
			r.metrics.staleRing.Inc()
			r.signalStaleRing()
			return unavailable(fmt.Errorf(
				"the ring of this distributor is out of date: ingester %s was forgotten (removed from the ring)", id))
		}
	}
	return nil
}
