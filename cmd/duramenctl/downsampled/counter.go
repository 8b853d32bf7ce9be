package downsampled

import (
	"math"
	"slices"

	"github.com/prometheus/prometheus/model/histogram"
)

const (
	// roundingError bounds the relative error of the counter aggregate, which is a sum of differences.
	roundingError = 1e-12
	// shortestInterval is the finest resolution of Thanos, in milliseconds.
	shortestInterval = 5 * 60 * 1000
)

// interval describes the raw values of a series in 5 minutes or 1 hour.
type interval struct {
	end       int64
	low, high float64
	last      float64 // NaN if the aggregates do not determine the last value
	increase  float64 // since the last value of the previous interval
}

// restoreCounter returns the samples of a series that has the name of a counter.
//
// The counter aggregate holds the first raw sample of the chunk, a total without resets for each
// interval, and the last raw value. The totals cannot be stored as they are. After a reset, they exceed
// the raw values, so PromQL would see another reset where the next chunk or a raw block begins.
//
// The series can also be a gauge, whose totals count every decrease as a reset. restoreCounter
// therefore returns only values that the series had in the same interval. These values preserve the
// increase across an isolated reset. They cannot represent several resets in one interval.
func restoreCounter(counter, minima, maxima []sample) []sample {
	n := len(maxima)
	if len(counter) != n+2 || len(minima) != n || math.IsNaN(counter[n].v) || math.IsInf(counter[n].v, 0) {
		return maxima // The counter had an infinite value, or an early Thanos release wrote the chunk.
	}
	intervals := make([]interval, n)
	for i := range intervals {
		intervals[i] = interval{
			end: counter[i+1].t, low: minima[i].v, high: maxima[i].v,
			last: math.NaN(), increase: counter[i+1].v - counter[i].v,
		}
	}
	intervals[n-1].last = counter[n+1].v
	tolerance := roundingError * math.Abs(counter[n].v)
	deriveLastValues(intervals, tolerance)

	samples := []sample{counter[0]}
	for _, in := range intervals {
		previous := samples[len(samples)-1]
		if in.end == previous.t {
			continue // The interval contains only the first raw sample.
		}
		values := in.values(previous.v, tolerance)
		final := len(values) - 1
		// The limit keeps the samples in their interval if the series has a gap before it.
		step := min(in.end-previous.t, shortestInterval) / int64(len(values))
		for i := 0; i < final && step > 0; i++ {
			t := in.end - int64(final-i)*step
			samples = append(samples, sample{t: t, v: values[i], earlier: t - previous.t - 1, later: in.end - t})
		}
		samples = append(samples, sample{t: in.end, v: values[final]})
	}
	return samples
}

// deriveLastValues sets the last value of each interval that provably has no reset, and of the interval
// before it. After a reset, the increase is at least the last value, unless values are negative.
func deriveLastValues(intervals []interval, tolerance float64) {
	for i := len(intervals) - 1; i > 0; i-- {
		in, previous := &intervals[i], &intervals[i-1]
		noReset := in.increase+tolerance < in.low || in.increase+tolerance < in.last
		if in.low < 0 || !noReset {
			continue
		}
		in.last = in.high

		// A rounding error must not cause a decrease, which PromQL would count as a reset.
		previous.last = max(previous.low, min(in.high-in.increase, in.low))
		if previous.last >= previous.high-tolerance {
			previous.last = previous.high
		}
	}
}

// values returns one to three values that represent the interval after the value previous.
func (in interval) values(previous, tolerance float64) []float64 {
	deviation := func(values ...float64) float64 {
		rest, before := in.increase, previous
		for _, v := range values {
			if rest -= v; v >= before {
				rest += before
			}
			before = v
		}
		return math.Abs(rest)
	}
	decreases := in.low < previous || in.last < in.high
	if !decreases && deviation(in.high) <= tolerance {
		return []float64{in.high}
	}

	// Thanos does not record the order of the extremes. Use the order that best matches the increase.
	rising, falling := []float64{in.low, in.high}, []float64{in.high, in.low}
	if !math.IsNaN(in.last) {
		rising, falling = append(rising, in.last), append(falling, in.last)
	}
	if deviation(falling...) < deviation(rising...) {
		return slices.Compact(falling)
	}
	return slices.Compact(rising)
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
