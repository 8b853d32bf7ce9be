package array

import (
	"math"
	"slices"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/util/kahansum"

	batch "github.com/duramendb/duramen/internal/slab"
)

// HaveSameBounds reports whether the buckets of b have the same bounds as the buckets of a with the same index, so
// that they can be added or subtracted one by one.
func HaveSameBounds(a, b *histogram.FloatHistogram) bool {
	return a.Schema == b.Schema && a.ZeroThreshold == b.ZeroThreshold && slices.Equal(a.CustomValues, b.CustomValues) &&
		exceedZeroBucket(b, b.PositiveSpans) && exceedZeroBucket(b, b.NegativeSpans)
}

// exceedZeroBucket reports whether all buckets in spans are certain to end above the zero threshold of
// h. Prometheus neither adds nor subtracts a bucket that lies within the zero bucket.
func exceedZeroBucket(h *histogram.FloatHistogram, spans []histogram.Span) bool {
	if len(spans) == 0 || h.UsesCustomBuckets() {
		return true
	}
	// The bucket with index i ends at 2^(i / 2^schema). The shifts round that exponent down.
	exponent := int(spans[0].Offset) << max(-h.Schema, 0) >> max(h.Schema, 0)
	const bias, fractionBits = 1023, 52
	biased := uint64(max(min(exponent, 0)-1+bias, 0)) //nolint:gosec // It is not negative.
	return math.Float64frombits(biased<<fractionBits) > h.ZeroThreshold
}

// sumMemory allocates the sums of an aggregation, which has one for each group and step.
type sumMemory struct {
	histograms batch.Of[histogram.FloatHistogram]
	spans      batch.Of[histogram.Span]
	buckets    batch.Of[float64]
	bytes      int // allocated so far
}

// copy is like h.Copy.
func (m *sumMemory) copy(h *histogram.FloatHistogram) *histogram.FloatHistogram {
	c := m.histograms.New(*h)
	c.PositiveSpans, c.PositiveBuckets = m.spans.Clone(h.PositiveSpans), m.buckets.Clone(h.PositiveBuckets)
	c.NegativeSpans, c.NegativeBuckets = m.spans.Clone(h.NegativeSpans), m.buckets.Clone(h.NegativeBuckets)
	m.bytes += c.Size()
	return c
}

// zeroLike returns an empty histogram with the layout of h.
func (m *sumMemory) zeroLike(h *histogram.FloatHistogram) *histogram.FloatHistogram {
	c := m.histograms.New(*h)
	c.Count, c.Sum, c.ZeroCount = 0, 0, 0
	c.PositiveBuckets = m.buckets.Make(len(h.PositiveBuckets))
	c.NegativeBuckets = m.buckets.Make(len(h.NegativeBuckets))
	m.bytes += c.Size()
	return c
}

// add is like s.sum.KahanAdd, for the usual case of equal bounds and few gaps between the buckets. The sum may get
// additional empty buckets. In other cases, add changes nothing, and returns false.
func (m *sumMemory) add(s *histogramSum, h *histogram.FloatHistogram) bool {
	sum := s.sum
	if sum.CounterResetHint != h.CounterResetHint || !HaveSameBounds(sum, h) {
		return false
	}
	positive, negative := rangeOf(sum.PositiveSpans, h.PositiveSpans), rangeOf(sum.NegativeSpans, h.NegativeSpans)
	if !positive.isDense() || !negative.isDense() {
		return false
	}
	if s.compensation == nil {
		s.compensation = m.zeroLike(sum)
	}

	c := s.compensation
	if !h.UsesCustomBuckets() {
		sum.ZeroCount, c.ZeroCount = kahansum.Inc(h.ZeroCount, sum.ZeroCount, c.ZeroCount)
		sum.ZeroCount, c.ZeroCount = kahansum.Inc(0, sum.ZeroCount, c.ZeroCount) // the compensation of h
	}
	sum.Count, c.Count = kahansum.Inc(h.Count, sum.Count, c.Count)
	sum.Sum, c.Sum = kahansum.Inc(h.Sum, sum.Sum, c.Sum)
	if len(h.PositiveBuckets) > 0 {
		m.cover(positive, &sum.PositiveSpans, &sum.PositiveBuckets, &c.PositiveBuckets)
		positive.add(sum.PositiveBuckets, c.PositiveBuckets, h.PositiveSpans, h.PositiveBuckets)
	}
	if len(h.NegativeBuckets) > 0 {
		m.cover(negative, &sum.NegativeSpans, &sum.NegativeBuckets, &c.NegativeBuckets)
		negative.add(sum.NegativeBuckets, c.NegativeBuckets, h.NegativeSpans, h.NegativeBuckets)
	}
	c.PositiveSpans, c.NegativeSpans = sum.PositiveSpans, sum.NegativeSpans
	return true
}

// bucketRange is the smallest range of indexes, [first, end), that covers the buckets of two histograms on one side.
type bucketRange struct {
	first, end int
	buckets    int // of both
}

func rangeOf(a, b []histogram.Span) bucketRange {
	r := bucketRange{first: math.MaxInt32, end: math.MinInt32}
	for _, spans := range [...][]histogram.Span{a, b} {
		index := 0
		for _, span := range spans {
			index += int(span.Offset)
			r.first = min(r.first, index)
			index += int(span.Length)
			r.end, r.buckets = max(r.end, index), r.buckets+int(span.Length)
		}
	}
	return r
}

// spareBuckets is the number of empty buckets that a sum may get in one step.
const spareBuckets = 32

func (r bucketRange) isDense() bool { return r.end <= r.first+r.buckets+spareBuckets }

// cover gives one side of a sum a single span for the range.
func (m *sumMemory) cover(r bucketRange, spans *[]histogram.Span, sums, compensations *[]float64) {
	whole := histogram.Span{Offset: int32(r.first), Length: uint32(r.end - r.first)} //nolint:gosec // It is dense.
	if len(*spans) == 1 && (*spans)[0] == whole {
		return
	}
	for _, list := range [...]*[]float64{sums, compensations} {
		counts, dense, at := *list, m.buckets.Make(r.end-r.first), -r.first
		for _, span := range *spans {
			at += int(span.Offset)
			n := copy(dense[at:], counts[:span.Length])
			counts, at = counts[n:], at+n
		}
		*list = dense
	}
	*spans = m.spans.Clone([]histogram.Span{whole})
	m.bytes += 8 + 2*8*(r.end-r.first)
}

// add adds the buckets of one side of a histogram to sums that cover the range.
func (r bucketRange) add(sums, compensations []float64, spans []histogram.Span, counts []float64) {
	at := -r.first
	for _, span := range spans {
		at += int(span.Offset)
		sum, c := sums[at:][:span.Length], compensations[at:][:span.Length]
		for i, count := range counts[:span.Length] {
			sum[i], c[i] = kahansum.Inc(count, sum[i], c[i])
		}
		counts, at = counts[span.Length:], at+int(span.Length)
	}
}
