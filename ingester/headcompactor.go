package ingester

import (
	"context"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/tsdb"
)

// headCompactor owns the compaction of one TSDB's head into blocks.
type headCompactor struct {
	inst   *tsdbInstance
	tenant *tenantDB
	db     *tsdb.DB

	// lock is held during a head compaction, and by work that must not overlap one. It is a channel, so that a
	// canceled context can end the wait. running is set only during a head compaction.
	lock     chan struct{}
	running  atomic.Bool
	progress compactionProgress
	oooPause pause // see errOOOPaused
	oooBlock atomic.Pointer[oooBlock]
	onGC     gcCallback
	// oooReplayed is true while the head holds out-of-order samples from a replay. lock guards it.
	oooReplayed bool
	// chunkFileAtOpen is the result of newestChunkFile after the replay.
	chunkFileAtOpen string

	early  earlyCompaction
	wanted atomic.Bool // set once a full head has woken the housekeeping
	// lastFlush is the time of the last successful compaction. retryAt is 0 unless the last one has failed. Both
	// are in milliseconds since the Unix epoch.
	lastFlush, retryAt atomic.Int64
}

// newHeadCompactor installs the compactor's callbacks in the options of a TSDB. The caller must open the TSDB with
// these options, and then call open.
func newHeadCompactor(t *tenantDB, options *tsdb.Options) *headCompactor {
	c := &headCompactor{tenant: t, lock: make(chan struct{}, 1)}
	c.onGC.SeriesLifecycleCallback, c.onGC.progress = options.SeriesLifecycleCallback, &c.progress
	options.SeriesLifecycleCallback = &c.onGC
	options.NewCompactorFunc = newCompactorFunc(c)
	return c
}

func (c *headCompactor) open(inst *tsdbInstance) (err error) {
	c.inst, c.db = inst, inst.db
	// The ingester schedules head compactions itself. They must be coordinated with appends, and a
	// thousand tenants must not compact at the same time.
	c.db.DisableCompactions()
	c.oooReplayed = c.db.Head().MaxOOOTime() != math.MinInt64
	c.chunkFileAtOpen, err = newestChunkFile(c.tenant.dir)
	return err
}

