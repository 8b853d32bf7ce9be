package ingester

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"sync"
	"time"

	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// reader is the part of an Ingester that serves the reads of queriers.
type reader struct {
	tenants  *tenantSet
	firstUse *firstUse
	now      func() time.Time
}

// ChunkQuerier returns a querier for a tenant's local samples in [mint, maxt], in milliseconds. An
// unknown tenant gets an empty querier.
//
// The caller also reads blocks from the bucket, and the "pinned" argument identifies that set of
// blocks. The querier may omit samples that are in those blocks and are older than pinned.Cut. The
// returned Coverage describes the data that the ingester has already deleted locally. Before using
// the querier, the caller must check with Coverage.Fits that the two sources leave no gap.
//
// The caller must close the querier. An open querier delays head compaction, block deletion and the
// closing of the TSDB. The querier is not safe for concurrent use, but its chunks may be decoded
// concurrently. Strings and chunks are valid until Close. If the querier stays open for long during
// a head compaction, or if the TSDB must close, the ingester cancels the request. See
// ingesterapi.WithReadCancel.
//
// Errors are classified as follows:
//   - errkind.Unavailable: the ingester is starting, stopping or reopening the tenant's TSDB.
//   - errkind.Gone: the tenant is marked for deletion.
//   - errkind.Corrupt: the time range overlaps a corrupt local block that may not be in the bucket.
func (rd *reader) ChunkQuerier(
	ctx context.Context, tenantID string, pinned ingesterapi.PinnedManifest, mint, maxt int64,
) (storage.ChunkQuerier, ingesterapi.Coverage, error) {
	empty := storage.NoopChunkedQuerier()
	inst, mint, held, err := rd.planRead(ctx, tenantID, pinned, mint, maxt)
	if err != nil || inst == nil {
		return empty, held, err
	}
	if mint > maxt {
		inst.release()
		return empty, held, nil
	}

	filter, err := inst.corrections.withoutDeleted(pinned)
	if err != nil {
		inst.release()
		return empty, held, err
	}
	q, err := inst.queriers.Open(inst.db, mint, maxt, filter)
	if err != nil {
		inst.release()
		return empty, held, errkind.Wrap(errkind.Unavailable,
			fmt.Errorf("failed to query recent samples of tenant %s: %w", tenantID, err))
	}

	current := inst.localState()
	current.Stored, current.Life = held.Stored, inst.tsdbEpoch
	read := inst.reads.add(ctx)
	if inst.closing.Err() != nil { // The other reads may have been canceled before this one was added.
		inst.interruptUsers()
	}
	return &releasingQuerier{q, sync.OnceValue(func() error {
		defer inst.release()
		inst.reads.remove(read)
		return q.Close()
	})}, current, nil
}

// releasingQuerier wraps a querier and keeps the tenant's TSDB open until the querier is closed.
// Close may be called more than once.
type releasingQuerier struct {
	storage.ChunkQuerier
	closeOnce func() error
}

func (q *releasingQuerier) Close() error { return q.closeOnce() }

// Plan returns the earliest time from which this ingester's data for a tenant is complete. Older
// samples must be read from the bucket. A querier uses the result to check that there is no gap
// between the two sources. Plan reads no series, and returns the same errors as ChunkQuerier.
func (rd *reader) Plan(ctx context.Context, tenantID string, pinned ingesterapi.PinnedManifest, mint, maxt int64) (
	ingesterapi.Coverage, error,
) {
	inst, _, held, err := rd.planRead(ctx, tenantID, pinned, mint, maxt)
	if inst != nil {
		held.Sums = inst.appender.sumsBetween(mint, maxt)
		inst.release()
	}
	return held, err
}

