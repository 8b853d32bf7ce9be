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

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/tsdb"

	"github.com/duramendb/duramen/internal/errkind"
)

// FlushResult says what a flush of one tenant did.
type FlushResult struct {
	Tenant string `json:"tenant"`
	// FlushedUpToMs: everything accepted before the flush with a timestamp up to this, in milliseconds since the Unix
	// epoch, is in blocks. What is newer, that is a little ahead of the clock, stays in memory. 0 when there was never a sample.
	FlushedUpToMs int64 `json:"flushed_up_to_ms"`
	// Blocks were cut by this flush.
	Blocks []ulid.ULID `json:"blocks"`
}

// Flush cuts all that a tenant has in memory into blocks, up to now. With wait it returns when every local block is in
// the bucket and listed in the manifest; without, shipping follows soon. It may be repeated.
//
// Errors are NotFound for a tenant that this ingester does not know, Unavailable when the bucket cannot be reached.
func (i *Ingester) Flush(ctx context.Context, tenantID string, wait bool) (FlushResult, error) {
	res := FlushResult{Tenant: tenantID, Blocks: []ulid.ULID{}}
	if err := i.serving(); err != nil {
		return res, err
	}
	t := i.tenants.get(tenantID)
	if t == nil {
		return res, errkind.New(errkind.NotFound, "tenant %q has no data here", tenantID)
	}
	l, err := t.acquire(ctx)
	if err != nil {
		return res, err
	}
	defer l.release()
	defer l.recordFlush()
	upTo := l.flushEnd(i.now())
	cut, err := l.compactHead(ctx, upTo)
	res.Blocks = append(res.Blocks, cut...) // none is [] in JSON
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
	err = i.ship(ctx, l) // here and not in the loop, so that the request's trace shows it
	if n := len(l.blocks.Unshipped(l.db.Blocks())); err == nil && n > 0 {
		err = fmt.Errorf("%d blocks are not in the bucket yet", n)
	}
	if err != nil {
		return res, errkind.Wrap(errkind.Unavailable, fmt.Errorf("flush tenant %s: %w", tenantID, err))
	}
	return res, nil
}

// FlushHandler answers POST /ingester/flush. The parameter tenant names one tenant, all are flushed without it; wait=true
// answers when the blocks are in the bucket and listed. The body is {"results": [FlushResult…]}, with "errors" by tenant
// for those that failed; the status is then the worst of theirs.
func (i *Ingester) FlushHandler() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		tenantID, text := r.FormValue("tenant"), cmp.Or(r.FormValue("wait"), "false")
		wait, err := strconv.ParseBool(text)
		if err != nil {
			errkind.WriteError(w, errkind.New(errkind.Invalid, "parameter wait is %q; use true or false", text))
			return
		}
		if err := i.serving(); err != nil {
			errkind.WriteError(w, err)
			return
		}
		ids := []string{tenantID}
		if tenantID == "" {
			ids = nil
			for _, t := range i.tenants.all() {
				if t.currentState() != tenantClosed || !isIdle(t.dir) { // of all others the bucket has everything
					ids = append(ids, t.id)
				}
			}
			slices.Sort(ids)
		}
		status, answer := http.StatusOK, flushAnswer{Results: []FlushResult{}, Errors: map[string]string{}}
		for _, id := range ids {
			res, err := i.Flush(r.Context(), id, wait)
			switch {
			case err == nil:
				answer.Results = append(answer.Results, res)
			case tenantID != "":
				errkind.WriteError(w, err)
				return
			default:
				status = max(status, errkind.Of(err).HTTPStatus())
				answer.Errors[id] = err.Error()
			}
		}
		errkind.WriteJSON(w, status, answer)
	})
}

type flushAnswer struct {
	Results []FlushResult     `json:"results"`
	Errors  map[string]string `json:"errors,omitempty"`
}

// ship uploads and lists all local blocks of the tenant, one call at a time. It ends with the tenant's instance.
func (i *Ingester) ship(ctx context.Context, l *tsdbInstance) error {
	if err := i.mayShip(ctx, l.tenant); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(l.ending, cancel)()
	select {
	case l.shipLock <- struct{}{}:
		defer func() { <-l.shipLock }()
	case <-ctx.Done():
		return fmt.Errorf("wait for an earlier ship: %w", ctx.Err())
	}
	if len(l.blocks.Unshipped(l.db.Blocks())) > 0 {
		defer l.tenant.ing.gc.begin()()
	}
	return errors.Join(i.shipper.Ship(ctx, l.tenant.id, l.blocks, l.db.Blocks()), i.recordLossOf(ctx, l))
}

// needsCompaction reports whether the head spans three hours: the oldest two are then cut. The hour between is for samples that
// come late, which would otherwise all go the slower way of out-of-order ones.
func (l *tsdbInstance) needsCompaction() bool {
	h := l.db.Head()
	mint, maxt := h.MinTime(), h.MaxTime()
	return mint != math.MaxInt64 && maxt-mint > blockRange.Milliseconds()*3/2
}

