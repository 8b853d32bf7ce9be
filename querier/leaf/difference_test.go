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

func TestHistogramDifferencesMatchPrometheus(t *testing.T) {
	var d differences
	for seed := range testseed.Each(t, 4) {
		counts := rand.New(rand.NewPCG(seed, 0))
		var want, got []*histogram.FloatHistogram
		for i := range uint64(2000) {
			first := randomHistogram(rand.New(rand.NewPCG(seed, i)), counts)
			last := randomHistogram(rand.New(rand.NewPCG(seed, i)), counts)
			h, _, _, err := last.Copy().Sub(first)
			require.NoError(t, err)
			h.CounterResetHint = histogram.GaugeType
			want, got = append(want, h.Compact(0)), append(got, d.subtract(last, first))
		}

		require.Greater(t, cap(d.histograms), len(got)/4, "too few operands took the fast path")
		for i := range want {
			require.Equal(t, want[i].Copy(), got[i].Copy()) // Copy turns empty slices into nil.
		}
		d.reset()
	}
}
