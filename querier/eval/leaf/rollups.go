package leaf

import (
	"errors"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/duramendb/duramen/chunkstore/codec/samplemerge"
	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/querier/eval/array"
)

// Windows describes the samples that l reads from each series, so that the storage can decide which
// days it may provide as rollup chunks.
func (l *Leaf) Windows() *rollup.Windows {
	_, last := l.times()
	w := &rollup.Windows{First: l.grid.Start - l.offset, Last: last, Step: l.grid.Step, Length: l.window}
	switch l.name {
	case "", "last_over_time", "present_over_time":
		w.Need = rollup.NeedLast
	case "irate", "idelta":
		w.Need = rollup.NeedLastTwo
	case "delta", "first_over_time", "min_over_time", "max_over_time", "count_over_time":
		w.Need = rollup.NeedSummary
	case "rate", "increase":
		w.Need = rollup.NeedResets
	case "sum_over_time", "avg_over_time":
		w.Need = rollup.NeedSum
	}
	return w
}

// WindowsOf returns the windows that l reads from the selector s, or nil if l has another selector.
func (l *Leaf) WindowsOf(s *parser.VectorSelector) *rollup.Windows {
	if l.selector != s {
		return nil
	}
	return l.Windows()
}

// countsSamples reports whether the function's result depends on the number of samples in holes. Sums
// are not listed, because Prometheus' functions never compute them over holes.
func (l *Leaf) countsSamples() bool {
	return l.name == "rate" || l.name == "increase" || l.name == "delta" || l.name == "count_over_time"
}

func isRollup(r *samplemerge.Run) bool {
	return r.Chunk != nil && r.Chunk.Encoding() == rollup.Encoding
}

// holes tracks the values in a sliding window that rollup chunks omit.
type holes struct {
	list       []rollup.Hole
	begin, end int   // list[begin:end] are the holes in the window
	count      int   // number of their values
	sum        int64 // of their values, modulo 2^64
}

func (h *holes) reset() { *h = holes{list: h.list[:0]} }

// move advances to the window (after, to]. Neither bound may decrease between calls.
func (h *holes) move(after, to int64) {
	for ; h.end < len(h.list) && h.list[h.end].Time <= to; h.end++ {
		h.count, h.sum = h.count+h.list[h.end].Count, h.sum+h.list[h.end].Sum
	}
	for ; h.begin < h.end && h.list[h.begin].Time <= after; h.begin++ {
		h.count, h.sum = h.count-h.list[h.begin].Count, h.sum-h.list[h.begin].Sum
	}
}

// decodeRollup appends the samples and holes of a rollup chunk to the window.
func (w *window) decodeRollup(r *samplemerge.Run) (err error) {
	if r.MinTime < w.from {
		return rollup.ErrNeedsSamples
	}
	h := &w.holes
	if h.begin > len(h.list)/2 {
		h.list, h.begin, h.end = append(h.list[:0], h.list[h.begin:]...), 0, h.end-h.begin
	}
	w.points, h.list, err = rollup.DecodeWith(w.packedDecoder(), w.points, h.list, r.Chunk.Bytes(), w.windows)
	if err != nil && errors.Is(err, rollup.ErrHistograms) {
		return errNotFloats
	}
	return err
}

// expandRollups replaces the rollup chunks in runs with Prometheus chunks, and records their holes. The
// result is valid until the next call.
func (w *mixedWindow) expandRollups(runs []samplemerge.Run, from int64) ([]samplemerge.Run, error) {
	w.holes.reset()
	w.expanded = w.expanded[:0]
	for i := range runs {
		r := &runs[i]
		if !isRollup(r) {
			w.expanded = append(w.expanded, *r)
			continue
		}
		if r.MinTime < from {
			return nil, rollup.ErrNeedsSamples
		}
		parts, list, err := rollup.Expand(w.holes.list, r.Chunk.Bytes(), w.windows)
		if w.holes.list = list; err != nil {
			return nil, err
		}
		for _, part := range parts {
			w.expanded = append(w.expanded, samplemerge.Run{Meta: part})
		}
	}
	return w.expanded, nil
}

// fillHoles repeats the last sample of s once for each value in the window's holes. Prometheus' function
// then counts the right number of samples, and finds no additional counter reset.
func (w *mixedWindow) fillHoles(s *promql.Series) error {
	n := w.omitted()
	if n > maxWindowPoints {
		return array.FallbackError{Reason: "long window"}
	}
	if len(s.Histograms) == 0 {
		s.Floats = extend(&w.filled.Floats, s.Floats, s.Floats[len(s.Floats)-1], n)
		return nil
	}

	last := s.Histograms[len(s.Histograms)-1]
	if last.H.CounterResetHint != histogram.GaugeType {
		last.H = new(*last.H)
		last.H.CounterResetHint = histogram.NotCounterReset
	}
	s.Histograms = extend(&w.filled.Histograms, s.Histograms, last, n)
	return nil
}

// extend stores points and n copies of last in *buf, and returns the result.
func extend[P any](buf *[]P, points []P, last P, n int) []P {
	all := append((*buf)[:0], points...)
	for range n {
		all = append(all, last)
	}
	*buf = all
	return all
}
