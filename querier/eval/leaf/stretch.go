package leaf

import (
	"time"

	"github.com/prometheus/prometheus/model/histogram"

	"github.com/duramendb/duramen/querier/eval/array"
)

// stretchKernel evaluates a selector or a range function for a stretch of steps. A stretch is a
// sequence of steps whose samples are all decoded. The kernel can therefore keep the window's
// bounds in local variables, and needs no function call per step.
type stretchKernel interface {
	// fill stores one result per step in row, and returns the number of steps that have a value.
	// The first window ends at the time to, and w must already be positioned there. fill advances
	// w to the last step. It may discard samples that the kernel does not need for later steps.
	fill(w *window, row []float64, to int64) (values int)
}

// stride describes the windows of a leaf, in milliseconds.
type stride struct {
	length int64 // of one window
	step   int64 // distance between the ends of consecutive windows
}

// newStretchKernel returns the stretch kernel for l, or nil if l calls a function that has none.
func newStretchKernel(l *Leaf) stretchKernel {
	s := stride{length: l.window, step: l.grid.Step}
	if l.call == nil {
		return &lastSample{s}
	}

	switch l.call.Func.Name {
	case "last_over_time":
		return &lastSample{s}
	case "irate":
		return &lastPair{stride: s, rate: true}
	case "idelta":
		return &lastPair{stride: s}
	case "rate":
		length := time.Duration(l.window) * time.Millisecond
		return &extrapolation{stride: s, counter: true, divisor: length.Seconds()}
	case "increase":
		return &extrapolation{stride: s, counter: true, divisor: 1}
	case "delta":
		return &extrapolation{stride: s, divisor: 1}
	}
	return nil
}

// fillStretches evaluates one series with the stretch kernel. It stores one result per query step
// in row, and returns the number of steps that have a value.
func (e *evaluator) fillStretches(row []float64) (values int, err error) {
	l, w := e.leaf, &e.window
	for to := e.start - l.offset; len(row) > 0; {
		if _, err := w.move(to-l.window, to); err != nil {
			return 0, err
		}

		// The stretch ends before the first step that needs the next chunk.
		steps := len(row)
		if len(w.runs) > 0 {
			steps = int(min(int64(steps), (w.runs[0].MinTime-to-1)/l.grid.Step+1))
		}
		// Each step of a counter visits the resets in its window. The kernel does not check for
		// cancellation, so many steps or resets need several stretches.
		steps = min(steps, max(1, samplesPerTurn/(1+len(w.resets))))
		if err := e.countSamples(len(w.points) + steps*(1+len(w.resets))); err != nil {
			return 0, err
		}

		values += e.stretch.fill(w, row[:steps], to)
		row = row[steps:]
		to += int64(steps) * l.grid.Step
	}
	return values, nil
}

// lastSample is the kernel of plain selectors and of last_over_time. A step has no value if its
// window is empty or if the latest sample is a staleness marker.
type lastSample struct{ stride }

func (x *lastSample) fill(w *window, row []float64, to int64) (values int) {
	points, end := w.points, w.end
	for i := range row {
		for end < len(points) && points[end].T <= to {
			end++
		}
		v := array.NoValue()
		if end > 0 && points[end-1].T > to-x.length {
			v = points[end-1].F
		}
		if row[i] = v; array.IsValue(v) {
			values++
		}
		to += x.step
	}
	w.begin, w.end = max(w.begin, end-1), end
	return values
}

// lastPair is the kernel of irate and idelta, which use the last two samples of a window.
type lastPair struct {
	stride
	rate bool // true for irate
}

func (x *lastPair) fill(w *window, row []float64, to int64) (values int) {
	points, end := w.points, w.end
	for i := range row {
		for end < len(points) && points[end].T <= to {
			end++
		}
		v := array.NoValue()
		if end > 1 && points[end-2].T > to-x.length && points[end-2].T != points[end-1].T {
			previous, last := points[end-2], points[end-1]
			v = last.F - previous.F
			if x.rate {
				if last.F < previous.F { // counter reset
					v = last.F
				}
				v /= seconds(last.T - previous.T)
			}
			values++
		}
		row[i] = v
		to += x.step
	}
	w.begin, w.end = max(w.begin, end-2), end
	return values
}

// ofHistograms implements histogramKernel for irate.
func (x *lastPair) ofHistograms(w *mixedWindow, _ int64, d *differences) *histogram.FloatHistogram {
	n := len(w.histograms)
	if !x.rate || n < 2 || len(w.floats) > 0 {
		return nil
	}
	previous, last := w.histograms[n-2], w.histograms[n-1]
	if previous.T == last.T || !continuesCounter(last.H, previous.H) {
		return nil
	}
	h := d.subtract(last.H, previous.H)
	if h == nil {
		return nil
	}
	return h.Div(seconds(last.T - previous.T))
}
