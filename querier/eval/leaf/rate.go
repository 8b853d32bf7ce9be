package leaf

import (
	"math"

	"github.com/prometheus/prometheus/model/histogram"

	"github.com/duramendb/duramen/querier/eval/array"
)

// extrapolation is the kernel of rate, increase and delta. It performs the same floating-point
// operations in the same order as Prometheus, so the results are bit-for-bit identical. It is
// faster because it detects counter resets once per sample instead of once per window, and because
// it avoids most of the divisions that Prometheus performs per window.
type extrapolation struct {
	stride
	counter bool    // false for delta
	divisor float64 // the window's length in seconds for rate, and otherwise 1

	// The factor of the most recent layout. If scrapes are regular and the step is a multiple of
	// the scrape interval, all windows of a series have the same layout.
	layout layout
	factor float64
}

// layout describes the positions of the samples in a window. Durations are in milliseconds.
type layout struct {
	toStart   int64 // from the start of the window to the first sample
	sampled   int64 // from the first sample to the last sample
	intervals int64 // number of samples minus one
}

func (x *extrapolation) fill(w *window, row []float64, to int64) (values int) {
	points, begin, end := w.points, w.begin, w.end
	for i := range row {
		after := to - x.length
		for end < len(points) && points[end].T <= to {
			end++
		}
		for begin < end && points[begin].T <= after {
			begin++
		}
		if len(w.holes.list) > 0 {
			w.holes.move(after, to)
		}
		to += x.step
		if end-begin < 2 {
			row[i] = array.NoValue()
			continue
		}

		first, last := points[begin], points[end-1]
		v := last.F - first.F
		if w.passed < len(w.resets) {
			v = w.addResets(v, begin, end)
		}
		samples := end - begin + w.holes.count
		l := layout{toStart: first.T - after, sampled: last.T - first.T, intervals: int64(samples - 1)}

		// A counter is not extrapolated below zero. Its zero point lies sampled*(first.F/v) before
		// the first sample. That cannot be within the window if first.F ≥ v and sampled ≥ toStart.
		if mayReachZero := first.F < v || l.sampled < l.toStart; mayReachZero && x.counter && v > 0 && first.F >= 0 {
			row[i] = v * x.factorOf(l, first.F/v)
		} else {
			if l != x.layout {
				x.layout, x.factor = l, x.factorOf(l, math.Inf(1))
			}
			row[i] = v * x.factor
		}
		values++
	}
	w.begin, w.end = begin, end
	return values
}

// ofHistograms implements histogramKernel for rate and increase. It uses only the first and the last
// histogram, whereas Prometheus' function visits all histograms of every window twice.
func (x *extrapolation) ofHistograms(w *mixedWindow, to int64, d *differences) *histogram.FloatHistogram {
	n := len(w.histograms)
	if !x.counter || n < 2 || len(w.floats) > 0 || w.lastBreak > w.histograms[0].T {
		return nil
	}
	first, last := w.histograms[0], w.histograms[n-1]
	h := d.subtract(last.H, first.H)
	if h == nil {
		return nil
	}

	toZero := math.Inf(1)
	if h.Count > 0 && first.H.Count >= 0 {
		toZero = first.H.Count / h.Count
	}
	l := layout{toStart: first.T - (to - x.length), sampled: last.T - first.T, intervals: int64(n - 1 + w.omitted())}
	return h.Mul(x.factorOf(l, toZero))
}

// factorOf returns the factor that extrapolates the change between the first and the last sample to
// the whole window. The extrapolation towards the start is limited to toZero times the sampled
// duration.
func (x *extrapolation) factorOf(l layout, toZero float64) float64 {
	toStart, toEnd := seconds(l.toStart), seconds(x.length-l.toStart-l.sampled)
	sampled := seconds(l.sampled)

	// A gap of 1.1 average intervals to the window's edge means that the series starts or ends in
	// the window. The first condition rules out most windows without a division.
	if n := float64(l.intervals); toStart*n > sampled*1.09 || toEnd*n > sampled*1.09 {
		average := sampled / n
		threshold := average * 1.1
		if toStart >= threshold {
			toStart = average / 2
		}
		if toEnd >= threshold {
			toEnd = average / 2
		}
	}
	if limit := sampled * toZero; limit < toStart {
		toStart = limit
	}

	factor := 1.0
	if sampled != 0 {
		factor = (sampled + toStart + toEnd) / sampled
	}
	return factor / x.divisor
}

// seconds returns exactly float64(ms)/1000 for every ms that fits into a time.Duration. It avoids
// the division, which is the bottleneck of rate if scrapes have jitter.
//
// The constant high has 8 significant bits, so the first product is exact. The error of the second
// product is below 2⁻⁶² of the result. A multiple of 1/1000 is at least 2⁻⁶¹ of its value away from
// any midpoint between two floats, so the sum rounds to the same float as the quotient. This also
// holds if the compiler fuses a multiplication with the addition.
func seconds(ms int64) float64 {
	const (
		high = 131.0 / (1 << 17)
		low  = 0.001 - high
	)
	return float64(ms)*high + float64(ms)*low
}

// addResets corrects the counter increase v for resets. It adds the value that precedes each reset
// in w.points[begin:end], in time order.
func (w *window) addResets(v float64, begin, end int) float64 {
	for w.passed < len(w.resets) && int(w.resets[w.passed]) <= begin {
		w.passed++
	}
	for _, at := range w.resets[w.passed:] {
		if int(at) >= end {
			break
		}
		v += w.points[at-1].F
	}
	return v
}
