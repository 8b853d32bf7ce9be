package leaf

import (
	"math"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/tsdb/chunkenc"

	"github.com/duramendb/duramen/chunkstore/codec/packchunk"
	"github.com/duramendb/duramen/chunkstore/codec/samplemerge"
	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/querier/eval/array"
)

// mixedWindow is a sliding time window over the samples of one series, which may mix native
// histograms and floats. It must advance the series iterator exactly as Prometheus' engine does.
// Otherwise the histograms would get different counter reset hints.
type mixedWindow struct {
	runs       chunkenc.Iterator // reused for each series
	samples    chunkenc.Iterator
	typ        chunkenc.ValueType // type of the iterator's current sample, the first one after the window
	floats     []promql.FPoint
	histograms []promql.HPoint
	unused     []*histogram.FloatHistogram
	keepStale  bool // keep staleness markers as samples
	noBuckets  bool // decode only the count and sum of histograms

	// If counter is set, lastBreak is the time of the latest histogram that does not continue the
	// counter of the preceding histogram.
	counter   bool
	lastBreak int64

	windows  *rollup.Windows
	holes    holes             // of rollup chunks
	folded   holes             // see fold
	expanded []samplemerge.Run // buffer of expandRollups
	filled   promql.Series     // buffers of fillHoles

	largest int       // bytes of the largest histogram so far, to which each reused histogram may have grown
	size    highWater // of floats, histograms and unused
}

// histogramKernel is a stretch kernel that also evaluates the usual windows of native histograms.
type histogramKernel interface {
	// ofHistograms returns the result for w, which ends at the time to. The result belongs to d. It is
	// nil if Prometheus' function must handle the window, for example because of a counter reset.
	ofHistograms(w *mixedWindow, to int64, d *differences) *histogram.FloatHistogram
}

// hasHistograms reports whether r holds a native histogram chunk.
func hasHistograms(r *samplemerge.Run) bool {
	if isRollup(r) {
		return rollup.HasHistograms(r.Chunk.Bytes())
	}
	return r.Chunk != nil && !packchunk.HoldsFloats(r.Chunk.Encoding())
}

// reset empties the sliding window of samples and points it at a new series. Samples before the
// "from" timestamp are skipped.
func (w *mixedWindow) reset(runs []samplemerge.Run, from int64) {
	w.drop(math.MaxInt64)
	w.lastBreak = math.MinInt64
	w.folded.reset()
	w.runs = samplemerge.SamplesOfRuns(runs, from, math.MaxInt64, w.runs)
	if w.samples = w.runs; w.noBuckets {
		w.samples = promql.NewHistogramStatsIterator(w.runs)
	}
	w.typ = w.samples.Next()
}

// drop removes all float and histogram samples at or before the given timestamp from the sliding
// window of a range function.
func (w *mixedWindow) drop(after int64) {
	n := 0
	for n < len(w.floats) && w.floats[n].T <= after {
		n++
	}
	w.floats = w.floats[:copy(w.floats, w.floats[n:])]
	for n = 0; n < len(w.histograms) && w.histograms[n].T <= after; n++ {
		w.unused = append(w.unused, w.histograms[n].H)
	}
	if rest := w.histograms[n:]; len(rest) > foldAbove {
		w.histograms = rest // Copying would move a long window at every step.
	} else {
		w.histograms = w.histograms[:copy(w.histograms, rest)]
	}
}

// move advances the window to the time range (after, to]. Neither bound may decrease between calls.
// The histograms in the window are valid until the next call.
func (w *mixedWindow) move(after, to int64) error {
	if w.typ != chunkenc.ValNone && w.samples.AtT() < after {
		w.typ = w.samples.Seek(after)
	}
	for visits := 0; w.typ != chunkenc.ValNone && w.samples.AtT() <= to; w.typ = w.samples.Next() {
		if w.typ != chunkenc.ValFloat {
			if err := w.addHistogram(); err != nil {
				return err
			}
		} else if t, f := w.samples.At(); w.keepStale || !array.IsNoValue(f) {
			w.floats = append(w.floats, promql.FPoint{T: t, F: f})
		}
		if err := w.size.reach(pointBytes*len(w.floats) + w.largest*(len(w.histograms)+len(w.unused))); err != nil {
			return err
		}
		// The limit on visits bounds the time between two checks for cancellation.
		if visits++; max(visits, len(w.floats)+len(w.histograms)*histogramBytes/pointBytes) > maxWindowPoints {
			return array.FallbackError{Reason: "long window"}
		}
	}
	if err := w.samples.Err(); err != nil {
		return array.FallbackError{Reason: "corrupt chunk", Cause: err}
	}
	w.drop(after)
	w.holes.move(after, to)
	w.folded.move(after, to)
	return nil
}

