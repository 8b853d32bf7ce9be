package ingester

import (
	"fmt"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/ingester/head/serieslimit"
)

// minCommitElements is the number of histogram buckets, spans and bounds that one commit may always
// hold. It keeps the commits of a tenant near its size limit from becoming tiny.
const minCommitElements = 32 << 10

// maxCommitHistograms limits the memory that one commit adds by extending small samples to the layout of
// their chunks.
const maxCommitHistograms = 1024

// maxFreeGrowth is the number of elements that a small histogram of a batch may keep after that extension.
const maxFreeGrowth = 64

// pendingHistograms describes the in-order histograms in the open appender. Their effect on the size of
// their series is known only after the commit, which merges their buckets with those of the open chunks.
type pendingHistograms struct {
	samples  []pendingHistogram
	elements int // sum over the samples, which bounds the growth of their series
	room     int // serieslimit.Limiter.HistogramRoom before the first sample
	// deferred applies to all further histograms of the push, so that their retry is in order.
	deferred error
}

type pendingHistogram struct {
	ref      storage.SeriesRef
	index    int32 // in Batch.Histograms
	elements int32 // before the commit
}

// needsCommit reports whether the pending histograms must be counted before the next one is checked.
// repeated is true if the appender already has a sample of the next histogram's series.
func (h *pendingHistograms) needsCommit(repeated bool) bool {
	if len(h.samples) == 0 {
		return false
	}
	if len(h.samples) >= maxCommitHistograms {
		return true
	}
	if h.room == 0 {
		return repeated
	}
	return h.elements > max(h.room, minCommitElements)
}

// appendHistogram appends a histogram of the batch in order, unless it exceeds the size limit.
func (p *pusher) appendHistogram(ref storage.SeriesRef, lset labels.Labels, index int32) (storage.SeriesRef, error) {
	s, pending, limiter := &p.b.Histograms[index], &p.histograms, p.appender.limiter
	if len(pending.samples) == 0 && pending.deferred == nil {
		pending.elements, pending.room = 0, limiter.HistogramRoom()
		if err := p.appender.measureHistograms(); err != nil {
			return 0, err
		}
		pending.deferred = p.appender.admitHistograms()
	}
	if pending.deferred != nil {
		return 0, pending.deferred
	}
	if pending.room == 0 {
		bytes, err := limiter.MergedBytes(ref, s)
		if err != nil {
			return 0, fmt.Errorf("read the histogram buckets of a series: %w", err)
		}
		if _, err := limiter.CheckHistogram(ref, bytes); err != nil {
			return 0, err
		}
	}

	ref, err := p.appendLimited(ref, lset, s.ST, s.T, 0, s.H, s.FH, storage.AOptions{RejectOutOfOrder: true})
	if err == nil {
		elements := s.Elements()
		pending.samples = append(pending.samples, pendingHistogram{ref, index, int32(elements)})
		pending.elements += elements
	}
	return ref, err
}

// countMergedHistograms counts the size of the histograms that were just committed. Commit has extended
// each histogram in place to the layout of its chunk. TestSeriesLimitCountsMergedBuckets checks that.
//
// The series are still in the head, because a compaction of their new samples needs appender.mu to start.
func (p *pusher) countMergedHistograms() {
	for _, at := range p.histograms.samples {
		s := &p.b.Histograms[at.index]
		if bytes := serieslimit.HistogramBytes(s.H, s.FH); bytes > 0 {
			p.appender.limiter.GrowHistogram(at.ref, bytes)
		}
		elements := s.Elements()
		p.appender.histograms.unmeasured += int64(encodedSampleBytes + encodedElementBytes*elements)

		// The request has paid only for the original size. The second copy drops the spare capacity.
		switch {
		case elements <= 2*int(at.elements)+maxFreeGrowth:
		case s.H != nil:
			s.H = s.H.Copy().Compact(0).Copy()
		default:
			s.FH = s.FH.Copy().Compact(0).Copy()
		}
	}
}

// appendLimited is like p.tx.Append, but counts the size of a histogram toward the series limit.
func (p *pusher) appendLimited(
	ref storage.SeriesRef, lset labels.Labels, st, t int64, v float64, h *histogram.Histogram,
	fh *histogram.FloatHistogram, opts storage.AOptions,
) (_ storage.SeriesRef, err error) {
	grows := false
	bytes := serieslimit.HistogramBytes(h, fh)
	if bytes > 0 {
		if grows, err = p.appender.limiter.CheckHistogram(ref, bytes); err != nil {
			return 0, err
		}
	}
	if ref, err = p.tx.Append(ref, lset, st, t, v, h, fh, opts); err == nil && grows {
		p.appender.limiter.GrowHistogram(ref, bytes)
	}
	return ref, err
}
