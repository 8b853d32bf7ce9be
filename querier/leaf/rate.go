package leaf

import "github.com/prometheus/prometheus/promql"

// extrapolation is the optimized implementation of rate, increase and delta. It performs the same
// floating-point operations in the same order as Prometheus, so the results are bit-for-bit
// identical. It is faster because counter resets are detected once per sample instead of once per
// window.
type extrapolation struct {
	counter bool    // false for delta
	rate    bool    // divide by seconds to get a per-second rate
	seconds float64 // length of the range
}

func (*extrapolation) reset() {}

// value implements kernel.
func (x *extrapolation) value(w *window, points []promql.FPoint, start, end int64) (v float64, ok bool) {
	if len(points) < 2 {
		return 0, false
	}
	first, last := points[0], points[len(points)-1]
	v = last.F - first.F
	if x.counter {
		v = w.addResets(v)
	}

	toStart, toEnd := float64(first.T-start)/1000, float64(end-last.T)/1000
	sampled := float64(last.T-first.T) / 1000
	average := sampled / float64(len(points)-1)
	threshold := average * 1.1 // a larger gap to the window's edge means that the series starts or ends in the window
	if toStart >= threshold {
		toStart = average / 2
	}
	if x.counter && v > 0 && first.F >= 0 {
		toStart = lesser(sampled*(first.F/v), toStart) // do not extrapolate the counter below zero
	}
	if toEnd >= threshold {
		toEnd = average / 2
	}

	factor := 1.0
	if sampled != 0 {
		factor = (sampled + toStart + toEnd) / sampled
	}
	if x.rate {
		factor /= x.seconds
	}
	return v * factor, true
}

// lesser returns a if a < b, and b otherwise. Unlike the built-in min, it returns b if a is NaN.
func lesser(a, b float64) float64 {
	if a < b {
		return a
	}
	return b
}

// addResets corrects the counter increase v for resets. It adds the value that precedes each reset
// in the window, in time order.
func (w *window) addResets(v float64) float64 {
	for w.passed < len(w.resets) && int(w.resets[w.passed]) <= w.begin {
		w.passed++
	}
	for _, at := range w.resets[w.passed:] {
		if int(at) >= w.end {
			break
		}
		v += w.points[at-1].F
	}
	return v
}
