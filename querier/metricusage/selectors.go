package metricusage

import (
	"slices"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/duramendb/duramen/tenant"
)

const (
	// maxPatternBytes limits a recorded regular expression. A selector with a longer one is recorded as
	// a selector without a name.
	maxPatternBytes = 16 << 10
	// maxSelectorBytes is the length to which a selector without a name is truncated.
	maxSelectorBytes = 500
)

// targetOf returns the metrics that a selector reads. It considers only one matcher on the name, so
// the result may include too many metrics, but never too few. The text of an unnamed target is empty.
func targetOf(matchers []*labels.Matcher) target {
	t := target{kind: unnamed}
	for _, m := range matchers {
		switch {
		case m.Name != model.MetricNameLabel:
		case m.Type == labels.MatchEqual:
			return target{byName, m.Value}
		case m.Type == labels.MatchRegexp && len(m.Value) <= maxPatternBytes && !tenant.MatchesAnyName(m):
			t = target{byPattern, m.Value}
		}
	}
	return t
}

// NamesOneMetric reports whether a selector has an equality matcher on the metric name.
func NamesOneMetric(matchers []*labels.Matcher) bool { return targetOf(matchers).kind == byName }

func formatSelector(matchers []*labels.Matcher) string {
	return truncate((&parser.VectorSelector{LabelMatchers: matchers}).String(), maxSelectorBytes)
}

// VisitSelectors calls visit with the matchers of each selector that an expression reads. It includes
// the series that the function info reads implicitly. visit must not modify the matchers.
func VisitSelectors(node parser.Node, visit func([]*labels.Matcher)) {
	// The common nodes have their own cases, because parser.ChildrenIter allocates memory.
	switch n := node.(type) {
	case nil, *parser.NumberLiteral, *parser.StringLiteral:
	case *parser.VectorSelector:
		visit(n.LabelMatchers)
	case *parser.MatrixSelector:
		VisitSelectors(n.VectorSelector, visit)
	case *parser.StepInvariantExpr:
		VisitSelectors(n.Expr, visit)
	case *parser.ParenExpr:
		VisitSelectors(n.Expr, visit)
	case *parser.AggregateExpr:
		VisitSelectors(n.Expr, visit)
		VisitSelectors(n.Param, visit)
	case *parser.BinaryExpr:
		VisitSelectors(n.LHS, visit)
		VisitSelectors(n.RHS, visit)
	case *parser.Call:
		args := n.Args
		if n.Func.Name == "info" {
			visit(infoMatchers(args))
			args = args[:1]
		}
		for _, arg := range args {
			VisitSelectors(arg, visit)
		}
	default:
		for _, child := range parser.Children(node) {
			VisitSelectors(child, visit)
		}
	}
}

// infoMatchers returns the matchers for the info series that a call of info reads. As in Prometheus,
// the default is target_info, and negative matchers on the name select among all info metrics.
func infoMatchers(args parser.Expressions) []*labels.Matcher {
	var names []*labels.Matcher
	for _, arg := range args[1:] {
		VisitSelectors(arg, func(matchers []*labels.Matcher) { names = append(names, matchers...) })
	}
	names = slices.DeleteFunc(names, func(m *labels.Matcher) bool { return m.Name != model.MetricNameLabel })

	isPositive := func(m *labels.Matcher) bool { return m.Type == labels.MatchEqual || m.Type == labels.MatchRegexp }
	switch {
	case len(names) == 0:
		return append(names, labels.MustNewMatcher(labels.MatchEqual, model.MetricNameLabel, "target_info"))
	case !slices.ContainsFunc(names, isPositive):
		return append(names, labels.MustNewMatcher(labels.MatchRegexp, model.MetricNameLabel, ".+_info"))
	default:
		return names
	}
}
