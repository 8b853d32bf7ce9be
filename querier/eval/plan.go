// Package eval evaluates whole PromQL expressions over arrays, which is several times faster than
// Prometheus' engine. A node is one operator, aggregation or function call. It computes an
// array.Matrix from the matrices of its operands, so labels are matched and built once per query
// instead of once per step. Package leaf computes the lowest nodes from stored samples.
//
// NewPlan builds the tree of nodes, and Plan.Evaluate evaluates it from the bottom up. If a node is
// not supported, its evaluated operands are replaced with placeholder selectors in the statement.
// Prometheus' engine then evaluates the remainder, and reads the placeholders with Plan.Select.
//
// Results are bit-for-bit identical to the results of Prometheus' engine. If that cannot be
// guaranteed, the evaluation fails with an array.FallbackError.
package eval

import (
	"math"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/protocol/delta"
	"github.com/duramendb/duramen/querier/eval/array"
	"github.com/duramendb/duramen/querier/eval/leaf"
)

// maxLabelNames limits the label lists of an operator, as in "by" or "on". The work per row grows with
// them, and an operator must not hold a core that all tenants share for long.
const maxLabelNames = 64

// node is a subexpression of a query.
type node struct {
	expr *parser.Expr // the subexpression's place in the statement
	grid array.Grid

	leaf     *leaf.Leaf // nil unless the node reads stored samples
	operands []*node    // without constants

	operator operator // nil for a leaf, and if Prometheus' engine must evaluate the node
	// histograms is true if the operator accepts operands with native histograms.
	histograms bool
	// sparse is true if the operator accepts sparse rows. Otherwise, its operands are padded.
	sparse bool
}

// operator computes the result of a node from the results of its operands. It may overwrite and
// return them. If it returns an unsupportedError, it must not have modified them.
type operator func(e *evaluation, in []*array.Matrix) (*array.Matrix, error)

// Plan is the evaluation of one statement over arrays. Only one goroutine may use it.
type Plan struct {
	// OrderSensitive may be set before Evaluate. Evaluate deletes each aggregation from it whose result
	// was certainly the same for every order of the input series. It checks sum, topk and bottomk.
	// If the map is not nil, Evaluate adds each min and max outside a leaf whose input has both 0 and -0.
	OrderSensitive map[*parser.AggregateExpr]bool
	// MaxPadding may be set before Evaluate. It limits the bytes that are spent on padding sparse rows.
	// Prometheus' engine evaluates an operator that would exceed it. Zero means no limit.
	MaxPadding int64
	// Parts is set by Evaluate. It lists the largest subexpressions that were evaluated over arrays,
	// and the subexpressions that could not be, with the innermost first.
	Parts []Part
	// PeakSamples is set by Evaluate. It is an upper bound for the samples that the limit of Evaluate applies to.
	PeakSamples int

	root         *node
	leaves       []*leaf.Leaf
	placeholders map[*labels.Matcher]*array.Matrix
}

// NewPlan plans the evaluation of s, which must be the statement of a query that Prometheus' engine
// has prepared. subqueryStep is the default step of subqueries.
func NewPlan(s *parser.EvalStmt, subqueryStep time.Duration) *Plan {
	p := planner{lookback: s.LookbackDelta.Milliseconds(), subqueryStep: subqueryStep.Milliseconds()}
	root := p.plan(&s.Expr, gridOf(s), false)
	leaf.ShareReads(p.leaves)
	guard := delta.ForQuery(s.Expr) // The context of the query does not reach a piece in another process.
	for _, l := range p.leaves {
		l.DeltaGuard = guard
	}
	return &Plan{root: root, leaves: p.leaves}
}

// WindowsOf returns the windows that are read from a selector of the statement. It returns nil if
// Prometheus' engine reads the selector.
func (p *Plan) WindowsOf(s *parser.VectorSelector) *rollup.Windows {
	for _, l := range p.leaves {
		if w := l.WindowsOf(s); w != nil {
			return w
		}
	}
	return nil
}

// Leaf returns the leaf with the given leaf.Leaf.ID, or nil.
func (p *Plan) Leaf(id string) *leaf.Leaf {
	for _, l := range p.leaves {
		if l.ID() == id {
			return l
		}
	}
	return nil
}

// gridOf returns the timestamps of a statement. It converts times in the same way as Prometheus'
// engine, including the overflow for times that do not fit into int64 nanoseconds.
func gridOf(s *parser.EvalStmt) array.Grid {
	const millisecond = int64(time.Millisecond)
	return array.Grid{
		Start: s.Start.UnixNano() / millisecond,
		End:   s.End.UnixNano() / millisecond,
		Step:  max(1, s.Interval.Milliseconds()),
	}
}

// planner builds the nodes of a statement. Its durations are in milliseconds.
type planner struct {
	lookback, subqueryStep int64
	leaves                 []*leaf.Leaf
}

// plan returns the node that evaluates *e at the timestamps of g. It returns nil for a constant.
func (p *planner) plan(e *parser.Expr, g array.Grid, inSubquery bool) *node {
	e = array.Unwrap(e)
	if _, isString := (*e).(*parser.StringLiteral); isString || isConstant(*e) {
		return nil
	}

	n := &node{expr: e, grid: g}
	if g.Steps() == 0 {
		return n
	}
	if n.leaf = leaf.New(*e, g, p.lookback, inSubquery); n.leaf != nil {
		p.leaves = append(p.leaves, n.leaf)
		return n
	}
	p.planOperator(n, inSubquery)
	return n
}

