package leaf

import (
	"math"
	"slices"

	"github.com/prometheus/prometheus/promql"

	"github.com/duramendb/duramen/chunkstore/codec/samplemerge"
	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/querier/eval/array"
)

// maxWindowPoints is the maximum number of samples that are buffered for one range selector window,
// such as [5m]. A query that needs more samples falls back to Prometheus' engine.
const maxWindowPoints = 1 << 20

// pointBytes is the size of a promql.FPoint.
const pointBytes = 16

// window is a time range that slides forward over the float samples of a series. It decodes chunks
// on demand, and holds little more than the samples of the current range plus one chunk.
type window struct {
	decoder

	from       int64             // samples before this time are ignored
	runs       []samplemerge.Run // not decoded yet
	keepStale  bool              // keep staleness markers as samples
	points     []promql.FPoint
	begin, end int     // points[begin:end] are the samples in the window
	resets     []int32 // indexes of the points at which the counter decreased; only tracked if counter is set
	passed     int     // number of resets that have left the window
	counter    bool

	windows *rollup.Windows
	holes   holes

	size         highWater // of points and decoderBytes
	decoderBytes int       // by which the decoder has grown
	visited      int       // samples decoded or processed in the current turn

	prevBegin, prevEnd int  // begin and end of the previous window
	useReference       bool // set by a kernel if Prometheus' own function must compute this window
}

// reset prepares the sliding window of samples for a new series. Each element of runs holds the
// samples of one time range of that series, in time order.
func (w *window) reset(runs []samplemerge.Run) {
	w.runs, w.points, w.begin, w.end = runs, w.points[:0], 0, 0
	w.resets, w.passed = w.resets[:0], 0
	w.holes.reset()
}

// move advances the window to the time range (after, to] and returns its samples, which are valid
// until the next call. Neither bound may decrease between calls.
func (w *window) move(after, to int64) ([]promql.FPoint, error) {
	for len(w.runs) > 0 && w.runs[0].MinTime <= to {
		next := &w.runs[0]
		w.runs = w.runs[1:]
		if next.MaxTime > after { // otherwise the run lies before this window and all later ones
			if err := w.read(next); err != nil {
				return nil, err
			}
		}
	}

	points, begin, end := w.points, w.begin, w.end
	w.prevBegin, w.prevEnd = begin, end
	for end < len(points) && points[end].T <= to {
		end++
	}
	for begin < end && points[begin].T <= after {
		begin++
	}
	w.begin, w.end = begin, end
	w.holes.move(after, to)
	return points[begin:end:end], nil
}

// entered returns the samples that entered the range selector's time window when it moved to the
// current query step.
func (w *window) entered() []promql.FPoint { return w.points[max(w.prevEnd, w.begin):w.end] }

// left returns the samples that dropped out of the range selector's time window when it last moved
// forward.
func (w *window) left() []promql.FPoint { return w.points[w.prevBegin:min(w.begin, w.prevEnd)] }

// read decodes r, the next time range of the series, and appends its samples to w.points. To make
// room, it first discards the samples that the sliding window has already passed.
func (w *window) read(r *samplemerge.Run) (err error) {
	// Moving a long window for every chunk would take quadratic time.
	if w.begin > len(w.points)/4 {
		w.points = w.points[:copy(w.points, w.points[w.begin:])]
		w.resets, w.passed = w.resets[:copy(w.resets, w.resets[w.passed:])], 0
		for i := range w.resets {
			w.resets[i] -= int32(w.begin)
		}
		w.begin, w.end = 0, w.end-w.begin
	}

	old := len(w.points)
	if old-w.begin > maxWindowPoints {
		return array.FallbackError{Reason: "long window"}
	}
	held := w.decoder.bytes()
	if isRollup(r) {
		err = w.decodeRollup(r)
	} else {
		w.points, err = w.decoder.appendRun(w.points, r)
	}
	w.visited += len(w.points) - old // A short window uses few of the samples in a packed chunk.
	if err == nil {
		// Only growth is charged, because a recycled decoder has buffers from other queries.
		w.decoderBytes += w.decoder.bytes() - held
		err = w.size.reach(pointBytes*len(w.points) + max(w.decoderBytes, 0))
	}
	if err != nil {
		return err
	}

	if w.counter && r.MinTime >= w.from && isMonotonic(w.points[max(old, 1)-1:]) {
		return nil // Most chunks of counters need only this one pass.
	}

	if added := w.points[old:]; r.MinTime < w.from || !w.keepStale && hasNaN(added) {
		w.points = w.points[:old+len(slices.DeleteFunc(added, func(p promql.FPoint) bool {
			return p.T < w.from || !w.keepStale && array.IsNoValue(p.F)
		}))]
	}

	if w.counter && len(w.points) > 0 {
		before := w.points[max(old, 1)-1].F
		for i, p := range w.points[old:] {
			if p.F < before {
				w.resets = append(w.resets, int32(old+i))
			}
			before = p.F
		}
	}
	return nil
}

// isMonotonic reports whether the samples contain neither a decrease nor a NaN.
func isMonotonic(points []promql.FPoint) bool {
	previous := math.Inf(-1)
	for i := range points {
		if !(points[i].F >= previous) {
			return false
		}
		previous = points[i].F
	}
	return true
}

// hasNaN reports whether any sample is NaN. It is a fast pre-check for staleness markers, which are
// NaN values.
func hasNaN(points []promql.FPoint) bool {
	for i := range points {
		if f := points[i].F; f != f { // like math.IsNaN, but with fewer instructions
			return true
		}
	}
	return false
}
