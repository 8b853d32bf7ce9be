package membership

import (
	"context"
	"math/rand/v2"
	"sync"

	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/record"
)

// exchangePerZone exchanges the ring with one random, running and matching ingester of each zone. It
// returns the storage IDs of the ingesters that have responded.
func (m *Membership) exchangePerZone(ctx context.Context, matches func(record.Disk) bool) map[string]bool {
	r := m.node.Ring()
	disks, zones := r.Record().Disks, map[string]bool{}
	var selected []ring.Member
	for _, i := range rand.Perm(len(disks)) {
		if d := disks[i]; !zones[d.Zone] && matches(d) && r.Running(d) {
			zones[d.Zone] = true
			selected = append(selected, r.MemberOf(d))
		}
	}

	errs := make([]error, len(selected))
	var calls sync.WaitGroup
	for i, peer := range selected {
		calls.Go(func() { errs[i] = m.opts.Peers.Exchange(ctx, peer) })
	}
	calls.Wait()

	responded := map[string]bool{}
	for i, peer := range selected {
		responded[peer.StorageID] = errs[i] == nil
	}
	return responded
}
