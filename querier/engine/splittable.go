package engine

import (
	"slices"
	"strings"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/duramendb/duramen/querier/eval/array"
)

// orderSensitiveAggregations are the aggregations whose result can depend on the order of their
// input series, through floating-point rounding or through tie-breaking.
var orderSensitiveAggregations = []parser.ItemType{
	parser.SUM, parser.AVG, parser.STDDEV, parser.STDVAR, parser.TOPK, parser.BOTTOMK, parser.LIMITK,
}

// checkedAggregations are the order-sensitive aggregations for which package eval can check during
// the evaluation that the order made no difference.
var checkedAggregations = []parser.ItemType{parser.SUM, parser.TOPK, parser.BOTTOMK}

// isSplittable reports whether a range query yields the same result if its time range is evaluated
// in parts, each of which is prepared as a query of its own.
//
// If orderSensitive finds aggregations in e, each evaluation must also check them.
func isSplittable(text string, e parser.Expr) bool {
	for item := range lex(text) {
		switch item.Typ {
		// These can refer to the start, end or length of the whole query.
		case parser.AT, parser.START, parser.END, parser.RANGE:
			return false
		}
	}

	for n := range orderSensitive(e) {
		if !slices.Contains(checkedAggregations, n.Op) {
			return false
		}
	}
	return hasIndependentSteps(e)
}

// hasIndependentSteps reports whether the value at each step depends only on the step's time, on the samples
// around it, and on the order of series. It returns false for an expression without a selector.
func hasIndependentSteps(e parser.Expr) bool {
	selects, splittable := false, true
	parser.Inspect(e, func(node parser.Node, path []parser.Node) error {
		// Within a range, the Prometheus engine rejects series whose labels become equal, even if
		// their samples are far apart in time. Evaluating only a part could miss that error.
		inRange := slices.ContainsFunc(path, func(n parser.Node) bool {
			switch n.(type) {
			case *parser.MatrixSelector, *parser.SubqueryExpr:
				return true
			}
			return false
		})
		switch n := node.(type) {
		case *parser.VectorSelector:
			selects = true
			named := slices.ContainsFunc(n.LabelMatchers, func(m *labels.Matcher) bool {
				return m.Name == model.MetricNameLabel && m.Type == labels.MatchEqual
			})
			splittable = splittable && !n.Anchored && !n.Smoothed && (named || !inRange)
		case *parser.BinaryExpr:
			splittable = splittable && (n.Op != parser.LOR || !inRange)
		case *parser.Call:
			splittable = splittable && n.Func.Name != "info" && (!strings.HasPrefix(n.Func.Name, "label_") || !inRange)
		}
		return nil
	})
	return selects && splittable
}

// hasVaryingParameter reports whether the parameter of an aggregation in e can differ between steps, in a way
// that makes the aggregation depend on the time range. Prometheus quotes the extremes of an invalid quantile or
// ratio in its warning. It also evaluates the parameter only at the first step if the operand is step-invariant.
func hasVaryingParameter(e parser.Expr) (found bool) {
	parser.Inspect(e, func(node parser.Node, path []parser.Node) error {
		n, ok := node.(*parser.AggregateExpr)
		if !ok || n.Param == nil || n.Op == parser.COUNT_VALUES {
			return nil
		}
		_, constant := array.ConstantValue(n.Param)
		invariant := slices.ContainsFunc(path, func(parent parser.Node) bool {
			_, is := parent.(*parser.StepInvariantExpr)
			return is
		})
		found = found || !constant && (invariant || n.Op == parser.QUANTILE || n.Op == parser.LIMIT_RATIO)
		return nil
	})
	return found
}

// isOrderSensitive reports whether the result of an aggregation can depend on the time range of the
// query, because the order of its input series does.
func isOrderSensitive(e *parser.AggregateExpr) bool {
	return slices.Contains(orderSensitiveAggregations, e.Op) && orderDependsOnRange(e.Expr)
}

// orderSensitive returns the set of aggregations in e for which isOrderSensitive is true. The result is
// never nil, because the evaluation may add to it.
func orderSensitive(e parser.Expr) map[*parser.AggregateExpr]bool {
	return findAggregations(e, isOrderSensitive)
}

// withRandomInput returns the set of aggregations in e whose input has a random order in the Prometheus engine.
// The result for any order is correct for them.
func withRandomInput(e parser.Expr) map[*parser.AggregateExpr]bool {
	return findAggregations(e, func(n *parser.AggregateExpr) bool { return hasRandomOrder(n.Expr) })
}

func findAggregations(e parser.Expr, matches func(*parser.AggregateExpr) bool) map[*parser.AggregateExpr]bool {
	found := map[*parser.AggregateExpr]bool{}
	parser.Inspect(e, func(node parser.Node, _ []parser.Node) error {
		if n, ok := node.(*parser.AggregateExpr); ok && matches(n) {
			found[n] = true
		}
		return nil
	})
	return found
}

// onlyCall returns the call in e of a function whose name starts with prefix. It returns nil unless
// there is exactly one such call, outside any subquery or step-invariant expression. The annotations
// of such a call can be reproduced if the query is split by time.
func onlyCall(e parser.Expr, prefix string) (call *parser.Call) {
	calls := 0
	parser.Inspect(e, func(node parser.Node, path []parser.Node) error {
		n, ok := node.(*parser.Call)
		if !ok || !strings.HasPrefix(n.Func.Name, prefix) {
			return nil
		}
		call = n
		calls++
		for _, parent := range path {
			switch parent.(type) {
			case *parser.SubqueryExpr, *parser.StepInvariantExpr:
				calls++
			}
		}
		return nil
	})
	if calls != 1 {
		return nil
	}
	return call
}

// orderDependsOnRange reports whether an expression may return its series in a different order if
// it is evaluated over a different time range. For example, this is true for sum, which orders its
// groups by their first input series. It is false for a selector, whose series are sorted by
// labels, and for operators that guarantee no order anyway.
func orderDependsOnRange(e parser.Expr) bool {
	switch n := e.(type) {
	case *parser.AggregateExpr:
		return !slices.Contains([]parser.ItemType{
			parser.TOPK, parser.BOTTOMK, parser.LIMITK, parser.LIMIT_RATIO, parser.COUNT_VALUES,
		}, n.Op)
	case *parser.ParenExpr:
		return orderDependsOnRange(n.Expr)
	case *parser.UnaryExpr: // The order is arbitrary if label sets become equal, and unchanged otherwise.
		return true
	case *parser.SubqueryExpr:
		return orderDependsOnRange(n.Expr)
	// Functions over a subquery keep its order. label_replace and label_join behave like a
	// UnaryExpr.
	case *parser.Call:
		return strings.HasPrefix(n.Func.Name, "label_") || slices.ContainsFunc(n.Args, func(arg parser.Expr) bool {
			_, subquery := arg.(*parser.SubqueryExpr)
			return subquery && orderDependsOnRange(arg)
		})
	}
	return false
}

// hasRandomOrder reports whether the Prometheus engine returns the series of e in a random order in a range query.
// It collects the result of a binary operator in a map. A false result may be wrong.
func hasRandomOrder(e parser.Expr) bool {
	switch n := e.(type) {
	case *parser.AggregateExpr:
		return hasRandomOrder(n.Expr)
	case *parser.ParenExpr:
		return hasRandomOrder(n.Expr)
	case *parser.BinaryExpr:
		return true
	}
	return false
}