// addHistogram appends the iterator's current histogram to the window.
func (w *mixedWindow) addHistogram() error {
	if len(w.unused) == 0 {
		w.unused = append(w.unused, &histogram.FloatHistogram{})
	}
	last := len(w.unused) - 1
	h := w.unused[last]
	t, read := w.samples.AtFloatHistogram(h)
	if math.IsNaN(read.ZeroThreshold) { // See samplemerge.RejectNaNThresholds.
		return array.FallbackError{Reason: "invalid histogram"}
	}
	if read != h { // read is owned by the chunk
		read.CopyTo(h)
	}
	w.largest = max(w.largest, h.Size())
	if !w.keepStale && array.IsNoValue(h.Sum) {
		return nil
	}
	w.unused = w.unused[:last]
	if n := len(w.histograms); w.counter && n > 0 && !continuesCounter(h, w.histograms[n-1].H) {
		w.lastBreak = t
	}
	w.histograms = append(w.histograms, promql.HPoint{T: t, H: h})
	if w.counter && len(w.histograms) > foldAbove {
		w.fold()
	}
	return nil
}

// foldAbove is the number of histograms above which a window saves memory by folding.
const foldAbove = 32

// fold replaces the second newest histogram with a hole if rate would only count it. That is the case if
// it is neither next to a break nor the first sample of a window.
func (w *mixedWindow) fold() {
	n := len(w.histograms)
	before, middle, newest := w.histograms[n-3], w.histograms[n-2], w.histograms[n-1]
	if w.lastBreak >= middle.T || w.windows.StartsIn(before.T, middle.T) {
		return
	}
	newest.H.CounterResetHint = histogram.NotCounterReset // Its predecessor can no longer be compared.
	w.histograms, w.unused = append(w.histograms[:n-2], newest), append(w.unused, middle.H)

	if f := &w.folded; f.end < len(f.list) && f.list[len(f.list)-1].Time == before.T {
		f.list[len(f.list)-1].Count++
	} else {
		f.list = append(f.list, rollup.Hole{Time: before.T, Count: 1})
	}
}

// omitted returns the number of values in the window that are in neither w.floats nor w.histograms.
func (w *mixedWindow) omitted() int { return w.holes.count + w.folded.count }

// continuesCounter reports whether h and previous are counters of the same schema without a reset
// between them.
func continuesCounter(h, previous *histogram.FloatHistogram) bool {
	gauge := h.CounterResetHint == histogram.GaugeType || previous.CounterResetHint == histogram.GaugeType
	return !gauge && h.Schema == previous.Schema && !h.DetectReset(previous)
}

// newest returns the latest sample in the time window, in f if it is a float and in h if it is a
// histogram. If the sample is a histogram or the window is empty, f.F is the staleness marker.
func (w *mixedWindow) newest() (f promql.FPoint, h promql.HPoint) {
	f.F = array.NoValue()
	if n := len(w.floats); n > 0 {
		f = w.floats[n-1]
	}
	if n := len(w.histograms); n > 0 && (len(w.floats) == 0 || w.histograms[n-1].T > f.T) {
		return promql.FPoint{F: array.NoValue()}, w.histograms[n-1]
	}
	return f, h
}

