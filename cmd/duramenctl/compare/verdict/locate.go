package verdict

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/prometheus/prometheus/promql/parser"

	"github.com/duramendb/duramen/cmd/duramenctl/compare/promapi"
)

// MaxSteps is the largest number of steps that Prometheus accepts in a range query.
const MaxSteps = 11_000

// unexplainedError holds the operation that returns different results for equal operands, without a known cause.
type unexplainedError struct{ expr parser.Expr }

func (e *unexplainedError) Error() string { return "unexplained difference in " + e.expr.String() }

// advice names the operation, and the settings that affect it.
func (e *unexplainedError) advice() string {
	check := "Check the Prometheus version of the old engine."
	isSubquery := func(node parser.Node) bool {
		s, ok := node.(*parser.SubqueryExpr)
		return ok && s.Step == 0
	}
	if _, ok := e.expr.(*parser.VectorSelector); ok {
		check = "Check the lookback delta and stale markers."
	} else if isSubquery(e.expr) || slices.ContainsFunc(parser.Children(e.expr), isSubquery) {
		check = "Check the default subquery step."
	}
	return fmt.Sprintf("The evaluation differs in %.300s. %s", e.expr, check)
}

// locate evaluates the operands of expr on both systems, to find the operations at which the results diverge. p
// holds the results of expr. If each such operation may diverge by design, locate returns one of the causes. If the
// results are equal and reproducible, it returns no cause. Otherwise, it returns an unexplainedError.
func (c *Checker) locate(ctx context.Context, q promapi.Query, expr parser.Expr, p pair) (Cause, error) {
	equal := p.diff(c.tolerance()) == nil
	// Equal results of an arbitrary selection can be a coincidence of this request.
	if equal && !hasSelection(expr) {
		return "", nil
	}
	expr = withoutParentheses(expr)
	if !equal {
		if closed, err := c.matchesClosedRange(ctx, q, expr, p); closed || err != nil {
			return Prometheus2, err
		}
	}

	var inherited Cause
	var inputs []pair
	for _, child := range parser.Children(expr) {
		operand, sub, ok := operandQuery(child, q)
		if !ok {
			continue
		}
		input, err := c.queryBoth(ctx, sub)
		if err != nil {
			return "", err
		}
		cause, err := c.locate(ctx, sub, operand, input)
		if err != nil {
			return "", err
		}
		inherited, inputs = cmp.Or(inherited, cause), append(inputs, input)
	}

	switch {
	case inherited != "":
		return inherited, nil
	case len(inputs) > 0 && isTie(expr, p, inputs[0], c.tolerance()):
		return Ties, nil
	case equal:
		return "", nil
	case isRounding(expr, p, inputs, c.Tolerance):
		return Rounding, nil
	}
	return "", &unexplainedError{expr}
}

// operandQuery returns the query that evaluates an operand at the steps that its parent reads.
func operandQuery(node parser.Node, q promapi.Query) (parser.Expr, promapi.Query, bool) {
	expr, ok := node.(parser.Expr)
	if !ok {
		return nil, q, false
	}
	switch n := withoutParentheses(expr).(type) {
	case *parser.NumberLiteral, *parser.StringLiteral, *parser.MatrixSelector:
		return nil, q, false
	case *parser.SubqueryExpr:
		s := selection{from: q.Start, to: q.End}
		s.shift(n.Timestamp, n.OriginalOffset)
		s.from -= n.Range.Milliseconds()
		q.Step = max(cmp.Or(n.Step, time.Minute).Milliseconds(), 1)
		q.Step *= max(s.to-s.from, 0)/q.Step/MaxSteps + 1
		q.Start, q.End = s.from-s.from%q.Step, s.to-s.to%q.Step
		expr = n.Expr
	}
	q.Expr = expr.String()
	return expr, q, true
}

// matchesClosedRange reports whether Duramen returns the old result of a selector or a range function if each
// range includes its start, as in Prometheus 2.
func (c *Checker) matchesClosedRange(ctx context.Context, q promapi.Query, expr parser.Expr, p pair) (bool, error) {
	call, isCall := expr.(*parser.Call)
	_, isSelector := expr.(*parser.VectorSelector)
	readsRange := isCall && slices.Contains(call.Func.ArgTypes, parser.ValueTypeMatrix)
	if !isSelector && !readsRange && expr.Type() != parser.ValueTypeMatrix {
		return false, nil
	}

	shortest := time.Duration(math.MaxInt64)
	widen := func(by time.Duration) {
		parser.Inspect(expr, func(node parser.Node, _ []parser.Node) error {
			switch n := node.(type) {
			case *parser.MatrixSelector:
				n.Range += by
				shortest = min(shortest, n.Range)
			case *parser.SubqueryExpr:
				n.Range += by
				shortest = min(shortest, n.Range)
			}
			return nil
		})
	}
	widen(time.Millisecond)
	q.Expr, q.Lookback = expr.String(), lookback+1
	widen(-time.Millisecond)
	widened, err := c.New.Complete(ctx, q)
	if err != nil {
		return false, err
	}

	t := c.tolerance()
	if len(calls(expr, "rate", "increase", "delta")) > 0 { // The added millisecond also changes the extrapolation.
		t.relative += min(1e-3, 50*float64(time.Millisecond)/float64(shortest))
	}
	if (pair{p.old, c.relabel(widened)}).diff(t) != nil {
		return false, nil
	}
	// A subquery has 2 steps in a closed range, and 1 step in a left-open range.
	probe, err := c.Old.Complete(ctx, promapi.Instant("count_over_time(vector(1)[1m:1m])", q.End-q.End%60_000))
	return len(probe.Series) == 1 && probe.Series[0].Points[0].V == 2, err
}

