package eval

import (
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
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
	// pointBytes is the size of a promql.FPoint.
	pointBytes = 16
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

// apply is the operator of c. Its operand is the result of the subquery's inner expression.
func (c *subqueryCall) apply(e *evaluation, in []*array.Matrix) (*array.Matrix, error) {
	inner, longest := in[0], 0
	for i := range inner.Rows {
		longest = max(longest, len(inner.Rows[i].Values))
	}
	if err := e.arena.Spend(pointBytes * int64(longest)); err != nil {
		return nil, err
	}
	points := make([]promql.FPoint, 0, longest)
	_, c.held = inner.Count()
	c.in, c.helper.Out = make(promql.Matrix, 1), make(promql.Vector, 0, 1)
	defer func() { c.in = nil }()

	m := &array.Matrix{Grid: c.grid, Warnings: inner.Warnings}
	for _, source := range inner.Rows {
		if err := e.pace(len(source.Values)); err != nil {
			return nil, err
		}
		points = points[:0]
		for i, f := range source.Values {
			if array.IsValue(f) {
				points = append(points, promql.FPoint{T: inner.Grid.At(source.First + i), F: f})
			}
		}
		if len(points) == 0 {
			continue
		}
		row, err := c.slide(e, source.Labels, points, &m.Warnings)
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

// slide applies the function to each window of one series. points must not be empty.
func (c *subqueryCall) slide(
	e *evaluation, lset labels.Labels, points []promql.FPoint, annos *annotations.Annotations,
) (row array.Row, err error) {
	window, offset := c.subquery.Range.Milliseconds(), c.subquery.OriginalOffset.Milliseconds()
	start := c.grid.Start - offset
	span := c.grid.SpanFor((points[0].T-start)/c.grid.Step, (points[len(points)-1].T+window-start)/c.grid.Step+1)
	row = array.Row{Labels: lset, First: span.First}
	if row.Values, err = e.arena.Repeat(array.NoValue(), span.Len()); err != nil {
		return row, err
	}

	c.in[0].Metric = lset
	begin, end := 0, 0
	for i := range row.Values {
		at := c.grid.At(span.First + i)
		for end < len(points) && points[end].T <= at-offset {
			end++
		}
		for begin < end && points[begin].T <= at-offset-window {
			begin++
		}
		if err := e.pace(c.pointCost * (end - begin)); err != nil {
			return row, err
		}
		if begin == end {
			continue
		}
		if c.held+end-begin > e.maxSamples {
			return row, ErrTooManySamples
		}

		c.in[0].Floats, c.helper.Ts = points[begin:end:end], at
		out, stepAnnos := c.function(c.constants, c.in, c.call.Args, &c.helper)
		annos.Merge(stepAnnos)
		if c.helper.Out = out[:0]; len(out) > 0 {
			row.Values[i] = out[0].F
			c.held++
		}
	}
	return row, nil
}

// finishLabels adds the annotations about the metric names of m, and then removes these names.
func (c *subqueryCall) finishLabels(e *evaluation, m *array.Matrix) (*array.Matrix, error) {
	for i := range m.Rows {
		if info := leaf.NonCounterInfo(c.call, m.Rows[i].Labels.Get(labels.MetricName)); info != nil {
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
