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

// checkForgotten returns an error if a replica reported a forgotten ingester that is still a member
// of the ring that routed the write.
//
// Queriers do not read from a forgotten ingester. If its response and this replica's formed a quorum,
// only one readable zone would hold the acknowledged samples. So the response must not count until
// this process and the replica agree on the ring.
func (r *Replicator) checkForgotten(routedBy *ring.Ring, forgotten []string) error {
	for _, id := range forgotten {
		if m, ok := routedBy.Get(id); ok && m.Has(ring.RoleIngester) && m.Writable() {
			r.metrics.staleRing.Inc()
			r.signalStaleRing()
			return unavailable(fmt.Errorf("the ring of this distributor is out of date: ingester %s was forgotten", id))
		}
	}
	return nil
}
