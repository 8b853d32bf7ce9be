package replication

// StaleRing returns a channel that receives a value when writes suggest that the ring is out of
// date. The receiver must fetch the ring from ingesters, because gossip may not reach this process.
func (r *Replicator) StaleRing() <-chan struct{} { return r.staleRing }

func (r *Replicator) signalStaleRing() {
	select {
	case r.staleRing <- struct{}{}:
	default:
	}
}
