package verdict

import (
	"math"
	"slices"
	"strings"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/duramendb/duramen/cmd/duramenctl/compare/promapi"
)

// explainMetricsQL names the rules of MetricsQL that apply to a mismatch. The raw samples must be equal.
func explainMetricsQL(expr parser.Expr, p pair, t tolerance) string {
	var reasons []string
	// try keeps an adjustment of both results if it changes the difference.
	d := p.diff(t)
	try := func(reason string, adjust func([]promapi.Series) []promapi.Series) {
		before, after := adjust(p.old.Series), adjust(p.new.Series)
		if next := diffSeries(before, after, t); d != nil && (next == nil || next.String() != d.String()) {
			p.old.Series, p.new.Series, d = before, after, next
			reasons = append(reasons, reason)
		}
	}
	try("keeps metric names in other cases than PromQL", func(all []promapi.Series) []promapi.Series {
		return withoutLabels(all, model.MetricNameLabel)
	})
	try("drops NaN values", func(all []promapi.Series) []promapi.Series {
		return withoutPoints(all, func(p promapi.Point) bool { return math.IsNaN(p.V) })
	})

	extrapolating := calls(expr, "rate", "increase", "delta")
	preceding := calls(expr, "irate", "idelta", "changes", "resets")
	switch {
	case d == nil:
	case p.diff(tolerance{relative: victoriaPrecision}) == nil:
		reasons = append(reasons, "reads values with 12 significant digits")
	case len(extrapolating) > 0:
		reasons = append(reasons,
			"reads the sample before the range and does not extrapolate in "+strings.Join(extrapolating, ", "))
	case len(preceding) > 0:
		reasons = append(reasons, "reads the sample before the range in "+strings.Join(preceding, ", "))
	default:
		reasons = append(reasons, "has its own rules for lookback, ties, rounding and some functions")
	}
	return "MetricsQL " + strings.Join(reasons, ", and ") + "."
}

// calls returns the given functions that occur in expr.
func calls(expr parser.Expr, functions ...string) (found []string) {
	parser.Inspect(expr, func(node parser.Node, _ []parser.Node) error {
		if call, ok := node.(*parser.Call); ok && slices.Contains(functions, call.Func.Name) {
			found = append(found, call.Func.Name)
		}
		return nil
	})
	slices.Sort(found)
	return slices.Compact(found)
}
