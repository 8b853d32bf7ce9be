package engine

import (
	"slices"
	"strings"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"
)

// orderMatters are aggregations whose value may depend on the order of their series: by the last bit, or by who is first of equals.
var orderMatters = []parser.ItemType{
	parser.SUM, parser.AVG, parser.STDDEV, parser.STDVAR, parser.TOPK, parser.BOTTOMK, parser.LIMITK,
}

// evaluatedByStep reports whether the value of an expression at a step depends on nothing but the step and the samples around it.
func evaluatedByStep(text string, e parser.Expr) bool {
	for item := range lex(text) {
		switch item.Typ {
		case parser.AT, parser.START, parser.END, parser.RANGE: // of the query
			return false
		}
	}
	selects, alike := false, true
	parser.Inspect(e, func(node parser.Node, path []parser.Node) error {
		// The engine refuses series that become equal without their names, however far apart in time they are.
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
			alike = alike && !n.Anchored && !n.Smoothed && (named || !inRange)
		case *parser.BinaryExpr:
			alike = alike && (n.Op != parser.LOR || !inRange)
		case *parser.Call:
			alike = alike && n.Func.Name != "info" && (!strings.HasPrefix(n.Func.Name, "label_") || !inRange)
		case *parser.AggregateExpr:
			alike = alike && !(slices.Contains(orderMatters, n.Op) && orderedByGroup(n.Expr))
		}
		return nil
	})
	return selects && alike
}

// notesByStep reports whether what the engine notes about histogram_quantile is about one call, which is evaluated once for each step.
func notesByStep(e parser.Expr) bool {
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

// orderedByGroup reports whether the order of an expression's series depends on the time asked for, as that in which groups have their
// first series. Selectors have the order of labels, and what the engine computes step by step has any.
func orderedByGroup(e parser.Expr) bool {
	switch n := e.(type) {
	case *parser.AggregateExpr:
		return !slices.Contains([]parser.ItemType{
			parser.TOPK, parser.BOTTOMK, parser.LIMITK, parser.LIMIT_RATIO, parser.COUNT_VALUES,
		}, n.Op)
	case *parser.ParenExpr:
		return orderedByGroup(n.Expr)
	case *parser.UnaryExpr: // any order when series have become equal, else that of before
		return true
	case *parser.SubqueryExpr:
		return orderedByGroup(n.Expr)
	case *parser.Call: // functions over a subquery keep the order, label_replace and label_join are as UnaryExpr
		return strings.HasPrefix(n.Func.Name, "label_") || slices.ContainsFunc(n.Args, func(arg parser.Expr) bool {
			_, subquery := arg.(*parser.SubqueryExpr)
			return subquery && orderedByGroup(arg)
		})
	}
	return false
}
