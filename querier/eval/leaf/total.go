package leaf

import (
	"math"

	"github.com/prometheus/prometheus/promql"

	"github.com/duramendb/duramen/querier/eval/array"
)

// count is the implementation of count_over_time.
type count struct{}

func (count) reset() {}

func (count) value(w *window, points []promql.FPoint) (float64, bool) {
	return float64(len(points) + w.holes.count), len(points) > 0
}

// total is the optimized implementation of sum_over_time and, if mean is true, of avg_over_time.
//
// If no partial sum of integers can reach 2^53, their floating-point sum is exact in every order. A
// running sum then gives the same bits as Prometheus, and the cost is independent of the window's length.
type total struct {
	mean      bool
	fractions bool    // true if the series has had a value that is not an integer
	largest   float64 // magnitude of the series' values; a rollup keeps the extremes of its holes
	running   int64   // sum of the window's points, modulo 2^64
}

func (x *total) reset() { *x = total{mean: x.mean} }

func (x *total) value(w *window, points []promql.FPoint) (float64, bool) {
	if !x.fractions {
		x.update(w)
	}
	n := float64(len(points) + w.holes.count)
	if n == 0 {
		return 0, false
	}

	sum, compensation := float64(x.running+w.holes.sum), 0.0
	if x.fractions || x.largest*n >= 1<<53 {
		if sum = 0; x.mean {
			sum, points = points[0].F, points[1:]
		}
		for i := range points {
			sum, compensation = array.KahanAdd(points[i].F, sum, compensation)
		}
		w.useReference = w.holes.count > 0 || !array.IsFinite(sum+compensation)
	}
	if x.mean {
		return sum/n + compensation/n, true
	}
	return sum + compensation, true
}

// update applies the last move of the window to the running sum.
func (x *total) update(w *window) {
	for _, p := range w.left() {
		x.running -= int64(p.F)
	}
	for _, p := range w.entered() {
		i := int64(p.F)
		if math.Float64bits(float64(i)) != math.Float64bits(p.F) {
			x.fractions = true
			return
		}
		if x.running += i; math.Abs(p.F) > x.largest {
			x.largest = math.Abs(p.F)
		}
	}
}
