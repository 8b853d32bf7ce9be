package array

import "github.com/prometheus/prometheus/model/histogram"

// Span is the half-open range of steps that a row stores.
type Span struct{ First, End int }

// Len returns the number of steps.
func (s Span) Len() int { return s.End - s.First }

// SpanFor returns the span in which to store the steps from first to end, exclusive. That is the whole
// grid unless it has at least four times as many steps, because many operators must pad a sparse row.
func (g Grid) SpanFor(first, end int64) Span {
	steps := int64(g.Steps())
	first = min(max(first, 0), steps)
	if end = min(max(end, first), steps); 4*(end-first) > steps {
		return Span{0, int(steps)}
	}
	return Span{int(first), int(end)}
}

// From returns the grid without the steps before first.
func (g Grid) From(first int) Grid { return Grid{g.At(first), g.End, g.Step} }

// Slice returns the grid of the steps in s.
func (g Grid) Slice(s Span) Grid { return Grid{g.At(s.First), g.At(s.End - 1), g.Step} }

// PaddingBytes returns the memory that Arena.Pad needs for the floats of all rows.
func (m *Matrix) PaddingBytes() (bytes int64) {
	steps := m.Grid.Steps()
	for i := range m.Rows {
		if len(m.Rows[i].Values) < steps {
			bytes += floatBytes * int64(steps)
		}
	}
	return bytes
}

// Pad extends a sparse row to all steps of g. The error is that of the Budget.
func (a *Arena) Pad(r *Row, g Grid) error {
	if len(r.Values) == g.Steps() {
		return nil
	}
	return a.extend(r, Span{0, g.Steps()})
}

// extend moves r into a larger span.
func (a *Arena) extend(r *Row, to Span) (err error) {
	if r.Histograms != nil {
		if err := a.Spend(pointerBytes * int64(to.Len())); err != nil {
			return err
		}
		histograms := make([]*histogram.FloatHistogram, to.Len())
		copy(histograms[r.First-to.First:], r.Histograms)
		r.Histograms = histograms
	}
	r.Values, err = a.widen(r.Values, r.First, to, NoValue())
	r.First = to.First
	return err
}

// widen copies values, which start at the step first, into a larger span whose other steps hold padding.
func (a *Arena) widen(values []float64, first int, to Span, padding float64) ([]float64, error) {
	wide, err := a.Repeat(padding, to.Len())
	if err == nil {
		copy(wide[first-to.First:], values)
	}
	return wide, err
}