func isSelection(node parser.Node) bool {
	a, ok := node.(*parser.AggregateExpr)
	return ok && (a.Op == parser.TOPK || a.Op == parser.BOTTOMK || a.Op == parser.LIMITK)
}

func hasSelection(node parser.Node) bool {
	return isSelection(node) || slices.ContainsFunc(parser.Children(node), hasSelection)
}

// isTie reports whether expr had a choice among its input series, and both systems made an equivalent choice.
func isTie(expr parser.Expr, p, input pair, t tolerance) bool {
	a, ok := expr.(*parser.AggregateExpr)
	if !ok || !isSelection(a) {
		return false
	}
	if d := (pair{input.old, p.new}).diff(t); d != nil && d.ExtraSeries+d.ExtraSamples+d.DifferentValues > 0 {
		return false
	}

	before, after, candidates := rank(a, p.old), rank(a, p.new), rank(a, input.old)
	tied := false
	for at, values := range before {
		if !slices.EqualFunc(values, after[at], t.numbers) {
			return false
		}
		k, all := len(values), candidates[at]
		tied = tied || len(all) > k && t.numbers(all[k-1], all[k])
	}
	return tied && len(before) == len(after)
}

type groupStep struct {
	group string
	t     int64
}

func groupOf(a *parser.AggregateExpr, series promapi.Labels) string {
	group := promapi.Labels{}
	for name, value := range series {
		if listed := slices.Contains(a.Grouping, name) || a.Without && name == "__name__"; listed != a.Without {
			group[name] = value
		}
	}
	return group.String()
}

// rank returns the values of each group and step in the order of preference of a.
func rank(a *parser.AggregateExpr, result promapi.Result) map[groupStep][]float64 {
	ranked := map[groupStep][]float64{}
	for _, s := range result.Series {
		at := groupStep{group: groupOf(a, s.Labels)}
		for _, p := range s.Points {
			switch at.t = p.T; a.Op {
			case parser.BOTTOMK:
				p.V = -p.V
			case parser.LIMITK:
				p.V = 0
			}
			ranked[at] = append(ranked[at], p.V)
		}
	}
	for _, values := range ranked {
		slices.Sort(values)
		slices.Reverse(values) // NaN is last.
	}
	return ranked
}

// isRounding reports whether rounding errors explain why expr has different results for equal inputs.
func isRounding(expr parser.Expr, p pair, inputs []pair, relative float64) bool {
	var magnitude float64
	var inexact, histograms bool
	for _, input := range inputs {
		inexact = inexact || input.diff(tolerance{}) != nil
		for _, s := range input.old.Series {
			for _, point := range s.Points {
				histograms = histograms || point.H != nil
				if isFinite(point.V) {
					magnitude = max(magnitude, math.Abs(point.V))
				}
			}
		}
	}
	// If terms cancel, the error is relative to the terms instead of the result.
	cancels := p.diff(tolerance{relative, relative * magnitude}) == nil

	// A step function can turn any error of its input into a jump.
	switch n := expr.(type) {
	case *parser.AggregateExpr:
		sums := n.Op == parser.SUM || n.Op == parser.AVG || n.Op == parser.STDDEV || n.Op == parser.STDVAR
		return sums && cancels && cancelsInGroups(n, p, inputs, relative) || n.Op == parser.COUNT_VALUES && inexact
	case *parser.BinaryExpr:
		sums := n.Op == parser.ADD || n.Op == parser.SUB
		return sums && cancels || inexact && (n.Op.IsComparisonOperator() || n.Op == parser.MOD)
	case *parser.Call:
		steps := []string{"ceil", "floor", "round", "changes", "resets", "histogram_quantile"}
		return inexact && (cancels || !histograms && slices.Contains(steps, n.Func.Name))
	}
	return false
}

// cancelsInGroups reports whether each error of an aggregation is small relative to the terms of its own group and
// step. Both results must have the same series and steps.
func cancelsInGroups(a *parser.AggregateExpr, p pair, inputs []pair, relative float64) bool {
	for _, input := range inputs {
		terms := rank(a, input.old)
		for i, s := range p.old.Series {
			group := groupOf(a, s.Labels)
			for j, point := range s.Points {
				t := tolerance{relative: relative}
				for _, v := range terms[groupStep{group, point.T}] {
					if isFinite(v) {
						t.absolute = max(t.absolute, relative*math.Abs(v))
					}
				}
				if !t.points(point, p.new.Series[i].Points[j]) {
					return false
				}
			}
		}
	}
	return true
}

func withoutParentheses(expr parser.Expr) parser.Expr {
	for {
		p, ok := expr.(*parser.ParenExpr)
		if !ok {
			return expr
		}
		expr = p.Expr
	}
}