// exclude waits until no head compaction is running, and prevents the next one until the caller calls release.
func (c *headCompactor) exclude(ctx context.Context) (release func(), err error) {
	select {
	case c.lock <- struct{}{}:
		return func() { <-c.lock }, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// tryExclude is like exclude, but returns nil instead of waiting.
func (c *headCompactor) tryExclude() (release func()) {
	select {
	case c.lock <- struct{}{}:
		return func() { <-c.lock }
	default:
		return nil
	}
}

// headFull reports whether the head spans more than three hours, in which case its oldest
// two-hour range should be compacted. Keeping the extra hour in the head lets delayed samples be
// appended in order, which is faster than out-of-order ingestion.
func (c *headCompactor) headFull() bool {
	h := c.db.Head()
	mint, maxt := h.MinTime(), h.MaxTime()
	return mint != math.MaxInt64 && maxt-mint > blockRange.Milliseconds()*3/2
}

// compact compacts all in-order samples up to and including upTo, and all out-of-order samples,
// into blocks. It returns the IDs of the new blocks. No block crosses the boundary of a block
// range.
//
// Pushes continue during the compaction. It waits for running queries that overlap the
// compacted time range, and cancels them after maxReadOverlap.
func (c *headCompactor) compact(ctx context.Context, upTo int64) ([]ulid.ULID, error) {
	return c.compactInSlot(ctx, upTo, nil)
}

// compactInSlot is like compact, but acquires the slot for each step, and releases it while it
// waits. The caller must release the slot afterwards.
func (c *headCompactor) compactInSlot(
	ctx context.Context, upTo int64, slot *compactionSlot,
) (created []ulid.ULID, err error) {
	ctx, span := c.tenant.ing.opts.Tracing.Task(ctx, "ingester.compact_head")
	defer func() {
		span.String("tenant", c.tenant.id)
		span.Int("up_to_ms", upTo)
		span.Int("blocks", int64(len(created)))
		span.Fail(err)
		span.End()
	}()

	defer c.inst.trackDescriptors()
	select {
	case c.lock <- struct{}{}:
	default:
		slot.release() // The holder of the lock may be waiting for a read or for a slot.
		c.lock <- struct{}{}
	}
	defer func() { <-c.lock }()
	c.running.Store(true)
	defer c.running.Store(false)
	if err := c.inst.appender.prepareCompaction(); err != nil {
		return nil, err
	}
	defer c.tenant.ing.maintenance.gc.begin()()
	defer c.watch(slot)()

	m := c.tenant.ing.metrics
	before, series := c.db.Blocks(), c.db.Head().NumSeries()
	releaseBackfill := c.inst.appender.beginBackfillCompaction(upTo)
	defer func() {
		for _, b := range c.db.Blocks() {
			if !slices.ContainsFunc(before, func(old *tsdb.Block) bool { return old.Meta().ULID == b.Meta().ULID }) {
				created = append(created, b.Meta().ULID)
			}
		}
		if err != nil {
			m.headCompactions.WithLabelValues("failed").Inc()
			return
		}
		if len(created) > 0 {
			c.tenant.ing.log.Info("head compacted", "tenant", c.tenant.id, "blocks", created, "series_before", series,
				"series", c.db.Head().NumSeries())
		}
		releaseBackfill()
		c.inst.appender.releaseMemory()
		m.headCompactions.WithLabelValues("ok").Inc()
		c.lastFlush.Store(c.tenant.ing.now().UnixMilli())
	}()

	// A series that has left the head and returned has two references in the logs. After a replay, the WAL
	// checkpoint of an in-order compaction drops the record of the second reference, even if the WBL still uses
	// it. The next replay would ignore these samples, so they must be in a block before the first checkpoint.
	if c.oooReplayed {
		if err := c.compactOOO(ctx, slot); err != nil {
			return created, err
		}
		c.oooReplayed = false
	}

	for more := true; more; {
		if err := ctx.Err(); err != nil {
			return created, err
		}
		if c.db.Head().MinTime() <= upTo { // Otherwise, there is no work to queue for.
			if err := slot.acquire(ctx); err != nil {
				return created, err
			}
		}
		if more, err = c.compactRange(upTo); err != nil {
			return created, err
		}
	}
	return created, c.compactOOO(ctx, slot)
}

// compactOOO compacts all out-of-order samples of the head into blocks, and removes them from the WBL.
func (c *headCompactor) compactOOO(ctx context.Context, slot *compactionSlot) error {
	if c.inst.appender.oooPending.Load() {
		if err := slot.acquire(ctx); err != nil {
			return err
		}
	}
	defer c.progress.beginStep()()
	if !c.inst.appender.takeOOOPending() {
		return nil
	}
	defer c.oooPause.end() // The compaction may write no block.
	defer c.oooBlock.Store(nil)
	err := c.db.CompactOOOHead(ctx)
	if err != nil {
		c.inst.appender.oooPending.Store(true)
	}
	return err
}

// compactRange compacts the oldest block range of the TSDB head into one block. It includes only
// in-order samples with timestamps up to upTo. It reports whether more ranges may need compaction.
func (c *headCompactor) compactRange(upTo int64) (more bool, err error) {
	defer c.progress.beginStep()()
	mint, maxt, ok, err := c.inst.appender.beginRange(upTo)
	if !ok {
		return false, err
	}

	defer c.guardChunkFiles()()
	// The compaction needs no isolation, because all samples in the range are committed.
	if err := c.db.CompactHead(tsdb.NewRangeHeadWithIsolationDisabled(c.db.Head(), mint, maxt)); err != nil {
		return false, err
	}
	return true, c.inst.appender.endRange(mint, maxt)
}

// rangeEnd returns the last millisecond of the block range that contains t.
func rangeEnd(t int64) int64 {
	width := blockRange.Milliseconds()
	return t - (t%width+width)%width + width - 1 // The remainder of a negative t is negative.
}

// notice wakes the housekeeping if a push may have made a compaction due.
func (c *headCompactor) notice() {
	if full := c.headFull() && c.wanted.CompareAndSwap(false, true); c.reachedNewCut() || full {
		wake(c.tenant.ing.maintenance.compactionWake)
	}
}

// nextStep reports whether the head must be compacted now, and up to which timestamp. That is the case if it holds
// samples of an idle tenant, if it spans more than three hours, if many of its series have ended, or if its
// histograms use too much memory. more is true if another step may be due afterwards.
func (c *headCompactor) nextStep(now time.Time) (upTo int64, due, more bool) {
	// Read the start of the head first, because a concurrent flush may advance it to a range that is not due.
	a, oldest := c.inst.appender, c.db.Head().MinTime()
	mayStart := now.UnixMilli() >= c.retryAt.Load()
	cut, early := c.planEarly(mayStart)

	var end int64
	switch {
	case a.idle(now) && c.inst.oldestInMemory() != everythingShipped:
		end = a.flushEnd(now)
	case c.headFull():
		end = a.maxTime.Load()
	case early:
		end = cut - 1
	default:
		if upTo, due = c.reliefEnd(now); !due {
			c.retryAt.Store(0) // A flush may have done the work of a failed compaction.
		}
		return upTo, due && mayStart, false
	}
	if upTo = end; oldest <= end {
		upTo = min(end, rangeEnd(oldest))
	}
	return upTo, mayStart, upTo < end || early
}