// planOperator sets the operator of n, if there is one, and plans the operands of n.
func (p *planner) planOperator(n *node, inSubquery bool) {
	g := n.grid
	var operands []*parser.Expr
	switch e := (*n.expr).(type) {
	case *parser.StepInvariantExpr:
		n.operator, operands, g.End = repeat(g), []*parser.Expr{&e.Expr}, g.Start
	case *parser.SubqueryExpr:
		if e.Timestamp == nil {
			operands, g, inSubquery = []*parser.Expr{&e.Expr}, p.subquery(e, g), true
		}
	case *parser.UnaryExpr:
		operands = []*parser.Expr{&e.Expr}
	case *parser.BinaryExpr:
		n.operator, operands = planBinary(e)
	case *parser.AggregateExpr:
		if operands = []*parser.Expr{&e.Expr}; e.Param != nil {
			operands = append(operands, &e.Param)
		}
		n.operator, n.histograms = planAggregation(e), array.IsAggregation(e.Op)
		n.sparse = array.IsAggregation(e.Op)
	case *parser.Call:
		if needsDropFlags(e) {
			return
		}
		n.operator, n.histograms = planCall(e, g)
		operands = replaceableArguments(e)
		if c := p.planSubqueryCall(e, g); c != nil {
			n.operator, n.sparse, n.histograms = c.apply, true, true
			operands, g, inSubquery = []*parser.Expr{&c.subquery.Expr}, p.subquery(c.subquery, g), true
		}
	}
	if o, operand := array.ParseOperation(*n.expr); o != nil && (*operand).Type() == parser.ValueTypeVector {
		n.operator, operands, n.sparse = elementwise(o), []*parser.Expr{operand}, true
	}

	for _, e := range operands {
		if operand := p.plan(e, g, inSubquery); operand != nil {
			n.operands = append(n.operands, operand)
		}
	}
}

// subquery returns the timestamps at which a subquery's inner expression is evaluated. g holds the
// timestamps at which the subquery itself is evaluated.
func (p *planner) subquery(e *parser.SubqueryExpr, g array.Grid) array.Grid {
	offset, step := e.OriginalOffset.Milliseconds(), e.Step.Milliseconds()
	if e.Step == 0 {
		step = p.subqueryStep
	}
	if step == 0 { // The step is below 1 ms. Prometheus' engine must report the error.
		return array.Grid{End: -1}
	}

	// The first step is the next multiple of step after this time.
	before := g.Start - offset - e.Range.Milliseconds()
	start := before / step * step
	if start <= before {
		start += step
	}
	return array.Grid{Start: start, End: g.At(g.Steps()-1) - offset, Step: step}
}

// planBinary returns the operator of e, or nil, and the operands that it needs.
func planBinary(e *parser.BinaryExpr) (operator, []*parser.Expr) {
	operands := []*parser.Expr{&e.LHS, &e.RHS}
	switch m := e.VectorMatching; {
	case m != nil && len(m.MatchingLabels)+len(m.Include) > maxLabelNames:
		return nil, operands
	case e.Op.IsSetOperator():
		return setOperator(e), operands
	case !array.IsOperator(e.Op):
		return nil, operands
	case e.LHS.Type() == parser.ValueTypeVector && e.RHS.Type() == parser.ValueTypeVector:
		if m.FillValues.LHS != nil || m.FillValues.RHS != nil {
			return nil, operands
		}
		return join(e), operands
	}

	for side, operand := range operands {
		call, ok := (*array.Unwrap(operand)).(*parser.Call)
		if ok && call.Func.Name == "scalar" && e.Type() == parser.ValueTypeVector {
			operands[side] = &call.Args[0]
			return withScalar(e, side), operands
		}
	}
	return nil, operands
}

// planAggregation returns the operator of e, or nil.
func planAggregation(e *parser.AggregateExpr) operator {
	if len(e.Grouping) > maxLabelNames {
		return nil
	}
	if array.IsAggregation(e.Op) {
		return aggregate(e)
	}
	k, ok := array.ConstantValue(e.Param)
	if (e.Op == parser.TOPK || e.Op == parser.BOTTOMK) && ok && k >= 1 && k < math.MaxInt32 {
		return topK(e, int(k))
	}
	return nil
}

// planCall returns the operator of e, or nil, and whether the operator accepts native histograms.
func planCall(e *parser.Call, g array.Grid) (_ operator, histograms bool) {
	switch e.Func.Name {
	case "histogram_quantile":
		if q, ok := array.ConstantValue(e.Args[0]); ok && q >= 0 && q <= 1 {
			return histogramQuantile(e, q), true
		}
	case "histogram_count", "histogram_sum", "histogram_avg":
		return histogramStatistic(e.Func.Name), true
	case "label_replace":
		return labelReplace(e), false
	case "sort", "sort_desc":
		if !g.Instant() {
			return sortRange(e), false
		}
	case "vector":
		if f, ok := array.ConstantValue(e.Args[0]); ok {
			return vector(f, g), false
		}
	}
	return nil, false
}

// replaceableArguments returns the arguments of e that may be replaced with a placeholder selector.
func replaceableArguments(e *parser.Call) (arguments []*parser.Expr) {
	// These functions treat a selector differently from other expressions.
	if e.Func.Name == "info" || e.Func.Name == "timestamp" || e.Func.Name == "start_timestamp" {
		return nil
	}
	for i, arg := range e.Args {
		_, isRange := arg.(*parser.MatrixSelector)
		_, isSelector := arg.(*parser.VectorSelector)
		if !isRange && !(isSelector && e.Func.Name == "absent") { // absent uses the matchers of a selector.
			arguments = append(arguments, &e.Args[i])
		}
	}
	return arguments
}

func isConstant(e parser.Expr) bool {
	_, ok := array.ConstantValue(e)
	return ok
}
