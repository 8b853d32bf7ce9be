// Package leaf is a fast path for the lower parts of a PromQL expression, which it calls leaves. A
// leaf has the form aggregation(function(selector[range])), in which only the selector is required.
// It may also contain per-value operations, such as arithmetic with a constant. Leaves are
// evaluated over arrays and on all cores, and Prometheus' engine evaluates the rest of the
// expression.
//
// NewPlan replaces each leaf in a statement with a placeholder selector. When the engine selects a
// placeholder, the caller finds the leaf with Plan.Leaf and computes its series with Leaf.Evaluate.
//
// Results are bit-for-bit identical to the results of Prometheus' engine. If that cannot be
// guaranteed, the evaluation fails with an error that FallbackReason recognizes, and the caller
// must run the query again without this package.
package leaf

import (
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
)

// grid is the sequence of timestamps at which an expression is evaluated. All fields are in
// milliseconds, and both start and end are inclusive.
type grid struct{ start, end, step int64 }

func (g grid) steps() int {
	if g.end < g.start {
		return 0
	}
	return int((g.end-g.start)/g.step) + 1
}

func (g grid) at(step int) int64 { return g.start + int64(step)*g.step }

// Leaf is a PromQL subexpression over a single selector, such as sum(rate(x[5m])), together with
// the timestamps at which to evaluate it. This package evaluates such subexpressions faster than
// Prometheus' engine does.
type Leaf struct {
	reading
	selector *parser.VectorSelector

	call      *parser.Call // nil for a plain selector
	function  promql.FunctionCall
	constants []promql.Vector // the function's scalar arguments

	// Applied before and after the aggregation; without an aggregation, all are in after.
	before, after []*operation
	aggregate     *parser.AggregateExpr // nil if there is no aggregation

	reader *Leaf   // the leaf that reads the series for this leaf; usually the leaf itself
	shared []*Leaf // the leaves whose reader is this leaf
	rows   *Rows   // result computed by the reader, kept until Evaluate returns it
}

// The reading type describes how to turn the samples of a series into one value per query step, for
// example "rate over a 5m window". PromQL subexpressions with the same description can share the
// computation.
type reading struct {
	grid grid
	// window is the length of the time window of each step: the selector's range, or else the
	// lookback delta. offset shifts the window into the past. Both are in milliseconds.
	window, offset int64
	name, numbers  string // the function's name and its formatted scalar arguments
	noBuckets      bool   // decode only the count and sum of histograms
}

// Plan holds the subexpressions of a PromQL query that this package evaluates instead of the
// Prometheus engine. They are called leaves. NewPlan replaces each leaf in the query with a
// placeholder selector.
type Plan struct {
	leaves map[*labels.Matcher]*Leaf // keyed by the matcher of the placeholder selector
}

// placeholderLabel is the label name used in placeholder selectors. A placeholder stands in for a
// PromQL subexpression that this package evaluates instead of Prometheus' engine. A user's query
// may use the same label name, so placeholders are recognized by the address of their matcher, and
// not by this name.
const placeholderLabel = "__leaf__"

// NewPlan finds the PromQL subexpressions in s that this package can evaluate faster than
// Prometheus' engine, and replaces each with a placeholder selector. If there are none, it returns
// nil and leaves s unchanged.
//
// s must be the statement of a query that was created by Prometheus' engine. subqueryStep is the
// default step of subqueries, in milliseconds.
func NewPlan(s *parser.EvalStmt, subqueryStep int64) *Plan {
	p := planner{
		lookback: s.LookbackDelta.Milliseconds(), subqueryStep: subqueryStep, leaves: map[*labels.Matcher]*Leaf{},
	}
	p.walk(&s.Expr, grid{millis(s.Start), millis(s.End), max(1, s.Interval.Milliseconds())}, false)
	if len(p.leaves) == 0 {
		return nil
	}
	assignReaders(p.all)
	return &Plan{p.leaves}
}

// millis converts t to milliseconds in the same way as Prometheus' engine, including the overflow
// for times that do not fit into int64 nanoseconds.
func millis(t time.Time) int64 { return t.UnixNano() / int64(time.Millisecond) }

// Leaf looks up the PromQL subexpression that a placeholder selector stands for, given the
// selector's matchers. NewPlan inserts such placeholders for the subexpressions that this package
// evaluates instead of Prometheus' engine. Leaf returns nil for an ordinary selector, or if p is
// nil.
func (p *Plan) Leaf(matchers []*labels.Matcher) *Leaf {
	if p == nil || len(matchers) != 1 {
		return nil
	}
	return p.leaves[matchers[0]]
}

// planner finds the subexpressions of a PromQL statement that this package can evaluate. It is used
// by NewPlan.
type planner struct {
	lookback, subqueryStep int64
	leaves                 map[*labels.Matcher]*Leaf
	all                    []*Leaf
}

