package verdict

import (
	"context"
	"math"
	"slices"
	"strings"
	"time"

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
	try("drops NaN values", withoutNaN)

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
	message := "MetricsQL " + strings.Join(reasons, ", and ") + "."
	if len(p.old.Series) > 0 && len(p.new.Series) == 0 {
		message += " The result is empty in Duramen, so review the query before the cutover."
	}
	return message
}

// checkSharedOperations evaluates, at one step, the selectors and aggregations that have the same values in
// MetricsQL and PromQL. It returns an unexplainedError if one of them differs for equal input.
func (c *Checker) checkSharedOperations(ctx context.Context, node parser.Node, at int64) error {
	// VictoriaMetrics evaluates the latest steps at an earlier time (-search.latencyOffset).
	if time.Since(time.UnixMilli(at)) < time.Minute {
		return nil
	}
	var err error
	switch n := node.(type) {
	case *parser.MatrixSelector, *parser.SubqueryExpr:
		return nil
	case *parser.VectorSelector:
		err = c.checkSharedOperation(ctx, n, nil, at)
	case *parser.AggregateExpr:
		if slices.Contains([]parser.ItemType{parser.SUM, parser.AVG, parser.MIN, parser.MAX, parser.COUNT}, n.Op) {
			err = c.checkSharedOperation(ctx, n, n.Expr, at)
		}
	}
	for _, child := range parser.Children(node) {
		if err == nil {
			err = c.checkSharedOperations(ctx, child, at)
		}
	}
	return err
}

func (c *Checker) checkSharedOperation(ctx context.Context, expr, operand parser.Expr, at int64) error {
	t := tolerance{relative: max(c.Tolerance, victoriaPrecision)}
	p, err := c.queryBoth(ctx, promapi.Instant(expr.String(), at))
	if d := diffSeries(p.old.Series, withoutNaN(p.new.Series), t); err != nil || d == nil || d.DifferentValues == 0 {
		return err
	}
	if operand != nil {
		input, err := c.queryBoth(ctx, promapi.Instant(operand.String(), at))
		if err != nil || input.diff(t) != nil || isRounding(expr, p, []pair{input}, t.relative) {
			return err
		}
	}
	return &unexplainedError{expr}
}

func withoutNaN(all []promapi.Series) []promapi.Series {
	return withoutPoints(all, func(p promapi.Point) bool { return math.IsNaN(p.V) })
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
