package ingester

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"net/http"
	"slices"
	"strconv"
	"sync"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/tsdb"

	"github.com/duramendb/duramen/ingester/serieslimit"
	"github.com/duramendb/duramen/internal/errkind"
)

// FlushResult describes the flush of one tenant.
type FlushResult struct {
	Tenant string `json:"tenant"`
	// FlushedUpToMs is the timestamp up to which all previously accepted samples are in blocks, in
	// milliseconds since the Unix epoch. Samples slightly in the future stay in the head. It is 0
	// if the tenant never had a sample.
	FlushedUpToMs int64 `json:"flushed_up_to_ms"`
	// Blocks lists the blocks that the flush created.
	Blocks []ulid.ULID `json:"blocks"`
}

// Flush compacts a tenant's head into blocks, up to the current time, and uploads them. If the wait
// argument is true, Flush returns after these and all earlier blocks are in the bucket and in the
// tenant's manifest. Otherwise the upload runs in the background. It is safe to retry Flush.
//
// It returns an errkind.NotFound error for an unknown tenant, and an errkind.Unavailable error if
// the upload fails.
func (i *Ingester) Flush(ctx context.Context, tenantID string, wait bool) (FlushResult, error) {
	return i.flush(ctx, tenantID, wait, nil)
}

// flushEach flushes one tenant at a time, but continues with the next tenant while a flush waits for
// reads. It returns a result and an error for each ID.
func (i *Ingester) flushEach(ctx context.Context, ids []string, wait bool) ([]FlushResult, []error) {
	results, errs := make([]FlushResult, len(ids)), make([]error, len(ids))
	pool := make(chan struct{}, 1)
	var flushes sync.WaitGroup
	for n, id := range ids {
		slot := &compactionSlot{pool: pool}
		if errs[n] = ctx.Err(); errs[n] == nil {
			errs[n] = slot.acquire(ctx)
		}
		if errs[n] == nil {
			flushes.Go(func() {
				defer slot.release()
				results[n], errs[n] = i.flush(ctx, id, wait, slot)
			})
		}
	}
	flushes.Wait()
	return results, errs
}

func (i *Ingester) flush(ctx context.Context, tenantID string, wait bool, slot *compactionSlot) (FlushResult, error) {
	res := FlushResult{Tenant: tenantID, Blocks: []ulid.ULID{}}
	if err := i.checkServing(); err != nil {
		return res, err
	}

	t := i.tenants.get(tenantID)
	if t == nil {
		return res, errkind.New(errkind.NotFound, "tenant %q has no data on this ingester", tenantID)
	}
	inst, err := t.acquire(ctx)
	if err != nil {
		return res, err
	}
	defer inst.release()
	defer inst.recordFlush()

	upTo := inst.flushEnd(i.now())
	created, err := inst.compactHeadInSlot(ctx, upTo, slot)
	res.Blocks = append(res.Blocks, created...) // Appending keeps the slice non-nil, so that JSON shows [].
	if err != nil {
		return res, fmt.Errorf("flush tenant %s: %w", tenantID, err)
	}
	if upTo != math.MinInt64 {
		res.FlushedUpToMs = upTo
	}

	if !wait {
		wake(i.shipWake)
		return res, nil
	}

	flushed := slices.Clone(inst.db.Blocks())
	err = i.ship(ctx, inst) // Upload here instead of in the background loop, so that the request's trace includes it.
	// A concurrent compaction can create more blocks. Their samples are not part of this flush.
	pending := slices.DeleteFunc(inst.blocks.Unshipped(inst.db.Blocks()),
		func(b *tsdb.Block) bool { return !slices.Contains(flushed, b) })
	if n := len(pending); err == nil && n > 0 {
		err = fmt.Errorf("flush incomplete: %d local blocks are not uploaded to the bucket yet", n)
	}
	if err != nil {
		return res, errkind.Wrap(errkind.Unavailable, fmt.Errorf("flush tenant %s: %w", tenantID, err))
	}
	return res, nil
}

// FlushHandler returns the handler for POST /ingester/flush. It flushes the tenant named by the
// "tenant" parameter, or all tenants by default. With wait=true, the handler responds only after the
// blocks are uploaded and added to the tenant's manifest.
//
// The response is {"results": [FlushResult, ...]}. If a flush of all tenants fails for some of
// them, the "errors" field holds the error for each, and the HTTP status is the highest status of
// these errors.
func (i *Ingester) FlushHandler() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		tenantID, text := r.FormValue("tenant"), cmp.Or(r.FormValue("wait"), "false")
		wait, err := strconv.ParseBool(text)
		if err != nil {
			errkind.WriteError(w, errkind.New(errkind.Invalid, "parameter wait is %q, must be true or false", text))
			return
		}
		if err := i.checkServing(); err != nil {
			errkind.WriteError(w, err)
			return
		}

		ids := []string{tenantID}
		if tenantID == "" {
			ids = nil
			for _, t := range i.tenants.all() {
				// All other tenants are completely in the bucket.
				if t.currentState() != tenantClosed || !isIdle(t.dir) {
					ids = append(ids, t.id)
				}
			}
			slices.Sort(ids)
		}

		status, resp := http.StatusOK, flushResponse{Results: []FlushResult{}, Errors: map[string]string{}}
		results, errs := i.flushEach(r.Context(), ids, wait)
		for n, id := range ids {
			res, err := results[n], errs[n]
			switch {
			case err == nil:
				resp.Results = append(resp.Results, res)
			case tenantID != "":
				errkind.WriteError(w, err)
				return
			default:
				status = max(status, errkind.Of(err).HTTPStatus())
				resp.Errors[id] = err.Error()
			}
		}
		errkind.WriteJSON(w, status, resp)
	})
}

