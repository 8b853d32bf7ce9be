package leaf

import (
	"math/rand/v2"
	"testing"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/testseed"
)

// randomHistogram takes the bucket layout from layout and the counts from counts. Its spans can be
// empty, adjacent or within the zero bucket.
func randomHistogram(layout, counts *rand.Rand) *histogram.FloatHistogram {
	h := &histogram.FloatHistogram{
		Schema: layout.Int32N(13) - 4, ZeroThreshold: []float64{0, 0.001, 0.25, 4}[layout.IntN(4)],
		Count: counts.Float64(), Sum: counts.Float64(), ZeroCount: counts.Float64(),
	}
	side := func() (spans []histogram.Span, buckets []float64) {
		for offset := layout.Int32N(20) - 12; layout.IntN(4) > 0; offset = layout.Int32N(3) {
			spans = append(spans, histogram.Span{Offset: offset, Length: layout.Uint32N(5)})
			for range spans[len(spans)-1].Length {
				buckets = append(buckets, float64(counts.IntN(3))/10)
			}
		}
		return spans, buckets
	}
	h.PositiveSpans, h.PositiveBuckets = side()
	h.NegativeSpans, h.NegativeBuckets = side()
	return h
}

// useCustomBuckets replaces the bounds of h with multiples of width.
func useCustomBuckets(h *histogram.FloatHistogram, width float64) {
	*h = histogram.FloatHistogram{
		Schema: histogram.CustomBucketsSchema, Count: h.Count, Sum: h.Sum, PositiveBuckets: h.PositiveBuckets,
		PositiveSpans: []histogram.Span{{Length: uint32(len(h.PositiveBuckets))}},
	}
	for i := range h.PositiveBuckets {
		h.CustomValues = append(h.CustomValues, float64(i+1)*width)
	}
}

// varyLayout gives some pairs of histograms custom buckets, or one difference in their layouts.
func varyLayout(r *rand.Rand, first, last *histogram.FloatHistogram) {
	switch r.IntN(16) {
	case 0:
		first.Schema = max(first.Schema-1, histogram.ExponentialSchemaMin)
	case 1:
		first.ZeroThreshold *= 2
	case 2:
		first.PositiveSpans, first.PositiveBuckets = first.NegativeSpans, first.NegativeBuckets
	case 3:
		first.NegativeSpans, first.NegativeBuckets = first.PositiveSpans, first.PositiveBuckets
	case 4:
		useCustomBuckets(first, 1)
	case 5, 6:
		useCustomBuckets(first, 1)
		useCustomBuckets(last, float64(1+r.IntN(2)))
	}
}

// prometheusPanics reports whether Prometheus panics when it subtracts the histograms. That can happen if all
// positive or all negative spans of last are empty. Queries recover from the panic.
func prometheusPanics(last, first *histogram.FloatHistogram) (panics bool) {
	defer func() { panics = recover() != nil }()
	_, _, _, _ = last.Copy().Sub(first)
	return false
}

func TestHistogramDifferencesMatchPrometheus(t *testing.T) {
	var d differences
	for seed := range testseed.Each(t, 4, 771204) {
		r, fast := rand.New(rand.NewPCG(seed, 0)), 0
		var want, got []*histogram.FloatHistogram
		for i := range uint64(2000) {
			first := randomHistogram(rand.New(rand.NewPCG(seed, i)), r)
			last := randomHistogram(rand.New(rand.NewPCG(seed, i)), r)
			if varyLayout(r, first, last); haveSameBuckets(last, first) {
				fast++
			}

			if prometheusPanics(last, first) {
				require.Panics(t, func() { d.subtract(last, first) })
				continue
			}
			h, _, boundsDiffer, err := last.Copy().Sub(first)
			if err != nil || boundsDiffer {
				require.Nil(t, d.subtract(last, first))
				continue
			}
			h.CounterResetHint = histogram.GaugeType
			want, got = append(want, h.Compact(0)), append(got, d.subtract(last, first))
		}

		require.Greater(t, fast, len(got)/4, "too few operands took the fast path")
		for i := range want {
			require.Equal(t, want[i].Copy(), got[i].Compact(0).Copy()) // Copy turns empty slices into nil.
		}
		d.reset()
	}
}
