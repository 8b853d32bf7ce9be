package ingester

import (
	"errors"
	"fmt"
	"math"
	"sync/atomic"
	"time"

	"github.com/duramendb/duramen/ingester/head/serieslimit"
)

const (
	// baseSampleBytes is added to each tenant's budget for buffered histograms, so that the backlog of a
	// small tenant does not cause tiny blocks.
	baseSampleBytes = 32 << 20
	// encodedSampleBytes and encodedElementBytes bound the chunk memory of a sample that starts a new chunk.
	encodedSampleBytes, encodedElementBytes = 256, 10
	// freeChunksPerSeries covers the chunks of an ordinary float series.
	freeChunksPerSeries = 16
	// mmapInterval is the interval at which Prometheus moves full chunks to disk, unless it is compacting.
	mmapInterval = time.Minute
	// keptSpan is the time range that reliefOldSamples leaves in the head.
	keptSpan = 30 * time.Minute
	// reliefDelayPerBlock is multiplied by the number of local blocks, and gives the time between two early
	// head compactions. The blocks that they create are thereby limited.
	reliefDelayPerBlock = 10 * time.Second
)

// These are the kinds of early head compactions. Each includes all out-of-order samples.
const (
	reliefNone int32 = iota
	reliefOutOfOrder
	reliefOldSamples
	reliefFlush
)

// errHistogramsFull defers a histogram.
var errHistogramsFull = errors.New("the tenant's recent native histograms use too much memory until the next " +
	"head compaction; the operator can raise max_global_series_per_user or add memory")

// histogramBuffers tracks the memory of a head's histogram samples, which the size of the series omits. See
// docs/concepts/series-and-memory.md. appender.mu guards all fields but relief.
type histogramBuffers struct {
	budget int64 // 0 if there is no limit

	openChunks, chunkRefs int64     // in bytes, at measuredAt
	measuredAt            time.Time // zero if a measurement is due
	unmeasured            int64     // upper bound for the chunk bytes that were added since then

	ooo serieslimit.OOOHistograms
	// compactingOOO is the size of the out-of-order histograms whose compaction has not succeeded yet.
	compactingOOO int64

	relief atomic.Int32 // the early head compaction that is needed
}

// measureHistograms updates the budget, and measures the head after each quarter of it. The caller must
// hold appender.mu.
func (a *appender) measureHistograms() (err error) {
	h, ing := &a.histograms, a.tenant.ing
	if h.budget = a.limiter.SampleBudget(); h.budget == 0 {
		h.relief.Store(reliefNone)
		return nil
	}
	h.budget += ing.baseSampleBytes
	if !h.measuredAt.IsZero() && h.unmeasured < h.budget/4 {
		return nil
	}

	now := ing.now()
	if h.unmeasured >= h.budget/4 && (now.Sub(h.measuredAt) < mmapInterval || a.inst.compactor.running.Load()) {
		if a.inst.compactor.oooPause.running() { // No chunk may be written. See guardChunkFiles.
			if h.unmeasured < h.budget {
				return nil
			}
			return errOOOPaused
		}
		a.db.ForceHeadMMap()
	}
	if h.openChunks, err = a.limiter.OpenChunkBytes(); err != nil {
		return fmt.Errorf("measure the open histogram chunks: %w", err)
	}
	chunks := a.counters.HeadChunks() - freeChunksPerSeries*int64(a.db.Head().NumSeries())
	h.chunkRefs = max(0, chunks) * serieslimit.ChunkRefBytes
	h.measuredAt, h.unmeasured = now, 0
	return nil
}

// admitHistograms returns errHistogramsFull if the tenant has used its budget. It requests a head compaction
// earlier than that, so that slow growth defers no sample. The caller must hold appender.mu.
func (a *appender) admitHistograms() error {
	h := &a.histograms
	if h.budget == 0 {
		return nil
	}
	ooo := h.ooo.Bytes + h.compactingOOO
	used := h.openChunks + h.chunkRefs + ooo

	relief := reliefNone
	switch {
	case used < h.budget/4*3:
	case ooo > h.budget/4:
		relief = reliefOutOfOrder
	case used > h.budget:
		relief = reliefFlush
	case a.db.Head().MinTime() < a.maxTime.Load()-2*keptSpan.Milliseconds():
		relief = reliefOldSamples
	}
	if h.relief.Swap(relief) < relief {
		wake(a.tenant.ing.maintenance.compactionWake)
	}

	if used > h.budget {
		return errHistogramsFull
	}
	return nil
}

// reliefEnd reports whether an early head compaction is due, and returns its last in-order timestamp.
func (c *headCompactor) reliefEnd(now time.Time) (end int64, due bool) {
	relief := c.inst.appender.histograms.relief.Load()
	if relief == reliefNone {
		return 0, false
	}
	delay := time.Duration(len(c.db.Blocks())) * reliefDelayPerBlock
	due = now.Sub(time.UnixMilli(c.lastFlush.Load())).Abs() >= delay
	switch relief {
	case reliefFlush:
		return c.inst.appender.flushEnd(now), due
	case reliefOldSamples:
		return c.inst.appender.flushEnd(now) - keptSpan.Milliseconds(), due
	default:
		return math.MinInt64, due
	}
}
