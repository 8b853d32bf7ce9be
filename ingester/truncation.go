package ingester

import (
	"fmt"
	"math"
	"time"

	"github.com/duramendb/duramen/ingester/head/serieslimit"
)

// This file has the steps of a head compaction that must not overlap an append.

// prepareCompaction gives the TSDB its out-of-order window if the compaction may take long, because a push could
// not do that until its end. The caller must hold headCompactor.lock.
func (a *appender) prepareCompaction() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	const quickSeries = 2000
	if a.outOfOrder || a.broken != nil || a.db.Head().NumSeries() < quickSeries && !a.inst.reads.hasOlder(0) {
		return nil
	}
	return a.configure(a.window, true)
}

// beginRange closes the oldest block range of the head, up to upTo, for in-order samples. ok is false if the range
// has nothing to compact.
//
// No in-order sample may enter the range once the compaction has started to read it. Later samples for the range
// go to the WBL and into a separate block, so they are still accepted within the out-of-order window. The start of
// the range is also read under the lock, because a running push may lower it when it commits.
func (a *appender) beginRange(upTo int64) (mint, maxt int64, ok bool, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	mint = a.db.Head().MinTime()
	maxt = min(upTo, rangeEnd(mint))
	if a.broken != nil || mint > min(upTo, a.maxTime.Load()) {
		return 0, 0, false, a.broken
	}
	a.setMinValidTime(maxt + 1)
	a.lowestSinceCompaction = math.MaxInt64
	return mint, maxt, true, nil
}

// endRange must follow the successful compaction of a range from beginRange.
func (a *appender) endRange(mint, maxt int64) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.setMinValidTime(maxt + 1) // Truncation also sets this bound, and may have lowered it.
	if a.db.Head().MinTime() <= mint {
		return fmt.Errorf("head compaction of [%d, %d] did not advance the head's minimum time, so the "+
			"compacted samples are still in memory", mint, maxt)
	}
	return nil
}

// betweenAppends calls f while no append is running.
func (a *appender) betweenAppends(f func()) {
	a.mu.Lock()
	defer a.mu.Unlock()
	f()
}

// setMinValidTime raises the minimum timestamp for in-order samples. The caller must hold appender.mu.
func (a *appender) setMinValidTime(t int64) {
	a.minValidTime = max(a.minValidTime, t)
	a.db.Head().SetMinValidTime(a.minValidTime)
}

// checkTruncation returns errTruncating if a running truncation of the TSDB head could hide newly
// committed samples from queries. The arguments are the lowest and highest timestamps of the
// samples to commit. The caller must hold appender.mu.
func (a *appender) checkTruncation(lowest, highest int64) error {
	if !a.inst.compactor.running.Load() || lowest > highest {
		return nil
	}
	if a.db.Head().MinTime() >= a.minValidTime { // The truncation has started.
		lowest, highest = min(lowest, a.lowestSinceCompaction), max(highest, a.maxTime.Load())
	}
	// A head truncation raises the head's minimum time to the oldest chunk that its garbage
	// collection saw, but at most to one hour before the newest sample. Samples that are committed
	// after the garbage collection are therefore only safe if they all lie within one hour.
	if highest-lowest <= blockRange.Milliseconds()/2 {
		return nil
	}
	return errTruncating
}

// takeOOOPending reports whether the head has out-of-order samples to compact. If so, it clears the
// oooPending flag and begins an oooPause, which the caller must end.
func (a *appender) takeOOOPending() bool {
	// A push sets the flag and then commits, both under appender.mu. If the flag were cleared between
	// these two steps, the samples of that commit would be missed.
	a.mu.Lock()
	defer a.mu.Unlock()
	a.lowestSinceCompaction = math.MaxInt64
	a.histograms.compactingOOO += a.histograms.ooo.Bytes
	a.histograms.ooo = serieslimit.OOOHistograms{}
	pending := a.oooPending.Swap(false)
	if pending {
		a.inst.compactor.oooPause.begin()
	}
	return pending
}

// releaseMemory records that a head compaction has succeeded.
func (a *appender) releaseMemory() {
	a.mu.Lock()
	defer a.mu.Unlock()
	h := &a.histograms
	h.compactingOOO, h.measuredAt = 0, time.Time{}
	h.relief.Store(reliefNone)
	a.limiter.ForgetDeleted()
}

// advance raises maxTime for a commit with samples in [lowest, highest]. The caller must hold a.mu.
func (a *appender) advance(lowest, highest int64) {
	before := a.maxTime.Load()
	if highest <= before {
		return
	}
	step := highest - max(before, lowest)
	if step >= a.stride.Load() || highest-a.strideAt > backlogLead.Milliseconds() {
		a.stride.Store(step)
		a.strideAt = highest
	}
	a.maxTime.Store(highest)
}

// seriesEndedBefore returns the number of ended series that a compaction of the samples before t would free. It is
// too low if the TSDB is closing.
func (a *appender) seriesEndedBefore(t int64) int {
	now, quiet := a.tenant.ing.now(), time.Duration(0)
	if newest := a.maxTime.Load(); newest >= now.Add(-backlogLead).UnixMilli() {
		// Beside current samples, a series that still receives old ones has not ended. Its sender is behind.
		quiet = 2 * time.Minute
	} else {
		// A backlog can arrive in long stretches, one series after the other. The others then only wait for their turn.
		t = min(t, max(newest, a.newestRejected.Load())-a.stride.Load()-backlogLead.Milliseconds())
	}
	a.betweenAppends(a.limiter.ForgetDeleted)
	n, _ := a.limiter.EndedBefore(a.inst.closing, &a.mu, t, now, quiet)
	return n
}