// planRead determines which part of a query's time range this ingester must serve. The querier
// reads the older part from the bucket. The "pinned" argument identifies the list of bucket blocks
// that the querier uses.
//
// The results are:
//   - inst: the tenant's TSDB, which the caller must release. It is nil after an error or for an
//     unknown tenant.
//   - from: the first timestamp to read from the TSDB.
//   - held: a description of the samples that the ingester holds.
func (rd *reader) planRead(ctx context.Context, tenantID string, pinned ingesterapi.PinnedManifest, mint, maxt int64) (
	inst *tsdbInstance, from int64, held ingesterapi.Coverage, err error,
) {
	held.Floor = math.MinInt64
	if err := rd.tenants.checkServing(); err != nil {
		return nil, 0, held, err
	}

	held.Floor, held.Stored = rd.firstUse.time.Load(), []ingesterapi.CommitCounts{}
	if inst, err = rd.tenants.acquireForRead(ctx, tenantID); err != nil || inst == nil {
		return nil, 0, held, err
	}

	if err := cmp.Or(inst.checkQuarantine(mint, maxt), inst.uploader.checkUnrecordedLoss(mint, maxt)); err != nil {
		inst.release()
		return nil, 0, held, err
	}

	from = max(mint, min(pinned.Cut, inst.lowestUnlisted(pinned.Version)))
	held = inst.localState()
	// The counts must be read before the querier is opened.
	held.Stored = inst.appender.storedCounts.between(inst.tsdbEpoch, from, maxt)
	held.Life = inst.tsdbEpoch
	return inst, from, held, nil
}

// lowestUnlisted returns the oldest timestamp for which a query needs this ingester rather than the
// bucket. The query sees only the bucket blocks in the given version of the tenant's block list. It
// therefore needs the ingester's head, and every local block whose data is not in that version.
//
// The caller must open the TSDB querier after this call, so that a concurrent head compaction
// cannot hide samples.
func (inst *tsdbInstance) lowestUnlisted(version uint64) int64 {
	// Read the head before the blocks, because a concurrent head compaction loads the new block
	// before it truncates the head. The querier, which is opened afterwards, finds the samples in
	// either place. An older sample that arrives in the meantime was not acknowledged before the
	// query started.
	head := inst.db.Head()
	lowest := head.MinTime() // math.MaxInt64 if the head is empty
	if head.MaxOOOTime() != math.MinInt64 {
		lowest = min(lowest, head.MinOOOTime())
	}
	// A block that is deleted before the querier opens is also detected. shipper.LocalBlocks
	// records each deletion in advance, and ChunkQuerier reads that record after it has opened the
	// querier.
	for _, b := range inst.db.Blocks() {
		if v, ok := inst.blocks.ListedVersion(b.Meta().ULID); !ok || v > version {
			lowest = min(lowest, b.MinTime())
		}
	}
	return lowest
}

// localState describes which of the tenant's samples this ingester still has on disk. Local blocks
// are deleted some time after their upload, so older samples may be only in the bucket.
//
// The result also has version numbers of the tenant's manifest. A querier uses them to check that its
// own copy of the manifest is recent enough to list the locally deleted blocks.
func (inst *tsdbInstance) localState() ingesterapi.Coverage {
	ing, deleted := inst.tenant.ing, inst.blocks.Deleted()
	return ingesterapi.Coverage{
		Floor: max(deleted.Floor, ing.firstUse.time.Load()), DeletedVersion: deleted.DeletedVersion,
		NewestVersion: ing.catalog.NewestVersion(inst.tenant.id),
	}
}

// checkQuarantine returns an error if a query over [mint, maxt] could miss samples because a local
// block is corrupt and was quarantined. Blocks that are known to have been uploaded to the bucket
// cause no error.
func (inst *tsdbInstance) checkQuarantine(mint, maxt int64) error {
	for _, q := range inst.blocks.Lost() {
		if maxt >= q.MinTime && mint < q.MaxTime {
			return errkind.New(errkind.Corrupt,
				"local block %s of tenant %s is corrupt and may not have been uploaded to the bucket: %s",
				q.ULID, inst.tenant.id, q.Reason)
		}
	}
	return nil
}

// emptyCoverage returns the coverage of an idle TSDB that has no local blocks. It returns nil if the
// TSDB has blocks, or if reads must report a loss. The head must have no samples.
func (inst *tsdbInstance) emptyCoverage() *ingesterapi.Coverage {
	if len(inst.db.Blocks()) > 0 || len(inst.blocks.Lost()) > 0 || inst.uploader.lossUnrecorded.Load() {
		return nil
	}
	return new(inst.localState())
}
