package ingester

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"sync"

	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/ingesterapi"
)

// ChunkQuerier returns a querier for the samples that a query cannot read from the bucket. These
// are all local samples at or after pinned.Cut, and all earlier local samples that manifest version
// pinned.Version does not list. The querier may return additional local samples. mint and maxt are
// inclusive, in milliseconds. An unknown tenant gets an empty querier.
//
// The second result describes which blocks the ingester has deleted locally. Before it uses the
// querier, the caller must check that this result is compatible with pinned.
//
// The caller must close the querier. Until then, it blocks head compactions, block deletions and
// the closing of the TSDB. The querier is not safe for concurrent use, but its chunks may be
// decoded concurrently. Strings and chunks are valid until Close.
//
// The error is of kind Unavailable while the ingester is starting, stopping or reopening the
// tenant. It is of kind Gone for a tenant that is marked for deletion. It is of kind Corrupt if the
// time range overlaps a quarantined block that is not known to be in the bucket.
func (i *Ingester) ChunkQuerier(ctx context.Context, tenantID string, pinned ingesterapi.PinnedManifest, mint, maxt int64,
) (storage.ChunkQuerier, ingesterapi.Coverage, error) {
	empty := storage.NoopChunkedQuerier()
	inst, mint, held, err := i.planRead(ctx, tenantID, pinned, mint, maxt)
	if err != nil || inst == nil {
		return empty, held, err
	}
	if mint > maxt {
		inst.release()
		return empty, held, nil
	}

	q, err := inst.queriers.Open(inst.db, mint, maxt)
	if err != nil {
		inst.release()
		return empty, held, errkind.Wrap(errkind.Unavailable, fmt.Errorf("query recent samples of tenant %s: %w", tenantID, err))
	}

	current := inst.localState()
	current.Stored = held.Stored
	return &releasingQuerier{q, sync.OnceValue(func() error {
		defer inst.release()
		return q.Close()
	})}, current, nil
}

// releasingQuerier releases its handle on the TSDB when it is closed. Further calls of Close have
// no effect.
type releasingQuerier struct {
	storage.ChunkQuerier
	closeOnce func() error
}

func (q *releasingQuerier) Close() error { return q.closeOnce() }

// Plan returns the same description of the local data as ChunkQuerier, without opening a querier.
// It returns the same errors.
func (i *Ingester) Plan(ctx context.Context, tenantID string, pinned ingesterapi.PinnedManifest, mint, maxt int64) (
	ingesterapi.Coverage, error,
) {
	inst, _, held, err := i.planRead(ctx, tenantID, pinned, mint, maxt)
	if inst != nil {
		inst.release()
	}
	return held, err
}

// acquireForRead acquires a handle on a tenant's TSDB, and opens the TSDB if necessary. It returns
// nil for an unknown tenant. The caller must release the handle.
func (i *Ingester) acquireForRead(ctx context.Context, tenantID string) (*tsdbInstance, error) {
	t, err := i.tenantForRead(tenantID)
	if err != nil || t == nil {
		return nil, err
	}
	return t.acquire(ctx)
}

// planRead acquires a handle on a tenant's TSDB, and returns the lowest timestamp that this
// ingester must serve for the pinned manifest. The instance is nil for an unknown tenant and after
// an error.
func (i *Ingester) planRead(ctx context.Context, tenantID string, pinned ingesterapi.PinnedManifest, mint, maxt int64) (
	inst *tsdbInstance, from int64, held ingesterapi.Coverage, err error,
) {
	held.Floor = math.MinInt64
	if err := i.checkServing(); err != nil {
		return nil, 0, held, err
	}

	held.Floor, held.Stored = i.tenants.firstUse, []ingesterapi.CommitCounts{}
	if inst, err = i.acquireForRead(ctx, tenantID); err != nil || inst == nil {
		return nil, 0, held, err
	}

	if err := cmp.Or(inst.checkQuarantine(mint, maxt), inst.checkUnrecordedLoss(mint, maxt)); err != nil {
		inst.release()
		return nil, 0, held, err
	}

	from = max(mint, min(pinned.Cut, inst.lowestUnlisted(pinned.Version)))
	held = inst.localState()
	held.Stored = inst.commitCounts(from, maxt) // The counts must be read before the querier is opened.
	return inst, from, held, nil
}

// lowestUnlisted returns the lowest timestamp of any local sample that the given manifest version
// may not list.
//
// The order of the steps matters. A head compaction loads the new block before it raises the head's
// minimum time, so lowestUnlisted reads the head first and the blocks second. Samples that moved
// before the head was read are found in the blocks, and samples that move later were seen in the
// head. The caller opens the querier afterwards, so it finds the samples in either place. A sample
// that arrives below the result in the meantime was not acknowledged before the query started.
//
// A block that is deleted before the querier opens is also detected. shipper.LocalBlocks durably
// raises its floor and version before the deletion, and ChunkQuerier reads them after it has opened
// the querier.
func (inst *tsdbInstance) lowestUnlisted(version uint64) int64 {
	head := inst.db.Head()
	lowest := head.MinTime() // math.MaxInt64 if the head is empty
	if head.MaxOOOTime() != math.MinInt64 {
		lowest = min(lowest, head.MinOOOTime())
	}
	for _, b := range inst.db.Blocks() {
		if v, ok := inst.blocks.ListedVersion(b.Meta().ULID); !ok || v > version {
			lowest = min(lowest, b.MinTime())
		}
	}
	return lowest
}

// localState returns the current floor and manifest versions, which a querier needs to validate its
// pinned manifest.
func (inst *tsdbInstance) localState() ingesterapi.Coverage {
	deleted := inst.blocks.Deleted()
	return ingesterapi.Coverage{
		Floor: deleted.Floor, DeletedVersion: deleted.DeletedVersion,
		NewestVersion: inst.tenant.ing.catalog.NewestVersion(inst.tenant.id),
	}
}

// checkQuarantine returns an error if the time range overlaps a quarantined block that is not known
// to be in the bucket.
func (inst *tsdbInstance) checkQuarantine(mint, maxt int64) error {
	for _, q := range inst.blocks.Lost() {
		if maxt >= q.MinTime && mint < q.MaxTime {
			return errkind.New(errkind.Corrupt, "local block %s of tenant %s is corrupt and is not known to be in the bucket: %s", q.ULID, inst.tenant.id, q.Reason)
		}
	}
	return nil
}
