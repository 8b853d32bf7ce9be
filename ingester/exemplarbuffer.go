package ingester

import (
	"context"
	"fmt"

	"github.com/prometheus/prometheus/model/exemplar"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb"

	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

const (
	// exemplarBytes estimates the memory of a stored exemplar with a trace ID and a span ID.
	exemplarBytes = 160
	// unchargedExemplars is the capacity that a tenant gets even if its memory account is full.
	unchargedExemplars = 512
)

// exemplarBuffer sizes the circular exemplar storage of a TSDB. Prometheus allocates the whole capacity at once,
// so the capacity starts at 0 and doubles on demand, up to the tenant's limit. It is guarded by appender.mu.
//
// The storage is resized directly, because DB.ApplyConfig must wait for a running head compaction.
type exemplarBuffer struct {
	tenant  *tenantDB
	storage *tsdb.CircularExemplarStorage
	charge  memaccount.Charge
	// configured is the capacity in the options of the TSDB. If it is 0, the TSDB ignores exemplars. If it
	// changes, the TSDB resizes the storage.
	configured int64
	// stored is an upper bound on the exemplars in the storage.
	stored, capacity int
}

// open shrinks the storage of a newly opened TSDB to the replayed exemplars.
func (b *exemplarBuffer) open(ctx context.Context, t *tenantDB, db *tsdb.DB, configured int64) error {
	// The head returns its storage as the querier. There is no other accessor.
	querier, err := db.ExemplarQuerier(ctx)
	if err != nil {
		return err
	}
	storage, ok := querier.(*tsdb.CircularExemplarStorage)
	if !ok {
		return fmt.Errorf("the exemplar storage has the unexpected type %T", querier)
	}

	*b = exemplarBuffer{
		tenant: t, storage: storage, configured: configured,
		charge: t.ing.opts.Accounts.NewCharge(t.id, memaccount.Exemplars),
	}
	err = storage.IterateExemplars(func(labels.Labels, exemplar.Exemplar) error {
		b.stored++
		return nil
	})
	b.resize(min(b.stored, t.ing.limits.For(t.id).MaxExemplarsPerUser))
	return err
}

// reserve makes room for n more exemplars, as far as the tenant's limit and memory account allow.
// Beyond that, new exemplars replace the oldest.
func (b *exemplarBuffer) reserve(n int) {
	t := b.tenant
	limit := t.ing.limits.For(t.id).MaxExemplarsPerUser
	if b.capacity > limit {
		b.resize(limit)
	}
	if b.stored+n <= b.capacity || b.capacity == limit {
		return
	}

	available := t.ing.opts.Accounts.Available(t.id, memaccount.Exemplars) / exemplarBytes
	affordable := max(b.capacity, unchargedExemplars) + int(min(available, int64(limit)))
	capacity := min(limit, affordable, max(b.stored+n, 2*b.capacity))
	// A resize copies the buffer, so it must not be repeated for each bit of memory that becomes free.
	if capacity == limit || capacity > b.capacity+b.capacity/8 {
		b.resize(capacity)
	}
}

func (b *exemplarBuffer) resize(capacity int) {
	b.storage.Resize(int64(capacity))
	b.capacity, b.stored = capacity, min(b.stored, capacity)
	b.charge.Force(int64(max(0, capacity-unchargedExemplars)) * exemplarBytes)
}

// add records that n exemplars were appended.
func (b *exemplarBuffer) add(n int) { b.stored = min(b.stored+n, b.capacity) }
