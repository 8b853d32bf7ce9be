package eval

import (
	"math"
	"slices"
	"time"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/schema"
	"github.com/prometheus/prometheus/util/annotations"

	"github.com/duramendb/duramen/querier/eval/array"
	"github.com/duramendb/duramen/querier/eval/leaf"
)

const (
	// maxWindowSteps limits the subquery steps in one window, because a function cannot be interrupted
	// within a window. It admits [90d:1m] and [1y:5m].
	maxWindowSteps = 1 << 17
	// sortCost is the work of a function that sorts its window, per point and measured in values.
	sortCost = 16
	// pointBytes is the size of a promql.FPoint or promql.HPoint.
	pointBytes   = 16
	pointerBytes = 8
)

// subqueryCall is a range function over a subquery, such as max_over_time(x[1h:1m]). Prometheus' engine
// evaluates all windows of a series without checking for cancellation. The operator checks between them.
type subqueryCall struct {
	subquery *parser.SubqueryExpr
	grid     array.Grid // of the result

	function  promql.FunctionCall
	call      *parser.Call    // has a range selector in place of the subquery, as the function expects
	constants []promql.Vector // the scalar arguments
	pointCost int             // work per point of a window, measured in values

	// held counts the samples of the operand and of the result. The sample limit applies to their sum plus
	// one window, as in Prometheus' engine.
	held   int
	in     promql.Matrix // reused function argument that holds one series
	helper promql.EvalNodeHelper
}

// planSubqueryCall returns the evaluation of e at the timestamps of g. It returns nil unless e has a
// subquery without an @ modifier, and otherwise only constant arguments.
func (p *planner) planSubqueryCall(e *parser.Call, g array.Grid) *subqueryCall {
	c := &subqueryCall{grid: g, function: promql.FunctionCalls[e.Func.Name], call: &parser.Call{Func: e.Func}}
	for _, arg := range e.Args {
		if s, ok := arg.(*parser.SubqueryExpr); ok {
			c.subquery = s
			selector := &parser.VectorSelector{Offset: s.OriginalOffset}
			arg = &parser.MatrixSelector{Range: s.Range, VectorSelector: selector}
		} else if f, ok := array.ConstantValue(arg); ok {
			c.constants = append(c.constants, promql.Vector{{F: f}})
		} else {
			return nil
		}
		c.call.Args = append(c.call.Args, arg)
	}

	s := c.subquery
	if s == nil || s.Timestamp != nil || s.Range%time.Millisecond != 0 || s.OriginalOffset%time.Millisecond != 0 {
		return nil
	}
	if step := p.subquery(s, g).Step; step == 0 || s.Range.Milliseconds()/step > maxWindowSteps {
		return nil
	}

	c.pointCost = 1
	switch e.Func.Name {
	case "absent_over_time": // The engine implements most of it.
		return nil
	case "quantile_over_time", "mad_over_time":
		c.pointCost = sortCost
	}
	return c
}

// needsDropFlags reports whether the result of e depends on the flags with which Prometheus' engine marks the
// series whose name was dropped. Arrays have no such flags. They matter if a function keeps the name of a
// subquery's series, and an operation in the subquery has added a metadata label after the drop.
func needsDropFlags(e *parser.Call) (needs bool) {
	if !leaf.KeepsName(e) {
		return false
	}
	parser.Inspect(e, func(node parser.Node, _ []parser.Node) error {
		switch n := node.(type) {
		case *parser.BinaryExpr:
			m := n.VectorMatching
			needs = needs || m != nil && slices.ContainsFunc(m.Include, schema.IsMetadataLabel)
		case *parser.Call:
			if n.Func.Name == "label_replace" || n.Func.Name == "label_join" {
				// Setting the name clears the flag.
				target, ok := n.Args[1].(*parser.StringLiteral)
				needs = needs || !ok || schema.IsMetadataLabel(target.Val) && target.Val != labels.MetricName
			}
		}
		return nil
	})
	return needs
}

// apply is the operator of c. Its operand is the result of the subquery's inner expression.
func (c *subqueryCall) apply(e *evaluation, in []*array.Matrix) (*array.Matrix, error) {
	inner, longest := in[0], 0
	for i := range inner.Rows {
		longest = max(longest, len(inner.Rows[i].Values))
	}
	if err := e.arena.Spend(pointBytes * int64(longest)); err != nil {
		return nil, err
	}
	var series promql.Series
	_, c.held = inner.Count()
	c.in, c.helper.Out = make(promql.Matrix, 1), make(promql.Vector, 0, 1)
	defer func() { c.in = nil }()

	m := &array.Matrix{Grid: c.grid, Warnings: inner.Warnings}
	for _, source := range inner.Rows {
		if err := e.pace(len(source.Values)); err != nil {
			return nil, err
		}
		if loadSeries(&series, source, inner.Grid); len(series.Floats)+len(series.Histograms) == 0 {
			continue
		}
		row, err := c.slide(e, series, &m.Warnings)
		if err != nil {
			return nil, err
		}
		m.Rows = append(m.Rows, row)
	}
	if err := e.arena.Spend(-pointBytes * int64(longest)); err != nil {
		return nil, err
	}
	m.RemoveEmpty()
	return c.finishLabels(e, m)
}

