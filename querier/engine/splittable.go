package engine

import (
	"slices"
	"strings"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"
)

// orderSensitiveAggregations are the aggregations whose result can depend on the order of their
// input series, through floating-point rounding or through tie-breaking.
var orderSensitiveAggregations = []parser.ItemType{
	parser.SUM, parser.AVG, parser.STDDEV, parser.STDVAR, parser.TOPK, parser.BOTTOMK, parser.LIMITK,
}

// isSplittable reports whether a range query yields the same result if its time range is evaluated
// in parts. This requires that the value at each step depends only on the step's time and on the
// samples around it. Expressions without a selector are reported as not splittable.
func isSplittable(text string, e parser.Expr) bool {
	for item := range lex(text) {
		switch item.Typ {
		// These can refer to the start, end or length of the whole query.
		case parser.AT, parser.START, parser.END, parser.RANGE:
			return false
		}
	}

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
		case *parser.AggregateExpr:
			splittable = splittable &&
				!(slices.Contains(orderSensitiveAggregations, n.Op) && orderDependsOnRange(n.Expr))
		}
		return nil
	})
	return selects && splittable
}

// hasMergeableAnnotations reports whether a range query for e can be split by time without changing
// the warnings and infos that histogram_quantile produces. That requires e to call
// histogram_quantile exactly once, outside any subquery or step-invariant expression.
func hasMergeableAnnotations(e parser.Expr) bool {
	const name = "histogram_quantile"
	calls := strings.Count(e.String(), name)
	parser.Inspect(e, func(node parser.Node, _ []parser.Node) error {
		switch node.(type) {
		case *parser.SubqueryExpr, *parser.StepInvariantExpr:
			calls += strings.Count(node.String(), name)
		}
		return nil
	})
	return calls == 1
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
