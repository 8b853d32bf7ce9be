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
// removed ingester. routedBy is that ring. forgotten lists the members that were removed from the
// ring according to the responding replica.
//
// Queriers do not read from a removed ingester. If it counted towards the quorum, only one readable
// zone might hold the acknowledged samples. The response therefore must not count until this
// process and the replica agree on the ring.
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