// loadSeries replaces the content of s with the samples of a row.
func loadSeries(s *promql.Series, row array.Row, g array.Grid) {
	s.Metric, s.Floats, s.Histograms = row.Labels, s.Floats[:0], s.Histograms[:0]
	for i, f := range row.Values {
		if array.IsValue(f) {
			s.Floats = append(s.Floats, promql.FPoint{T: g.At(row.First + i), F: f})
		}
	}
	for i, h := range row.Histograms {
		if h == nil {
			continue
		}
		// A subquery skips and repeats samples, so Prometheus does not trust their hints about resets.
		if h.CounterResetHint == histogram.CounterReset || h.CounterResetHint == histogram.NotCounterReset {
			h = new(*h)
			h.CounterResetHint = histogram.UnknownCounterReset
		}
		s.Histograms = append(s.Histograms, promql.HPoint{T: g.At(row.First + i), H: h})
	}
}

// slidingWindow selects the samples of a series in a time range that moves forward.
type slidingWindow struct {
	series             promql.Series
	floats, histograms array.Span // indexes of the selected samples
	size               int        // of the selected samples, in the unit of the sample limit
}

// move selects the samples in (after, to].
func (w *slidingWindow) move(after, to int64) promql.Series {
	floats, histograms := w.series.Floats, w.series.Histograms
	f, h := &w.floats, &w.histograms
	for ; f.End < len(floats) && floats[f.End].T <= to; f.End++ {
		w.size++
	}
	for ; f.First < f.End && floats[f.First].T <= after; f.First++ {
		w.size--
	}
	for ; h.End < len(histograms) && histograms[h.End].T <= to; h.End++ {
		w.size += array.HistogramSamples(histograms[h.End].H)
	}
	for ; h.First < h.End && histograms[h.First].T <= after; h.First++ {
		w.size -= array.HistogramSamples(histograms[h.First].H)
	}
	return promql.Series{
		Metric: w.series.Metric, Floats: floats[f.First:f.End:f.End], Histograms: histograms[h.First:h.End:h.End],
	}
}

// timesOf returns the first and the last timestamp of a series that is not empty.
func timesOf(s promql.Series) (first, last int64) {
	first, last = math.MaxInt64, math.MinInt64
	if n := len(s.Floats); n > 0 {
		first, last = s.Floats[0].T, s.Floats[n-1].T
	}
	if n := len(s.Histograms); n > 0 {
		first, last = min(first, s.Histograms[0].T), max(last, s.Histograms[n-1].T)
	}
	return first, last
}

// slide applies the function to each window of a series that is not empty.
func (c *subqueryCall) slide(
	e *evaluation, s promql.Series, annos *annotations.Annotations,
) (row array.Row, err error) {
	length, offset := c.subquery.Range.Milliseconds(), c.subquery.OriginalOffset.Milliseconds()
	start := c.grid.Start - offset
	first, last := timesOf(s)
	span := c.grid.SpanFor((first-start)/c.grid.Step, (last+length-start)/c.grid.Step+1)
	row = array.Row{Labels: s.Metric, First: span.First}
	if row.Values, err = e.arena.Repeat(array.NoValue(), span.Len()); err != nil {
		return row, err
	}

	window := slidingWindow{series: s}
	for i := range row.Values {
		at := c.grid.At(span.First + i)
		c.in[0], c.helper.Ts = window.move(at-offset-length, at-offset), at
		if err := e.pace(c.pointCost * window.size); err != nil {
			return row, err
		}
		if window.size == 0 {
			continue
		}
		if e.PeakSamples = max(e.PeakSamples, c.held+window.size); e.PeakSamples > e.maxSamples {
			return row, ErrTooManySamples
		}

		out, stepAnnos := c.function(c.constants, c.in, c.call.Args, &c.helper)
		annos.Merge(stepAnnos)
		if c.helper.Out = out[:0]; len(out) > 0 {
			if err := c.store(e, &row, i, out[0]); err != nil {
				return row, err
			}
		}
	}
	return row, nil
}

// store sets the value at index i of row.
func (c *subqueryCall) store(e *evaluation, row *array.Row, i int, s promql.Sample) error {
	if s.H == nil {
		row.Values[i] = s.F
		c.held++
		return nil
	}
	if row.Histograms == nil {
		if err := e.arena.Spend(pointerBytes * int64(len(row.Values))); err != nil {
			return err
		}
		row.Histograms = make([]*histogram.FloatHistogram, len(row.Values))
	}
	row.Histograms[i] = s.H
	c.held += array.HistogramSamples(s.H)
	return e.arena.Spend(int64(s.H.Size()))
}

// finishLabels adds the annotations about the metric names of m, and then removes these names.
func (c *subqueryCall) finishLabels(e *evaluation, m *array.Matrix) (*array.Matrix, error) {
	for i := range m.Rows {
		info := leaf.NonCounterInfo(c.call, m.Rows[i].Labels.Get(labels.MetricName))
		if info != nil && slices.ContainsFunc(m.Rows[i].Values, array.IsValue) {
			m.Warnings.Add(info)
		}
	}
	if leaf.KeepsName(c.call) {
		return m, nil
	}

	// Unlike other operators, a range function must not merge series that succeed each other.
	rows := len(m.Rows)
	m, err := e.dropNames(m)
	if err == nil && len(m.Rows) < rows {
		return nil, duplicateError()
	}
	return m, err
}
