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

// ChunkQuerier returns a querier over what this ingester owes to a query with this pinned manifest: all of its own with
// t ≥ pinned.Cut, and at any t what manifest pinned.Version does not list. It may return more of its own. mint and maxt are
// inclusive, in milliseconds. Held says whether the view still fits; ask it before reading on. A tenant without data here gets an
// empty querier.
//
// The querier must be closed, and until then it holds back cuts, deletions and the closing of the TSDB. One goroutine
// may use it at a time; strings and chunks are valid until Close, and several goroutines may decode these.
//
// Kinds of errors: Unavailable while starting, stopping or reopening, Gone for a tenant that is to be deleted, Corrupt when
// a local block could not be read, was set aside, and is not known to be in the bucket.
func (i *Ingester) ChunkQuerier(ctx context.Context, tenantID string, pinned ingesterapi.PinnedManifest, mint, maxt int64,
) (storage.ChunkQuerier, ingesterapi.Held, error) {
	none := storage.NoopChunkedQuerier()
	l, mint, held, err := i.planRead(ctx, tenantID, pinned, mint, maxt)
	if err != nil || l == nil {
		return none, held, err
	}
	if mint > maxt {
		l.release()
		return none, held, nil
	}
	q, err := l.queriers.Open(l.db, mint, maxt)
	if err != nil {
		l.release()
		return none, held, errkind.Wrap(errkind.Unavailable, fmt.Errorf("query recent data of %s: %w", tenantID, err))
	}
	now := l.heldNow()
	now.Stored = held.Stored
	return &heldQuerier{q, sync.OnceValue(func() error {
		defer l.release()
		return q.Close()
	})}, now, nil
}

// heldQuerier releases the TSDB when it is closed. Further calls of Close do nothing.
type heldQuerier struct {
	storage.ChunkQuerier
	closeOnce func() error
}

func (q *heldQuerier) Close() error { return q.closeOnce() }

// Plan says what ChunkQuerier would say beside its answer, and keeps nothing open.
//
// Kinds of errors: those of ChunkQuerier.
func (i *Ingester) Plan(ctx context.Context, tenantID string, pinned ingesterapi.PinnedManifest, mint, maxt int64) (
	ingesterapi.Held, error,
) {
	l, _, held, err := i.planRead(ctx, tenantID, pinned, mint, maxt)
	if l != nil {
		l.release()
	}
	return held, err
}

// find takes a handle on a tenant's instance for a read; nil when the tenant has no data here. The caller releases it.
func (i *Ingester) find(ctx context.Context, tenantID string) (*tsdbInstance, error) {
	t, err := i.tenantToRead(tenantID)
	if err != nil || t == nil {
		return nil, err
	}
	return t.acquire(ctx)
}

// planRead takes a handle, unless there is nothing to read here, and finds the lowest time that the view leaves to this ingester.
func (i *Ingester) planRead(ctx context.Context, tenantID string, pinned ingesterapi.PinnedManifest, mint, maxt int64) (
	l *tsdbInstance, from int64, held ingesterapi.Held, err error,
) {
	held.Floor = math.MinInt64
	if err := i.serving(); err != nil {
		return nil, 0, held, err
	}
	held.Floor, held.Stored = i.tenants.firstUse, []ingesterapi.Stored{}
	if l, err = i.find(ctx, tenantID); err != nil || l == nil {
		return nil, 0, held, err
	}
	if err := cmp.Or(l.checkQuarantine(mint, maxt), l.checkUnrecordedLoss(mint, maxt)); err != nil {
		l.release()
		return nil, 0, held, err
	}
	from = max(mint, min(pinned.Cut, l.lowestUnlisted(pinned.Version)))
	held = l.heldNow()
	held.Stored = l.stored(from, maxt) // before the querier is opened
	return l, from, held, nil
}

// lowestUnlisted returns the lowest time at which this TSDB may hold what manifest version does not list.
//
// The order of the steps decides. Data moves from the head into a block, and the block is loaded before the head's lower
// bound rises; so the head is read first, the blocks after it. What moves before the head is read is found in the blocks,
// what moves later was counted in the head. The querier is opened only after that, from the bound found here, and takes
// whatever then holds the data. A sample that enters below the bound meanwhile was not acknowledged before the query
// began. A block that is deleted before the querier opens is not missed in silence: shipper.LocalBlocks raises its floor and
// version, durably, before the block goes, and Held is read once the querier is open, so that it tells of every deletion
// the querier could have suffered.
func (l *tsdbInstance) lowestUnlisted(version uint64) int64 {
	head := l.db.Head()
	lowest := head.MinTime() // the largest int64 while nothing was stored
	if head.MaxOOOTime() != math.MinInt64 {
		lowest = min(lowest, head.MinOOOTime())
	}
	for _, b := range l.db.Blocks() {
		if v, ok := l.blocks.ListedVersion(b.Meta().ULID); !ok || v > version {
			lowest = min(lowest, b.MinTime())
		}
	}
	return lowest
}

func (l *tsdbInstance) heldNow() ingesterapi.Held {
	deleted := l.blocks.Deleted()
	return ingesterapi.Held{
		Floor: deleted.Floor, DeletedVersion: deleted.DeletedVersion,
		NewestVersion: l.tenant.ing.catalog.NewestVersion(l.tenant.id),
	}
}

// checkQuarantine fails a query that touches a block which could not be read and was set aside, unless the bucket has it.
func (l *tsdbInstance) checkQuarantine(mint, maxt int64) error {
	for _, q := range l.blocks.Lost() {
		if maxt >= q.MinTime && mint < q.MaxTime {
			return errkind.New(errkind.Corrupt, "local block %s of tenant %s cannot be read and is not known to be in the bucket: "+
				"%s", q.ULID, l.tenant.id, q.Reason)
		}
	}
	return nil
}
