package leaf

import (
	"math"
	"slices"

	"github.com/prometheus/prometheus/promql"
)

// kernel is an optimized implementation of a PromQL range function over a sliding window. Most
// kernels update their state from the samples that entered and left the window. A kernel is not
// safe for concurrent use.
type kernel interface {
	// reset prepares the kernel for a new series.
	reset()
	// value returns the function's result for the current window, which contains points. ok is
	// false if there is no result. It must be called for every window of a series in order,
	// including empty windows. It sets w.useReference if Prometheus' own function must compute this
	// window.
	value(w *window, points []promql.FPoint) (v float64, ok bool)
}

// newKernel returns an optimized implementation of the PromQL range function that l calls, such as
// max_over_time. It returns nil if the function has no optimized implementation.
func newKernel(l *Leaf) kernel {
	switch l.call.Func.Name {
	case "max_over_time":
		return &extreme{sign: 1}
	case "min_over_time":
		return &extreme{sign: -1}
	case "sum_over_time":
		return &total{}
	case "avg_over_time":
		return &total{mean: true}
	case "count_over_time":
		return count{}
	case "quantile_over_time":
		if q := l.constants[0][0].F; q >= 0 && q <= 1 { // otherwise Prometheus' function must add its warning
			return &quantile{q: q}
		}
	}
	return nil
}

// extreme is the optimized implementation of max_over_time (sign 1) and min_over_time (sign -1).
type extreme struct {
	sign float64
	// candidates is a monotonic queue of the samples that no later sample exceeds, in time order.
	// The first candidate that is still in the window is the result.
	candidates []promql.FPoint
	passed     int // number of candidates that have left the window
}

func (x *extreme) reset() { x.candidates, x.passed = x.candidates[:0], 0 }

func (x *extreme) value(w *window, points []promql.FPoint) (float64, bool) {
	for _, p := range w.entered() {
		if math.IsNaN(p.F) {
			continue
		}
		n := len(x.candidates)
		for n > x.passed && p.F*x.sign > x.candidates[n-1].F*x.sign {
			n--
		}
		if n == x.passed {
			n, x.passed = 0, 0
		}
		x.candidates = append(x.candidates[:n], p)
	}

	if len(points) == 0 {
		return 0, false
	}
	for x.passed < len(x.candidates) && x.candidates[x.passed].T < points[0].T {
		x.passed++
	}
	if x.passed == len(x.candidates) {
		return math.NaN(), true
	}
	return x.candidates[x.passed].F, true
}

// quantile is the optimized implementation of quantile_over_time for 0 ≤ q ≤ 1.
type quantile struct {
	q      float64
	zeros  bool      // a negative zero was seen; the sort order of -0 and +0 is unspecified
	sorted []float64 // the window's values in ascending order, with NaN first
}

// maxIncrementalUpdates is the largest number of samples that quantile_over_time inserts into or
// deletes from its sorted window in one step. If more samples change, it sorts the whole window
// again. That is faster, because each insertion or deletion moves half of the window on average.
const maxIncrementalUpdates = 128

func (x *quantile) reset() { x.sorted, x.zeros = x.sorted[:0], false }

func (x *quantile) value(w *window, points []promql.FPoint) (float64, bool) {
	left, entered := w.left(), w.entered()
	for _, p := range entered {
		x.zeros = x.zeros || p.F == 0 && math.Signbit(p.F)
	}

	if len(left)+len(entered) > min(len(points)/4, maxIncrementalUpdates) {
		x.sorted = x.sorted[:0]
		for _, p := range points {
			x.sorted = append(x.sorted, p.F)
		}
		slices.Sort(x.sorted)
	} else {
		for _, p := range left {
			i, _ := slices.BinarySearch(x.sorted, p.F)
			x.sorted = slices.Delete(x.sorted, i, i+1)
		}
		for _, p := range entered {
			i, _ := slices.BinarySearch(x.sorted, p.F)
			x.sorted = slices.Insert(x.sorted, i, p.F)
		}
	}

	if len(points) == 0 {
		return 0, false
	}
	last := float64(len(points) - 1)
	rank := x.q * last
	lower := math.Floor(rank)
	weight := rank - lower
	v := x.sorted[int(lower)]*(1-weight) + x.sorted[int(min(last, lower+1))]*weight
	w.useReference = x.zeros && v == 0
	return v, true
}