// compactHead turns everything in order with t ≤ upTo and everything out of order into blocks. A block never crosses a border
// between block ranges. It returns the new blocks. Pushes go on meanwhile; queries that began before
// and touch the span are waited for.
func (l *tsdbInstance) compactHead(ctx context.Context, upTo int64) (cut []ulid.ULID, err error) {
	ctx, span := l.tenant.ing.cfg.Tracing.Task(ctx, "ingester.compact_head")
	defer func() {
		span.String("tenant", l.tenant.id)
		span.Int("up_to_ms", upTo)
		span.Int("blocks", int64(len(cut)))
		span.Fail(err)
		span.End()
	}()
	l.compactLock <- struct{}{}
	defer func() { <-l.compactLock }()
	l.compacting.Store(true)
	defer l.compacting.Store(false)
	defer l.tenant.ing.gc.begin()()
	m := l.tenant.ing.metrics
	before := l.db.Blocks()
	defer func() {
		for _, b := range l.db.Blocks() {
			if !slices.ContainsFunc(before, func(old *tsdb.Block) bool { return old.Meta().ULID == b.Meta().ULID }) {
				cut = append(cut, b.Meta().ULID)
			}
		}
		if err != nil {
			m.headCompactions.WithLabelValues("failed").Inc()
			return
		}
		m.headCompactions.WithLabelValues("ok").Inc()
		l.lastFlush.Store(l.tenant.ing.now().UnixMilli())
	}()

	for more := true; more; {
		if err := ctx.Err(); err != nil {
			return cut, err
		}
		if more, err = l.compactRange(upTo); err != nil {
			return cut, err
		}
	}
	if l.takeOOOPending() {
		if err := l.db.CompactOOOHead(ctx); err != nil {
			l.oooPending.Store(true)
			return cut, err
		}
	}
	return cut, nil
}

// compactRange turns what is in order up to the end of the head's first block range, but not beyond upTo, into one block. It
// reports whether there may be more.
//
// No sample may enter that span in order once the block is read from it. So under appendMu, when no appender is open, the span
// is chosen and the head is told that nothing in it or before is valid any more. What arrives for the span from then on goes
// out of order, into its own log and a block of its own: within the out-of-order window nothing is refused. The lower end is
// read under the lock, too: a push that is under way lowers it when it commits. The read needs no isolation, for all that is in
// the span is committed.
func (l *tsdbInstance) compactRange(upTo int64) (more bool, err error) {
	head := l.db.Head()
	l.appendMu.Lock()
	mint := head.MinTime()
	maxt := min(upTo, rangeEnd(mint))
	if l.broken != nil || mint > min(upTo, l.maxTime.Load()) {
		defer l.appendMu.Unlock()
		return false, l.broken
	}
	l.setMinValidTime(maxt + 1)
	l.lowestSinceCut = math.MaxInt64
	l.appendMu.Unlock()

	if err := l.db.CompactHead(tsdb.NewRangeHeadWithIsolationDisabled(head, mint, maxt)); err != nil {
		return false, err
	}

	l.appendMu.Lock()
	defer l.appendMu.Unlock()
	l.setMinValidTime(maxt + 1) // truncation sets the bound, too, and may have set it lower
	if head.MinTime() <= mint {
		return false, fmt.Errorf("cut of [%d, %d] moved nothing", mint, maxt)
	}
	return true, nil
}

// setMinValidTime raises the time below which nothing enters in order. The caller holds appendMu.
func (l *tsdbInstance) setMinValidTime(t int64) {
	l.minValidTime = max(l.minValidTime, t)
	l.db.Head().SetMinValidTime(l.minValidTime)
}

// checkTruncation returns errTruncating when a commit of samples from lowest to highest could leave some out of sight. A
// truncation raises the head's lower bound to the oldest chunk that its sweep saw, but not beyond an hour behind the newest
// sample. So what is committed behind the sweep has to lie within an hour.
//
// The caller holds appendMu.
func (l *tsdbInstance) checkTruncation(lowest, highest int64) error {
	if !l.compacting.Load() || lowest > highest {
		return nil
	}
	if l.db.Head().MinTime() >= l.minValidTime { // the sweep has begun
		lowest, highest = min(lowest, l.lowestSinceCut), max(highest, l.maxTime.Load())
	}
	if highest-lowest <= blockRange.Milliseconds()/2 {
		return nil
	}
	return errTruncating
}

// rangeEnd returns the last millisecond of the block range that t lies in.
func rangeEnd(t int64) int64 {
	width := blockRange.Milliseconds()
	return t - (t%width+width)%width + width - 1 // the remainder of a negative t is negative
}

// takeOOOPending reports whether something is stored out of order, and clears the mark. Under appendMu, because a push sets
// the mark before its Commit: cleared in between, it would hide what is then committed.
func (l *tsdbInstance) takeOOOPending() bool {
	l.appendMu.Lock()
	defer l.appendMu.Unlock()
	l.lowestSinceCut = math.MaxInt64
	return l.oooPending.Swap(false)
}
