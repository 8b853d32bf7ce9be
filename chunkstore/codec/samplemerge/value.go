package samplemerge

import (
	"cmp"
	"math"
	"slices"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/value"
)

// compareFloats orders floats by their bit patterns, so that different NaNs are different values.
func compareFloats(a, b float64) int { return cmp.Compare(math.Float64bits(a), math.Float64bits(b)) }

// histogramValue holds the comparable fields of an integer or float histogram. For a float
// histogram, zeroCount and count hold the bits of the floats.
type histogramValue struct {
	hint               histogram.CounterResetHint
	schema             int32
	zeroThreshold, sum float64
	zeroCount, count   uint64
	custom             []float64
	positive, negative buckets
}

func valueOfHistogram(h *histogram.Histogram) histogramValue {
	return histogramValue{
		h.CounterResetHint, h.Schema, h.ZeroThreshold, h.Sum, h.ZeroCount, h.Count, h.CustomValues,
		buckets{spans: h.PositiveSpans, deltas: h.PositiveBuckets},
		buckets{spans: h.NegativeSpans, deltas: h.NegativeBuckets},
	}
}

func valueOfFloatHistogram(h *histogram.FloatHistogram) histogramValue {
	return histogramValue{
		h.CounterResetHint, h.Schema, h.ZeroThreshold, h.Sum, math.Float64bits(h.ZeroCount),
		math.Float64bits(h.Count), h.CustomValues,
		buckets{spans: h.PositiveSpans, counts: h.PositiveBuckets},
		buckets{spans: h.NegativeSpans, counts: h.NegativeBuckets},
	}
}

// compare orders two histograms of the same type, and returns 0 if they have the same value. It
// ignores details that depend on the neighboring samples in a chunk: empty buckets, the span layout
// and whether a counter reset is hinted.
func (a *histogramValue) compare(b *histogramValue) int {
	// All staleness markers are equal, because only their sum is stored.
	if value.IsStaleNaN(a.sum) && value.IsStaleNaN(b.sum) {
		return 0
	}
	return cmp.Or(
		compareGauge(a.hint, b.hint),
		cmp.Compare(a.schema, b.schema),
		compareFloats(a.zeroThreshold, b.zeroThreshold),
		cmp.Compare(a.zeroCount, b.zeroCount),
		cmp.Compare(a.count, b.count),
		compareFloats(a.sum, b.sum),
		slices.CompareFunc(a.custom, b.custom, compareFloats),
		compareBuckets(a.positive, b.positive),
		compareBuckets(a.negative, b.negative),
	)
}

// compareLayout orders histograms with equal values by their spans.
func (a *histogramValue) compareLayout(b *histogramValue) int {
	spans := func(a, b histogram.Span) int {
		return cmp.Or(cmp.Compare(a.Offset, b.Offset), cmp.Compare(a.Length, b.Length))
	}
	return cmp.Or(slices.CompareFunc(a.positive.spans, b.positive.spans, spans),
		slices.CompareFunc(a.negative.spans, b.negative.spans, spans))
}

// compareGauge orders counters before gauges.
func compareGauge(a, b histogram.CounterResetHint) int {
	gaugeA, gaugeB := a == histogram.GaugeType, b == histogram.GaugeType
	switch {
	case gaugeA == gaugeB:
		return 0
	case gaugeA:
		return 1
	default:
		return -1
	}
}

// buckets iterates over the positive or negative buckets of a histogram. Integer histograms set
// deltas, and float histograms set counts.
type buckets struct {
	spans  []histogram.Span
	deltas []int64
	counts []float64

	index int64  // Index of the next bucket.
	left  uint32 // Buckets remaining in the current span.
	pos   int    // Position in deltas or counts.
	count int64  // Sum of the deltas so far.
}

// next returns the index and the count of the next non-empty histogram bucket. For a float
// histogram, the count is encoded with math.Float64bits.
func (b *buckets) next() (index int64, bits uint64, ok bool) {
	for {
		for b.left == 0 {
			if len(b.spans) == 0 {
				return 0, 0, false
			}
			b.index += int64(b.spans[0].Offset)
			b.left = b.spans[0].Length
			b.spans = b.spans[1:]
		}
		if b.pos >= max(len(b.deltas), len(b.counts)) {
			return 0, 0, false // Invalid histogram: the spans describe more buckets than exist.
		}

		if b.deltas != nil {
			b.count += b.deltas[b.pos]
			bits = uint64(b.count)
		} else if count := b.counts[b.pos]; count != 0 {
			bits = math.Float64bits(count)
		} else {
			bits = 0 // Both 0 and -0 mean an empty bucket.
		}

		index = b.index
		b.index++
		b.left--
		b.pos++
		if bits != 0 {
			return index, bits, true
		}
	}
}

// compareBuckets orders two bucket lists by the first non-empty bucket in which they differ.
func compareBuckets(a, b buckets) int {
	for {
		indexA, bitsA, okA := a.next()
		indexB, bitsB, okB := b.next()
		switch {
		case !okA && !okB:
			return 0
		case !okA:
			return -1
		case !okB:
			return 1
		}
		if c := cmp.Or(cmp.Compare(indexA, indexB), cmp.Compare(bitsA, bitsB)); c != 0 {
			return c
		}
	}
}
