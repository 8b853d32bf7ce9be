package app

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/value"
	writev2 "github.com/prometheus/prometheus/prompb/io/prometheus/write/v2"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
)

// negativeZero stands for -0 until a request is encoded, because the protobuf encoder would omit -0.
const negativeZero = -0x1.23456789p-1000

var (
	staleNaN      = math.Float64frombits(value.StaleNaN)
	extremeFloats = []float64{
		math.NaN(), math.NaN(), staleNaN, math.Inf(1), math.Inf(-1), 0, negativeZero, -1.5, 1.5, 0x1p-243,
		0x1p-244, 0x1p10, 0x1p11, 0x1p53, math.SmallestNonzeroFloat64, math.MaxFloat64, -math.MaxFloat64,
	}
	extremeCounts  = []uint64{0, 0, 0, 1, 1<<53 + 1, 1 << 61, math.MaxInt64, math.MaxUint64}
	extremeOffsets = []int32{
		math.MinInt32 + 9, -1<<30 - 5, -1 << 29, -1075, -64, 64, 1024, 1024 << 8, 1<<29 - 9, 1<<30 + 5,
		math.MaxInt32 - 9,
	}
	extremeTimes = []int64{math.MinInt64, math.MinInt64 + 1, -1 << 62, -1, 0, 1, 1 << 62, math.MaxInt64}
)

// extremeSeries generates the samples of one series. Many of the samples are invalid.
//
// Each kind of irregularity is enabled for a series independently, and then affects a third of its samples. The
// other properties stay the same, so that irregular and ordinary samples share chunks.
type extremeSeries struct {
	r       *rand.Rand
	enabled map[string]bool
	count   uint64 // grows like a counter

	typ    chunkenc.ValueType
	schema int32
	hint   histogram.CounterResetHint
}

func newExtremeSeries(r *rand.Rand) *extremeSeries {
	s := &extremeSeries{r: r, enabled: map[string]bool{}}
	s.typ, s.schema = s.anyType(), s.anySchema()
	s.hint = oneOf(r, histogram.UnknownCounterReset, histogram.GaugeType)
	return s
}

func oneOf[T any](r *rand.Rand, values ...T) T { return values[r.IntN(len(values))] }

// irregular reports whether the named irregularity affects the current value.
func (s *extremeSeries) irregular(name string) bool {
	if _, ok := s.enabled[name]; !ok {
		s.enabled[name] = s.r.IntN(4) == 0
	}
	return s.enabled[name] && s.r.IntN(3) == 0
}

// orExtreme returns usual, or one of the extreme values if the named irregularity applies.
func orExtreme[T any](s *extremeSeries, name string, usual T, extreme ...T) T {
	if s.irregular(name) {
		return oneOf(s.r, extreme...)
	}
	return usual
}

func (s *extremeSeries) anyType() chunkenc.ValueType {
	return oneOf(s.r, chunkenc.ValFloat, chunkenc.ValHistogram, chunkenc.ValHistogram, chunkenc.ValFloatHistogram,
		chunkenc.ValFloatHistogram)
}

func (s *extremeSeries) anySchema() int32 {
	return oneOf(s.r, histogram.CustomBucketsSchema, 0, s.r.Int32N(13)-4, s.r.Int32N(13)-4)
}

// next returns a series without labels that has one sample at the time t.
func (s *extremeSeries) next(t int64) writev2.TimeSeries {
	s.count = orExtreme(s, "reset", s.count+s.r.Uint64N(3), 0)
	start := orExtreme(s, "start", 0, t-1, t, t+1, oneOf(s.r, extremeTimes...), oneOf(s.r, extremeTimes...))
	sum := orExtreme(s, "stale", orExtreme(s, "sum", float64(s.count), extremeFloats...), staleNaN)
	typ := orExtreme(s, "type", s.typ, s.anyType())
	if typ == chunkenc.ValFloat {
		return writev2.TimeSeries{Samples: []writev2.Sample{{Value: sum, Timestamp: t, StartTimestamp: start}}}
	}

	h := s.histogram(sum)
	if typ == chunkenc.ValHistogram {
		return writev2.TimeSeries{Histograms: []writev2.Histogram{writev2.FromIntHistogram(start, t, h)}}
	}
	fh := h.ToFloat(nil)
	fh.Count = orExtreme(s, "float count", fh.Count, extremeFloats...)
	fh.ZeroCount = orExtreme(s, "float zero count", fh.ZeroCount, extremeFloats...)
	for _, buckets := range [][]float64{fh.PositiveBuckets, fh.NegativeBuckets} {
		for i := range buckets {
			buckets[i] = orExtreme(s, "float bucket", buckets[i], extremeFloats...)
		}
	}
	return writev2.TimeSeries{Histograms: []writev2.Histogram{writev2.FromFloatHistogram(start, t, fh)}}
}

