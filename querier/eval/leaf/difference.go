package leaf

import (
	"slices"

	"github.com/prometheus/prometheus/model/histogram"

	"github.com/duramendb/duramen/querier/eval/array"
)

// maxPooledHistograms limits the growth of differences.histograms, which a pooled batch keeps. That
// many histograms take about as much memory as maxPooledElements floats.
const maxPooledHistograms = 3 << 10

// differences subtracts native histograms, and owns the memory of the results. A rate has one result
// per series and step, and an aggregation discards it at once. Allocating each result would cost more
// than computing it.
type differences struct {
	histograms []histogram.FloatHistogram
	spans      []histogram.Span
	buckets    []float64
}

// reset invalidates all results, so that their memory can be reused.
func (d *differences) reset() {
	clear(d.histograms)
	d.histograms, d.spans, d.buckets = d.histograms[:0], d.spans[:0], d.buckets[:0]
}

// subtract returns last minus first as a gauge histogram. The result may have empty buckets, and is valid
// until reset. subtract returns nil if Prometheus would report an annotation for the operands.
func (d *differences) subtract(last, first *histogram.FloatHistogram) *histogram.FloatHistogram {
	if !haveSameBuckets(last, first) {
		h, _, boundsDiffer, err := last.Copy().Sub(first)
		if err != nil || boundsDiffer {
			return nil
		}
		h.CounterResetHint = histogram.GaugeType
		return h.Compact(0)
	}

	d.histograms = append(withRoom(d.histograms, 1, maxPooledHistograms), *last)
	h := &d.histograms[len(d.histograms)-1]
	h.CounterResetHint = histogram.GaugeType
	h.Count -= first.Count
	h.Sum -= first.Sum
	h.ZeroCount -= first.ZeroCount
	h.PositiveSpans, h.PositiveBuckets = d.subtractBuckets(h.PositiveSpans, h.PositiveBuckets, first.PositiveBuckets)
	h.NegativeSpans, h.NegativeBuckets = d.subtractBuckets(h.NegativeSpans, h.NegativeBuckets, first.NegativeBuckets)
	return h
}

// subtractBuckets subtracts two lists of bucket counts that have the same layout. It also returns a copy of the layout.
func (d *differences) subtractBuckets(layout []histogram.Span, last, first []float64) ([]histogram.Span, []float64) {
	if len(last) == 0 {
		return nil, nil
	}
	d.spans = append(withRoom(d.spans, len(layout), maxPooledElements), layout...)
	d.buckets = withRoom(d.buckets, len(last), maxPooledElements)
	d.buckets = d.buckets[:len(d.buckets)+len(last)]
	buckets := d.buckets[len(d.buckets)-len(last):][:len(last)]
	for i, count := range first[:len(last)] {
		buckets[i] = last[i] - count
	}
	return slices.Clip(d.spans[len(d.spans)-len(layout):]), slices.Clip(buckets)
}

// withRoom returns s if n more elements fit, and otherwise a new empty slice. Growing s would waste
// memory, because earlier results keep the old array alive. The capacity doubles up to limit.
func withRoom[T any](s []T, n, limit int) []T {
	if len(s)+n <= cap(s) {
		return s
	}
	return make([]T, 0, max(n, min(2*cap(s), limit)))
}

// haveSameBuckets reports whether a and b can be subtracted bucket by bucket. The histograms of one
// chunk share a layout, so this is the usual case.
func haveSameBuckets(a, b *histogram.FloatHistogram) bool {
	sameSpans := slices.Equal(a.PositiveSpans, b.PositiveSpans) && slices.Equal(a.NegativeSpans, b.NegativeSpans)
	return sameSpans && array.HaveSameBounds(a, b)
}