type flushResponse struct {
	Results []FlushResult     `json:"results"`
	Errors  map[string]string `json:"errors,omitempty"`
}

// ship uploads all local blocks of a tenant and adds them to the tenant's manifest. Calls for the same
// tenant are serialized. Closing the tenant's TSDB or stopping the ingester cancels the upload.
func (i *Ingester) ship(ctx context.Context, inst *tsdbInstance) error {
	if err := i.checkUploadAllowed(ctx, inst.tenant); err != nil {
		return err
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(inst.closing, cancel)()
	defer context.AfterFunc(i.tenants.ctx, cancel)()

	select {
	case inst.shipLock <- struct{}{}:
		defer func() { <-inst.shipLock }()
	case <-ctx.Done():
		return fmt.Errorf("stopped waiting for a running upload of the tenant's blocks to finish: %w", ctx.Err())
	}

	return errors.Join(i.shipper.Ship(ctx, inst.tenant.id, inst.blocks, inst.db.Blocks()),
		i.recordPendingLoss(ctx, inst))
}

// needsCompaction reports whether the head spans more than three hours, in which case its oldest
// two-hour range should be compacted. Keeping the extra hour in the head lets delayed samples be
// appended in order, which is faster than out-of-order ingestion.
func (inst *tsdbInstance) needsCompaction() bool {
	h := inst.db.Head()
	mint, maxt := h.MinTime(), h.MaxTime()
	return mint != math.MaxInt64 && maxt-mint > blockRange.Milliseconds()*3/2
}

// compactHead compacts all in-order samples up to and including upTo, and all out-of-order samples,
// into blocks. It returns the IDs of the new blocks. No block crosses the boundary of a block
// range.
//
// Pushes continue during the compaction. compactHead waits for running queries that overlap the
// compacted time range, and cancels them after maxReadOverlap.
func (inst *tsdbInstance) compactHead(ctx context.Context, upTo int64) ([]ulid.ULID, error) {
	return inst.compactHeadInSlot(ctx, upTo, nil)
}

// compactHeadInSlot is like compactHead, but acquires the slot for each step, and releases it while it
// waits. The caller must release the slot afterwards.
func (inst *tsdbInstance) compactHeadInSlot(
	ctx context.Context, upTo int64, slot *compactionSlot,
) (created []ulid.ULID, err error) {
	ctx, span := inst.tenant.ing.opts.Tracing.Task(ctx, "ingester.compact_head")
	defer func() {
		span.String("tenant", inst.tenant.id)
		span.Int("up_to_ms", upTo)
		span.Int("blocks", int64(len(created)))
		span.Fail(err)
		span.End()
	}()

	select {
	case inst.compactLock <- struct{}{}:
	default:
		slot.release() // The holder of the lock may be waiting for a read or for a slot.
		inst.compactLock <- struct{}{}
	}
	defer func() { <-inst.compactLock }()
	inst.compacting.Store(true)
	defer inst.compacting.Store(false)
	defer inst.tenant.ing.gc.begin()()
	defer inst.watchCompaction(slot)()

	m := inst.tenant.ing.metrics
	before := inst.db.Blocks()
	releaseBackfill := inst.beginBackfillCompaction(upTo)
	defer func() {
		for _, b := range inst.db.Blocks() {
			if !slices.ContainsFunc(before, func(old *tsdb.Block) bool { return old.Meta().ULID == b.Meta().ULID }) {
				created = append(created, b.Meta().ULID)
			}
		}
		if err != nil {
			m.headCompactions.WithLabelValues("failed").Inc()
			return
		}
		releaseBackfill()
		inst.releaseHistograms()
		m.headCompactions.WithLabelValues("ok").Inc()
		inst.lastFlush.Store(inst.tenant.ing.now().UnixMilli())
	}()

	// A series that has left the head and returned has two references in the logs. After a replay, the WAL
	// checkpoint of an in-order compaction drops the record of the second reference, even if the WBL still uses
	// it. The next replay would ignore these samples, so they must be in a block before the first checkpoint.
	if inst.oooReplayed {
		if err := inst.compactOOO(ctx, slot); err != nil {
			return created, err
		}
		inst.oooReplayed = false
	}

	for more := true; more; {
		if err := ctx.Err(); err != nil {
			return created, err
		}
		if inst.db.Head().MinTime() <= upTo { // Otherwise, there is no work to queue for.
			if err := slot.acquire(ctx); err != nil {
				return created, err
			}
		}
		if more, err = inst.compactRange(upTo); err != nil {
			return created, err
		}
	}
	return created, inst.compactOOO(ctx, slot)
}

// compactOOO compacts all out-of-order samples of the head into blocks, and removes them from the WBL.
func (inst *tsdbInstance) compactOOO(ctx context.Context, slot *compactionSlot) error {
	if inst.oooPending.Load() {
		if err := slot.acquire(ctx); err != nil {
			return err
		}
	}
	defer inst.progress.beginStep()()
	if !inst.takeOOOPending() {
		return nil
	}
	defer inst.oooPause.end() // The compaction may write no block.
	err := inst.db.CompactOOOHead(ctx)
	if err != nil {
		inst.oooPending.Store(true)
	}
	return err
}

// compactRange compacts the oldest block range of the TSDB head into one block. It includes only
// in-order samples with timestamps up to upTo. It reports whether more ranges may need compaction.
func (inst *tsdbInstance) compactRange(upTo int64) (more bool, err error) {
	defer inst.progress.beginStep()()
	head := inst.db.Head()
	// No in-order sample may enter the range once the compaction has started to read it. The range
	// is therefore chosen, and the head's minimum valid time raised, while no appender is open.
	// Later samples for the range go to the WBL and into a separate block, so they are still
	// accepted within the out-of-order window. The start of the range is also read under the lock,
	// because a running push may lower it when it commits.
	inst.appendMu.Lock()
	mint := head.MinTime()
	maxt := min(upTo, rangeEnd(mint))
	if inst.broken != nil || mint > min(upTo, inst.maxTime.Load()) {
		defer inst.appendMu.Unlock()
		return false, inst.broken
	}
	inst.setMinValidTime(maxt + 1)
	inst.lowestSinceCompaction = math.MaxInt64
	inst.appendMu.Unlock()

	defer inst.guardChunkFiles()()
	// The compaction needs no isolation, because all samples in the range are committed.
	if err := inst.db.CompactHead(tsdb.NewRangeHeadWithIsolationDisabled(head, mint, maxt)); err != nil {
		return false, err
	}

	inst.appendMu.Lock()
	defer inst.appendMu.Unlock()
	inst.setMinValidTime(maxt + 1) // Truncation also sets this bound, and may have lowered it.
	if head.MinTime() <= mint {
		return false, fmt.Errorf("head compaction of [%d, %d] did not advance the head's minimum time, so the "+
			"compacted samples are still in memory", mint, maxt)
	}
	return true, nil
}

// setMinValidTime raises the minimum timestamp for in-order samples. The caller must hold appendMu.
func (inst *tsdbInstance) setMinValidTime(t int64) {
	inst.minValidTime = max(inst.minValidTime, t)
	inst.db.Head().SetMinValidTime(inst.minValidTime)
}

// checkTruncation returns errTruncating if a running truncation of the TSDB head could hide newly
// committed samples from queries. The arguments are the lowest and highest timestamps of the
// samples to commit. The caller must hold appendMu.
func (inst *tsdbInstance) checkTruncation(lowest, highest int64) error {
	if !inst.compacting.Load() || lowest > highest {
		return nil
	}
	if inst.db.Head().MinTime() >= inst.minValidTime { // The truncation has started.
		lowest, highest = min(lowest, inst.lowestSinceCompaction), max(highest, inst.maxTime.Load())
	}
	// A head truncation raises the head's minimum time to the oldest chunk that its garbage
	// collection saw, but at most to one hour before the newest sample. Samples that are committed
	// after the garbage collection are therefore only safe if they all lie within one hour.
	if highest-lowest <= blockRange.Milliseconds()/2 {
		return nil
	}
	return errTruncating
}

// rangeEnd returns the last millisecond of the block range that contains t.
func rangeEnd(t int64) int64 {
	width := blockRange.Milliseconds()
	return t - (t%width+width)%width + width - 1 // The remainder of a negative t is negative.
}

// takeOOOPending reports whether the head has out-of-order samples to compact. If so, it clears the
// oooPending flag and begins an oooPause, which the caller must end.
func (inst *tsdbInstance) takeOOOPending() bool {
	// A push sets the flag and then commits, both under appendMu. If the flag were cleared between
	// these two steps, the samples of that commit would be missed.
	inst.appendMu.Lock()
	defer inst.appendMu.Unlock()
	inst.lowestSinceCompaction = math.MaxInt64
	inst.histograms.compactingOOO += inst.histograms.ooo.Bytes
	inst.histograms.ooo = serieslimit.OOOHistograms{}
	pending := inst.oooPending.Swap(false)
	if pending {
		inst.oooPause.begin()
	}
	return pending
}
