package admin

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/duramendb/duramen/ring"
)

// evictionCallTimeout bounds the requests to other ingesters, so that CheckEviction returns within
// the default timeout of a Kubernetes probe, which is 1 second.
const evictionCallTimeout = 500 * time.Millisecond

// CheckEviction returns an error if this ingester is running but has used up the cluster's fault
// tolerance, so that requests would fail if an ingester of another zone were evicted. A readiness
// probe that includes this check makes a PodDisruptionBudget block such evictions.
//
// The check fails only if the other zones are free of the same fault. A fault of all zones, such as
// a power failure or full disks, must not remove every instance from the load balancer.
//
// An ingester that missed writes while it was down passes the check. Those samples have a replica
// in each of the other zones, and a query reads at least one of them.
func (a *API) CheckEviction(ctx context.Context) error {
	if a.proc.Gossip == nil || a.proc.Ingester == nil {
		return nil
	}
	snapshot, self := a.proc.Gossip.Ring(), a.proc.Gossip.Self()
	if snapshot.MaxUnavailableZones() < 1 { // There is no fault tolerance to protect.
		return nil
	}
	if snapshot.HoldsOnlyGap(self.ID) {
		return errors.New("this ingester's zone may be missing recent samples, so queries need the other zones " +
			"until those have uploaded the samples")
	}

	for _, name := range []string{CheckDiskSpace, CheckIngesterWrites} {
		c := a.proc.Monitor.CheckOne(ctx, name)
		if !c.Healthy() && a.evictionCalls.Allow() {
			// A client that disconnects must not affect the result that later probes receive.
			a.othersAccept.Store(a.otherZonesAcceptWrites(context.WithoutCancel(ctx), snapshot, self))
		}
		if !c.Healthy() && a.othersAccept.Load() {
			return fmt.Errorf("this ingester rejects writes, so writes need the other zones: %s", c.Error)
		}
	}
	return nil
}

// otherZonesAcceptWrites reports whether all ingesters outside the zone of self respond in time and
// accept writes.
func (a *API) otherZonesAcceptWrites(ctx context.Context, snapshot *ring.Ring, self ring.Member) bool {
	ctx, cancel := context.WithTimeout(ctx, evictionCallTimeout)
	defer cancel()
	responses, _ := healthMethod.CallAll(ctx, a.proc.Members, healthRequest{}, ring.RoleIngester)

	accepts := map[string]bool{}
	for _, r := range responses {
		accepts[r.Member] = r.Value.RejectsWrites == ""
	}
	for _, m := range snapshot.Ingesters() {
		if m.Writable() && snapshot.ZoneOf(m) != snapshot.ZoneOf(self) && !accepts[m.ID] {
			return false
		}
	}
	return true
}
