package loadgen

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestQuantiles compares the estimated quantiles with the exact quantiles of a sorted slice.
func TestQuantiles(t *testing.T) {
	rnd := rand.New(rand.NewPCG(1, 2))
	var l Latency
	require.Zero(t, l.Quantile(0.5))
	var all []time.Duration
	for range 10_000 {
		d := time.Duration(rnd.ExpFloat64() * float64(3*time.Millisecond))
		all = append(all, d)
		l.add(d)
	}
	slices.Sort(all)
	for _, q := range []float64{0, 0.5, 0.9, 0.99, 0.999} {
		exact := all[int(q*float64(len(all)))]
		got := l.Quantile(q)
		require.GreaterOrEqual(t, got, exact)
		require.LessOrEqual(t, float64(got), 1.016*float64(exact)+1, "quantile %v", q)
	}
	require.Equal(t, all[len(all)-1], l.Quantile(1))
}

func TestLatencyAcceptsAnyDuration(t *testing.T) {
	for _, d := range []time.Duration{-5, 0, 1, 2, 3, time.Hour, 1 << 60} {
		var l Latency
		l.add(d)
		require.Equal(t, max(0, d), l.Quantile(0.5))
	}
}
