package leaf

import (
	"math"
	"slices"

	"github.com/prometheus/prometheus/model/histogram"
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

// subtract returns last minus first as a gauge histogram without empty buckets. The result is valid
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

// subtractBuckets subtracts two lists of bucket counts that have the same layout. It returns the spans
// and the counts of the buckets whose difference is not zero.
func (d *differences) subtractBuckets(layout []histogram.Span, last, first []float64) ([]histogram.Span, []float64) {
	if len(last) == 0 {
		return nil, nil
	}

	spans := withRoom(d.spans, len(last), maxPooledElements)
	buckets := withRoom(d.buckets, len(last), maxPooledElements)
	firstSpan, firstBucket := len(spans), len(buckets)
	gap := int32(0) // buckets since the last one in the result
	for _, span := range layout {
		gap += span.Offset
		for i, count := range last[:span.Length] {
			if count -= first[i]; count == 0 {
				gap++
				continue
			}
			if gap != 0 || len(spans) == firstSpan {
				spans, gap = append(spans, histogram.Span{Offset: gap}), 0
			}
			spans[len(spans)-1].Length++
			buckets = append(buckets, count)
		}
		last, first = last[span.Length:], first[span.Length:]
	}
	d.spans, d.buckets = spans, buckets
	return slices.Clip(spans[firstSpan:]), slices.Clip(buckets[firstBucket:])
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
	sameBounds := a.Schema == b.Schema && a.ZeroThreshold == b.ZeroThreshold &&
		slices.Equal(a.CustomValues, b.CustomValues)
	sameSpans := slices.Equal(a.PositiveSpans, b.PositiveSpans) && slices.Equal(a.NegativeSpans, b.NegativeSpans)
	return sameBounds && sameSpans && exceedZeroBucket(a, a.PositiveSpans) && exceedZeroBucket(a, a.NegativeSpans)
}

// exceedZeroBucket reports whether all buckets in spans are certain to end above the zero threshold of
// h. Prometheus does not subtract a bucket that lies within the zero bucket.
func exceedZeroBucket(h *histogram.FloatHistogram, spans []histogram.Span) bool {
	if len(spans) == 0 || h.UsesCustomBuckets() {
		return true
	}
	// The bucket with index i ends at 2^(i / 2^schema). The shifts round that exponent down.
	exponent := int(spans[0].Offset) << max(-h.Schema, 0) >> max(h.Schema, 0)
	return math.Ldexp(0.5, min(exponent, 0)) > h.ZeroThreshold
}