// applyMixed evaluates a selector or range function at every query step, for a series that may
// contain native histograms. It stores the float result of step i in row[i], and returns:
//   - values: the number of steps that have a float or histogram result.
//   - histograms: the histogram results by step, or nil if there are none.
func (e *evaluator) applyMixed(
	row []float64, runs []samplemerge.Run, lset labels.Labels, b *batch,
) (values int, histograms []*histogram.FloatHistogram, err error) {
	l, w := e.leaf, &e.mixed
	w.keepStale, w.noBuckets = e.window.keepStale, l.noBuckets
	w.counter, w.windows = e.window.counter, e.window.windows
	if runs, err = w.expandRollups(runs, e.window.from); err != nil {
		return 0, nil, err
	}
	// Prometheus' engine selects no sample before the first window. With noBuckets, such a sample would
	// change the counter reset hint of its successor.
	w.reset(runs, max(e.window.from, e.window.mint))
	e.in[0].Metric = lset

	at := e.start
	var kept promql.HPoint // copy of the latest histogram, shared between the steps of a plain selector
	for i := range row {
		to := at - l.offset
		if err := w.move(to-l.window, to); err != nil {
			return 0, nil, err
		}

		var h *histogram.FloatHistogram
		row[i] = array.NoValue()
		switch {
		case l.call == nil:
			f, last := w.newest()
			row[i] = f.F
			if last.H != nil && !array.IsNoValue(last.H.Sum) {
				if last.T != kept.T || kept.H == nil {
					kept = promql.HPoint{T: last.T, H: last.H.Copy()}
				}
				h = kept.H
			}
		case len(w.floats)+len(w.histograms) > 0:
			if row[i], h, err = e.callMixed(at, b); err != nil {
				return 0, nil, err
			}
		}

		if h != nil {
			if histograms == nil {
				histograms = make([]*histogram.FloatHistogram, len(row))
			}
			if err := e.keepHistogram(histograms, i, h, b); err != nil {
				return 0, nil, err
			}
		}
		if h != nil || array.IsValue(row[i]) {
			values++
		}
		at += l.grid.Step
	}
	e.in[0].Histograms = nil
	return values, histograms, nil
}

// keepHistogram stores h as the result of step i, and counts its memory unless the previous step shares it.
func (e *evaluator) keepHistogram(row []*histogram.FloatHistogram, i int, h *histogram.FloatHistogram, b *batch) error {
	if row[i] = h; i > 0 && row[i-1] == h {
		return nil
	}
	b.histogramBytes += h.Size()
	return e.memory.add(h.Size())
}

// callMixed applies the range function to the current window, which must not be empty. at is the
// timestamp of the step. The float is array.NoValue unless the result is a float.
func (e *evaluator) callMixed(at int64, b *batch) (float64, *histogram.FloatHistogram, error) {
	l, w := e.leaf, &e.mixed
	if err := e.countSamples(len(w.floats) + w.omitted() + histogramCost*len(w.histograms)); err != nil {
		return 0, nil, err
	}
	if h := e.applyHistogramKernel(at-l.offset, &b.differences); h != nil {
		return array.NoValue(), h, nil
	}

	e.in[0].Floats, e.in[0].Histograms, e.helper.Ts = w.floats, w.histograms, at
	if w.omitted() > 0 && l.countsSamples() {
		if err := w.fillHoles(&e.in[0]); err != nil {
			return 0, nil, err
		}
	}
	out, annos := l.function(l.constants, e.in, l.call.Args, &e.helper)
	b.annotations.Merge(annos)
	switch e.helper.Out = out[:0]; {
	case len(out) == 0:
		return array.NoValue(), nil, nil
	case out[0].H != nil:
		return array.NoValue(), out[0].H, nil
	}
	return out[0].F, nil, nil
}

// applyHistogramKernel returns the result of the current window, which ends at the time to. It
// returns nil if Prometheus' function must compute the result.
func (e *evaluator) applyHistogramKernel(to int64, d *differences) *histogram.FloatHistogram {
	kernel, ok := e.stretch.(histogramKernel)
	if !ok {
		return nil
	}
	h := kernel.ofHistograms(&e.mixed, to, d)
	if h != nil && e.keepsRows {
		h = h.Compact(0).Copy()
		d.reset()
	}
	return h
}