func (s *extremeSeries) histogram(sum float64) *histogram.Histogram {
	h := &histogram.Histogram{
		Sum:              sum,
		Schema:           orExtreme(s, "schema", s.schema, s.anySchema(), s.anySchema(), s.r.Int32N(64)-10),
		CounterResetHint: orExtreme(s, "hint", s.hint, 0, 1, 2, 3, 4),
	}
	h.PositiveSpans, h.PositiveBuckets = s.buckets(&h.Count)
	if h.UsesCustomBuckets() {
		h.CustomValues = orExtreme(s, "number of bounds", []float64{1, 2, 3, 4, 5, 6, 7, 8}, nil, []float64{2, 2.5})
		for i, bound := range h.CustomValues {
			h.CustomValues[i] = orExtreme(s, "inexact bound", bound, math.Nextafter(bound, 0), bound+0.001)
		}
		if len(h.CustomValues) > 0 {
			h.CustomValues[0] = orExtreme(s, "bound", h.CustomValues[0], extremeFloats...)
			slices.Sort(h.CustomValues)
		}
		return h
	}
	h.NegativeSpans, h.NegativeBuckets = s.buckets(&h.Count)
	h.ZeroThreshold = orExtreme(s, "threshold", 0.001, extremeFloats...)
	h.ZeroCount = orExtreme(s, "zero count", s.count, extremeCounts...)
	h.Count += h.ZeroCount
	return h
}

// buckets returns one side of a histogram, and adds its observations to total.
func (s *extremeSeries) buckets(total *uint64) (spans []histogram.Span, deltas []int64) {
	var previous uint64
	for range orExtreme(s, "number of spans", 1, 0, 2, 3) {
		span := histogram.Span{
			Offset: orExtreme(s, "far span", orExtreme(s, "offset", int32(1), -2, 0, 2), extremeOffsets...),
			Length: orExtreme(s, "length", uint32(3), 0, 0, 1, 2),
		}
		spans = append(spans, span)
		for range span.Length {
			count := orExtreme(s, "empty bucket", orExtreme(s, "bucket", s.count, extremeCounts...), 0)
			deltas = append(deltas, int64(count-previous))
			previous = count
			*total += count
		}
	}
	return spans, deltas
}

// describeSample returns a text that is equal for two samples if the TSDB may replace one by the other. The TSDB
// changes the type of stale markers, recomputes counter reset hints, and adds empty buckets.
func describeSample(f float64, h *histogram.Histogram, fh *histogram.FloatHistogram) string {
	switch {
	case h != nil && !value.IsStaleNaN(h.Sum):
		return fmt.Sprintf("integer %s count %d zero %d +%s -%s", describeLayout(h.ToFloat(nil)), h.Count, h.ZeroCount,
			describeBuckets(h.PositiveSpans, h.PositiveBuckets, true),
			describeBuckets(h.NegativeSpans, h.NegativeBuckets, true))
	case fh != nil && !value.IsStaleNaN(fh.Sum):
		return fmt.Sprintf("float %s count %g zero %g +%s -%s", describeLayout(fh), fh.Count, fh.ZeroCount,
			describeBuckets(fh.PositiveSpans, fh.PositiveBuckets, false),
			describeBuckets(fh.NegativeSpans, fh.NegativeBuckets, false))
	case h != nil || fh != nil || value.IsStaleNaN(f):
		return "stale"
	default:
		return fmt.Sprintf("value %g ", f)
	}
}

func describeLayout(h *histogram.FloatHistogram) string {
	bounds := append([]float64{h.ZeroThreshold}, h.CustomValues...)
	for i := range bounds {
		if bounds[i] == 0 {
			bounds[i] = 0 // Chunks do not store the sign of a bound of -0.
		}
	}
	return fmt.Sprintf("gauge %t schema %d bounds %g sum %g", h.CounterResetHint == histogram.GaugeType, h.Schema,
		bounds, h.Sum)
}

func describeBuckets[T int64 | float64](spans []histogram.Span, buckets []T, deltas bool) string {
	var (
		text  strings.Builder
		index int64
		count T
	)
	for _, span := range spans {
		index += int64(span.Offset)
		for range span.Length {
			if !deltas {
				count = 0
			}
			if count += buckets[0]; count != 0 {
				fmt.Fprintf(&text, " %d:%v", index, count)
			}
			index, buckets = index+1, buckets[1:]
		}
	}
	return text.String()
}
