package eval

import (
	"math"
	"math/rand/v2"
	"testing"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser/posrange"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/testseed"
)

func TestNativeQuantileEqualsPrometheus(t *testing.T) {
	r, known, fast := rand.New(rand.NewPCG(testseed.New(t), 0)), bucketBounds{}, 0
	count := func() float64 {
		if r.IntN(100) == 0 {
			return []float64{-1, math.NaN(), math.Inf(1)}[r.IntN(3)]
		}
		return []float64{0, 1, r.Float64(), 1e6 * r.Float64()}[r.IntN(4)]
	}
	for range 20_000 {
		h := &histogram.FloatHistogram{
			Schema: r.Int32N(13) - 4, ZeroThreshold: []float64{0, 1e-9, 0.9}[r.IntN(3)],
			ZeroCount: count(), Sum: count(),
		}
		h.Count = h.ZeroCount
		for i := range r.Int32N(4) {
			span := histogram.Span{Offset: r.Int32N(5), Length: r.Uint32N(6)}
			if i == 0 {
				span.Offset = []int32{-8, 0, -70, 60}[r.IntN(4)]
			}
			h.PositiveSpans = append(h.PositiveSpans, span)
			for range span.Length {
				h.PositiveBuckets = append(h.PositiveBuckets, count())
				h.Count += h.PositiveBuckets[len(h.PositiveBuckets)-1]
			}
		}
		h.Count *= []float64{1, 1, 1, 0.9, 1.1}[r.IntN(5)]

		q := []float64{0, 0.5, 1, r.Float64(), r.Float64()}[r.IntN(5)]
		if got, ok := known.quantile(q, h); ok {
			want, annotations := promql.HistogramQuantile(q, h, "", posrange.PositionRange{})
			if fast++; len(annotations) > 0 || math.Float64bits(want) != math.Float64bits(got) {
				require.Failf(t, "wrong quantile", "%v of %#v: want %v, got %v", q, h, want, got)
			}
		}
	}
	require.Greater(t, fast, 5000)
}
