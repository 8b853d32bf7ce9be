package downsampled

import (
	"math"
	"slices"

	"github.com/prometheus/prometheus/model/histogram"
)

// roundingError bounds the relative error of the counter aggregate, which is a sum of differences.
const roundingError = 1e-12

// restoreCounter returns samples that have the same increase in each interval as the raw counter.
//
// The counter aggregate holds the first raw sample of the chunk, a total without resets for each
// interval, and the last raw value. The totals cannot be stored as they are. After a reset, they exceed
// the raw values, so PromQL would see another reset where the next chunk or a raw block begins.
// restoreCounter therefore restores the raw values and the resets. It works backwards from the last
// raw value. The maximum of an interval without a reset is its last raw value.
func restoreCounter(counter, maxima []sample) []sample {
	n := len(maxima)
	if len(counter) != n+2 || math.IsNaN(counter[n].v) || math.IsInf(counter[n].v, 0) {
		return maxima // The counter had an infinite value, or an early Thanos release wrote the chunk.
	}
	// Index 0 is the first raw sample, and the intervals have the indexes 1 to n.
	maxima = slices.Insert(maxima, 0, counter[0])
	increase := func(i int) float64 { return counter[i].v - counter[i-1].v }
	equal := func(a, b float64) bool { return math.Abs(a-b) <= roundingError*math.Abs(counter[n].v) }

	current := sample{t: counter[n].t, v: counter[n+1].v}
	reversed := []sample{current}
	for i := n; i > 0 && counter[i-1].t < current.t; i-- {
		previous := sample{t: counter[i-1].t, v: maxima[i-1].v}
		withoutReset := current.v - increase(i)
		switch {
		case equal(previous.v, withoutReset):
			previous.v = min(previous.v, current.v)
		case withoutReset > 0 && !equal(withoutReset, 0):
			// After a reset, the increase would be at least the current value.
			previous.v = withoutReset
		default:
			if i > 1 && !equal(previous.v-maxima[i-2].v, increase(i-1)) {
				// The previous interval may have a reset too. Then only an upper bound is known.
				previous.v = min(previous.v, increase(i-1))
			}
			reversed = append(reversed, resetSamples(previous, current, increase(i))...)
		}
		reversed = append(reversed, previous)
		current = previous
	}
	slices.Reverse(reversed)
	return reversed
}

// resetSamples returns the samples, latest first, that must lie between two samples so that PromQL
// sees a counter reset and the given increase.
func resetSamples(previous, current sample, increase float64) (reversed []sample) {
	third := (current.t - previous.t) / 3
	if third == 0 {
		return nil
	}
	peak := previous.v + max(0, increase-current.v)
	if peak <= current.v {
		reversed = append(reversed, sample{t: current.t - third})
	}
	if peak > previous.v {
		reversed = append(reversed, sample{t: previous.t + third, v: peak})
	}
	return reversed
}

// spansHistogramReset reports whether all[i] is an average of counter histograms from before and after
// a reset. PromQL would count such an average as an increase, so it must be omitted. The first and the
// last sample are compared with their only neighbor.
//
// Histograms use averages because their counter aggregate lacks the last raw value.
func spansHistogramReset(all []sample, i int) bool {
	decreases := func(j int) bool {
		if j == 0 || j == len(all) {
			return len(all) > 1
		}
		before, h := all[j-1].h, all[j].h
		return before != nil && h != nil && h.CounterResetHint != histogram.GaugeType && h.DetectReset(before)
	}
	return decreases(i) && decreases(i+1)
}
