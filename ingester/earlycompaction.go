package ingester

import (
	"context"
	"sync/atomic"
	"time"
)

// A series that has ended stays in memory until a head compaction passes its last sample. With the regular
// schedule, that takes up to three hours, and short-lived series outnumber the active ones many times. An early
// compaction frees them. It covers all series, because the TSDB's compactions of selected series can lose concurrent
// appends unless isolation is enabled.

const (
	// earlyCutInterval aligns the ends of early blocks, so that replicas with equal series write equal chunks.
	earlyCutInterval = 30 * time.Minute
	// earlyMargin is the time range that stays in the head, so that late samples can be appended in order.
	earlyMargin = 15 * time.Minute
	// A tenant that is short of memory cannot wait that long. It may use this interval and margin instead, at most once
	// per earlyCutInterval.
	urgentCutInterval, urgentMargin = time.Minute, 2 * time.Minute
	// An early compaction must free minEarlySeries, and one in minEarlyFraction of the series in the head. Otherwise
	// it is not worth another block.
	minEarlySeries, minEarlyFraction = 2000, 4
	// backlogLead is how far the timestamps of a backlog may advance before an early compaction has finished.
	backlogLead = 5 * time.Minute
)

// earlyCompaction is the state of a headCompactor's early compactions.
type earlyCompaction struct {
	seenCut atomic.Int64 // the last cut for which a push has woken the housekeeping
	// pending lasts while an early compaction is due or running. paceFrom is the timestamp from which a backlog
	// waits for it.
	pending  pause
	paceFrom atomic.Int64
}

// earlyCut returns the first timestamp that an early compaction would leave in the head. ok is false if it could
// not free enough series.
func (c *headCompactor) earlyCut() (cut int64, margin time.Duration, ok bool) {
	a, ing, head := c.inst.appender, c.tenant.ing, c.db.Head()
	if head.NumSeries() < uint64(ing.minEarlySeries) || head.MinTime() > a.maxTime.Load() {
		return 0, 0, false
	}
	now, interval, margin := ing.now(), earlyCutInterval, earlyMargin
	recent := func(t *atomic.Int64) bool { return now.Sub(time.UnixMilli(t.Load())).Abs() < earlyCutInterval }
	switch {
	case ing.limits.For(c.tenant.id).OutOfOrderTimeWindow < blockRange/2:
		margin = blockRange / 2 // The head accepts samples for an hour. A shorter window could not replace that.
	case recent(&a.shortOfMemoryAt) && !recent(&c.lastFlush):
		interval, margin = urgentCutInterval, urgentMargin
	}
	// Rejected samples count, because the ended series may be the cause of the rejection.
	newest := min(max(a.maxTime.Load(), a.newestRejected.Load()), now.UnixMilli())
	cut = time.UnixMilli(newest).Add(-margin).Truncate(interval).UnixMilli()
	return cut, margin, head.MinTime() < cut
}

// reachedNewCut reports, once per cut, that an early compaction may have become due.
func (c *headCompactor) reachedNewCut() bool {
	cut, _, ok := c.earlyCut()
	return ok && c.early.seenCut.Swap(cut) != cut
}

// planEarly reports whether an early compaction is due, and returns its earlyCut.
func (c *headCompactor) planEarly(mayStart bool) (cut int64, due bool) {
	cut, margin, due := c.earlyCut()
	if due {
		ended := c.inst.appender.seriesEndedBefore(cut)
		due = ended >= max(c.tenant.ing.minEarlySeries, int(c.db.Head().NumSeries())/minEarlyFraction)
	}
	if !due || !mayStart {
		c.early.pending.end()
	} else if !c.early.pending.running() {
		c.early.paceFrom.Store(cut + (margin + backlogLead).Milliseconds())
		c.early.pending.begin()
	}
	return cut, due
}

// paceBacklog delays a push by up to truncationWait if the tenant's backlog has outrun an early compaction. Ended
// series would otherwise fill the memory faster than they are freed.
func (c *headCompactor) paceBacklog(ctx context.Context) {
	if c.backlogIsAhead() {
		wait, cancel := context.WithTimeout(ctx, truncationWait)
		defer cancel()
		c.early.pending.wait(wait)
	}
}

// backlogIsAhead is never true for a tenant with current samples, however long the compaction takes.
func (c *headCompactor) backlogIsAhead() bool {
	newest := c.inst.appender.maxTime.Load()
	return c.early.pending.running() && newest >= c.early.paceFrom.Load() &&
		newest < c.tenant.ing.now().Add(-backlogLead).UnixMilli()
}
