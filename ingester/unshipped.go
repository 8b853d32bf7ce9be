package ingester

import (
	"cmp"
	"slices"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// TenantUnshipped describes the samples and blocks of a tenant that may not have been uploaded to
// the bucket yet. If the tenant's TSDB is closed and fully uploaded, the result is empty and the
// TSDB stays closed.
//
// TenantUnshipped returns an errkind.Unavailable error while the ingester is starting or stopping,
// or while the TSDB is being opened. It returns an errkind.Gone error if the tenant is marked for
// deletion.
func (rp *reporter) TenantUnshipped(tenantID string) (ingesterapi.Unshipped, error) {
	u := ingesterapi.Unshipped{Blocks: []ingesterapi.LocalBlock{}, Corrupt: []ingesterapi.LocalBlock{}}
	t, err := rp.tenants.forRead(tenantID)
	if err != nil || t == nil {
		return u, err
	}

	inst := t.tryAcquire()
	if inst == nil {
		if t.shippedUpTo.Load() != everythingShipped {
			return u, errkind.New(errkind.Unavailable,
				"the TSDB of the tenant is not open and may have samples that are not uploaded yet")
		}
		return u, nil
	}
	defer inst.release()

	u.Series = inst.db.Head().NumSeries()
	// Read the head before the blocks, as in oldestUnshipped. The series count is checked because
	// an empty head reports the end of the last block as its minimum time.
	if oldest := inst.oldestInMemory(); oldest != everythingShipped && u.Series > 0 {
		u.Memory = ingesterapi.TimeRange{
			MinTime: oldest, MaxTime: max(oldest, inst.appender.maxTime.Load(), inst.db.Head().MaxOOOTime()) + 1,
		}
	}

	for _, b := range inst.blocks.Unshipped(inst.db.Blocks()) {
		m := b.Meta()
		u.Blocks = append(u.Blocks, ingesterapi.LocalBlock{
			TimeRange: ingesterapi.TimeRange{MinTime: m.MinTime, MaxTime: m.MaxTime},
			ULID:      m.ULID, Series: m.Stats.NumSeries, Samples: m.Stats.NumSamples, Bytes: b.Size(),
		})
	}
	slices.SortFunc(u.Blocks, func(a, b ingesterapi.LocalBlock) int {
		return cmp.Or(cmp.Compare(a.MinTime, b.MinTime), a.ULID.Compare(b.ULID))
	})

	for _, q := range inst.blocks.Lost() {
		u.Corrupt = append(u.Corrupt, ingesterapi.LocalBlock{
			TimeRange: ingesterapi.TimeRange{MinTime: q.MinTime, MaxTime: q.MaxTime}, ULID: q.ULID, Reason: q.Reason,
		})
	}
	return u, nil
}