// walk finds the subexpressions of *e that this package can evaluate without the Prometheus engine.
// It replaces each of them with a placeholder vector selector. g holds the timestamps at which *e
// is evaluated.
func (p *planner) walk(e *parser.Expr, g grid, inSubquery bool) {
	if g.steps() == 0 {
		return
	}
	if l := p.leaf(*e, g, inSubquery); l != nil {
		placeholder := labels.MustNewMatcher(labels.MatchEqual, placeholderLabel, strconv.Itoa(len(p.leaves)))
		p.leaves[placeholder], p.all = l, append(p.all, l)
		*e = &parser.VectorSelector{LabelMatchers: []*labels.Matcher{placeholder}, PosRange: (*e).PositionRange()}
		return
	}

	switch n := (*e).(type) {
	case *parser.StepInvariantExpr:
		p.walk(&n.Expr, grid{g.start, g.start, g.step}, inSubquery)
	case *parser.SubqueryExpr:
		if n.Timestamp == nil {
			p.walk(&n.Expr, p.subquery(n, g), true)
		}
	case *parser.ParenExpr:
		p.walk(&n.Expr, g, inSubquery)
	case *parser.UnaryExpr:
		p.walk(&n.Expr, g, inSubquery)
	case *parser.BinaryExpr:
		p.walk(&n.LHS, g, inSubquery)
		p.walk(&n.RHS, g, inSubquery)
	case *parser.AggregateExpr:
		p.walk(&n.Expr, g, inSubquery)
		if n.Param != nil {
			p.walk(&n.Param, g, inSubquery)
		}
	case *parser.Call:
		if inspectsArguments[n.Func.Name] {
			return
		}
		for i := range n.Args {
			if _, isRange := n.Args[i].(*parser.MatrixSelector); !isRange {
				p.walk(&n.Args[i], g, inSubquery)
			}
		}
	}
}

// inspectsArguments is the set of PromQL functions that look at the syntax of their arguments, as
// absent does with label matchers. The planner must not replace their arguments with precomputed
// results.
var inspectsArguments = map[string]bool{
	"absent": true, "absent_over_time": true, "info": true, "start_timestamp": true, "timestamp": true,
}

// subquery returns the timestamps at which a subquery's inner expression is evaluated. g holds the
// timestamps at which the subquery itself is evaluated.
func (p *planner) subquery(n *parser.SubqueryExpr, g grid) grid {
	offset, step := n.OriginalOffset.Milliseconds(), n.Step.Milliseconds()
	if n.Step == 0 {
		step = p.subqueryStep
	}
	if step == 0 { // the step is below 1 ms; Prometheus' engine must report the error
		return grid{end: -1}
	}

	before := g.start - offset - n.Range.Milliseconds() // the first step is the next multiple of step after this time
	start := before / step * step
	if start <= before {
		start += step
	}
	return grid{start, g.at(g.steps()-1) - offset, step}
}

// aggregations lists the PromQL aggregation operators that this package can evaluate. Operators
// that take a parameter, such as topk, are not supported.
var aggregations = []parser.ItemType{
	parser.SUM, parser.AVG, parser.MIN, parser.MAX, parser.COUNT, parser.GROUP, parser.STDDEV, parser.STDVAR,
}

// leaf prepares the expression e for this package's optimized evaluator, or returns nil if e is not
// supported. A supported expression is a selector that may be wrapped in a range function, an
// aggregation and element-wise operations, such as sum(rate(x[5m])) * 2.
func (p *planner) leaf(e parser.Expr, g grid, inSubquery bool) *Leaf {
	e, after := splitOperations(e)
	l := &Leaf{reading: reading{grid: g, window: p.lookback}, after: after}
	if a, ok := e.(*parser.AggregateExpr); ok && slices.Contains(aggregations, a.Op) {
		l.aggregate = a
		e, l.before = splitOperations(a.Expr)
	}

	switch n := e.(type) {
	case *parser.VectorSelector:
		l.selector = n
	case *parser.Call:
		if !l.setFunction(n) {
			return nil
		}
	default:
		return nil
	}

	s := l.selector
	unsupportedAt := s.Timestamp != nil && (inSubquery || g.steps() > 1)
	if s.Anchored || s.Smoothed || unsupportedAt || s.OriginalOffset%time.Millisecond != 0 {
		return nil
	}

	s.Offset = s.OriginalOffset
	if s.Timestamp != nil {
		s.Offset += time.Duration(g.start-*s.Timestamp) * time.Millisecond
	}
	l.noBuckets = s.SkipHistogramBuckets
	l.offset = s.Offset.Milliseconds() // Prometheus' functions also read s.Offset
	return l
}

// setFunction makes l evaluate the PromQL call c, such as rate(x[5m]). It returns false if the call
// is not supported. A supported call has one range selector, whose range is a whole number of
// milliseconds, and otherwise only constant arguments.
func (l *Leaf) setFunction(c *parser.Call) bool {
	l.call, l.function = c, promql.FunctionCalls[c.Func.Name]
	if l.function == nil || inspectsArguments[c.Func.Name] {
		return false
	}
	for _, arg := range c.Args {
		switch n := arg.(type) {
		case *parser.MatrixSelector:
			//nolint:forcetypeassert // The parser guarantees the type.
			l.selector = n.VectorSelector.(*parser.VectorSelector)
			// Prometheus' functions use the unrounded range.
			if l.window = n.Range.Milliseconds(); n.Range%time.Millisecond != 0 {
				return false
			}
		default:
			f, ok := constantValue(n)
			if !ok {
				return false
			}
			l.constants = append(l.constants, promql.Vector{{F: f}})
		}
	}

	if l.name = c.Func.Name; len(l.constants) > 0 {
		l.numbers = fmt.Sprint(l.constants)
	}
	return l.selector != nil
}

// times returns the inclusive time range, in milliseconds, of the samples that are needed to
// evaluate the subexpression.
func (l *Leaf) times() (mint, maxt int64) {
	return l.grid.start - l.offset - l.window + 1, l.grid.at(l.grid.steps()-1) - l.offset
}

// selectsOneMetric reports whether the selector has an equality matcher on the metric name, so that
// all its series have the same name.
func (l *Leaf) selectsOneMetric() bool {
	return slices.ContainsFunc(l.selector.LabelMatchers, func(m *labels.Matcher) bool {
		return m.Name == labels.MetricName && m.Type == labels.MatchEqual
	})
}
