package array

import (
	"math"
	"math/rand/v2"
	"testing"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/testseed"
)

func TestSumEqualsKahanAdd(t *testing.T) {
	r := rand.New(rand.NewPCG(testseed.New(t), 0))
	number := func() float64 { return []float64{0, 1, r.Float64() * 1e18, r.Float64(), math.MaxFloat64}[r.IntN(5)] }
	side := func() (spans []histogram.Span, counts []float64) {
		for i := range r.Int32N(3) {
			offset := r.Int32N(4) - 3*(1-i) + 50*(r.Int32N(40)/39)
			spans = append(spans, histogram.Span{Offset: offset, Length: r.Uint32N(5)})
			for range spans[i].Length {
				counts = append(counts, number())
			}
		}
		return spans, counts
	}

	var memory sumMemory
	inPlace := 0
	for range 300 {
		threshold := []float64{0, 1e-9, 0.5}[r.IntN(3)]
		random := func() *histogram.FloatHistogram {
			h := &histogram.FloatHistogram{
				Schema: 1 - r.Int32N(50)/49, ZeroThreshold: threshold,
				Count: number(), Sum: number(), ZeroCount: number(),
				CounterResetHint: histogram.CounterResetHint(r.IntN(50) / 47),
			}
			h.PositiveSpans, h.PositiveBuckets = side()
			h.NegativeSpans, h.NegativeBuckets = side()
			return h.Compact(4)
		}
		first := random()
		want, got := histogramSum{sum: first}, histogramSum{sum: memory.copy(first)}
		add := func(s *histogramSum, h *histogram.FloatHistogram) {
			var err error
			s.compensation, _, _, err = s.sum.KahanAdd(h, s.compensation)
			require.NoError(t, err)
		}
		for range 20 {
			h := random()
			if add(&want, h); memory.add(&got, h) {
				inPlace++
			} else {
				add(&got, h)
			}
			compact := func(h *histogram.FloatHistogram) *histogram.FloatHistogram { return h.Copy().Compact(0) }
			require.True(t, compact(want.sum).Equals(compact(got.sum)))
			require.True(t, compact(want.compensation).Equals(compact(got.compensation)))
			require.Equal(t, want.sum.CounterResetHint, got.sum.CounterResetHint)
		}
	}
	require.Greater(t, inPlace, 1000)
}
