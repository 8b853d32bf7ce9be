package resultcache

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/testseed"
)

// Reusing the JSON of an earlier result must give the same output as encoding from scratch, even if
// series and points were added, removed or changed.
func TestEncodePointsWithReuseMatchesFreshEncoding(t *testing.T) {
	for seed := range testseed.Each(t, 300) {
		rnd := rand.New(rand.NewPCG(seed, 0))
		value := rnd.NormFloat64
		if rnd.IntN(2) == 0 { // The operator == does not compare these values as their text does.
			value = func() float64 { return []float64{0, math.Copysign(0, -1), math.NaN()}[rnd.IntN(3)] }
		}
		start := []int64{0, -50_000, 9_950_000, 1_700_000_000_000}[rnd.IntN(4)]
		grid := make(promql.Matrix, 6)
		for i := range grid {
			grid[i].Metric = labels.FromStrings("i", fmt.Sprint(i))
			for at := range int64(200) {
				if rnd.IntN(10) > 0 {
					grid[i].Floats = append(grid[i].Floats, promql.FPoint{T: start + at*500, F: value()})
				}
			}
		}
		// subset returns a range of points of all series but one, and changes some values at
		// random.
		subset := func(from, to int) (m promql.Matrix) {
			without := rnd.IntN(len(grid))
			for i, s := range grid {
				if i == without {
					continue
				}
				s.Floats = slices.Clone(s.Floats[from:to])
				if rnd.IntN(2) == 0 {
					s.Floats[rnd.IntN(len(s.Floats))].F = value()
				}
				m = append(m, s)
			}
			return m
		}
		old := &Result{Matrix: subset(rnd.IntN(50), 60+rnd.IntN(50))}
		old.Texts = EncodePoints(old.Matrix, &Result{})
		matrix := subset(rnd.IntN(120), 140+rnd.IntN(20))
		require.Equal(t, EncodePoints(matrix, &Result{}), EncodePoints(matrix, old), "TEST_SEED=%d", seed)
	}
}
