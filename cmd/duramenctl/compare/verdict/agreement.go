package verdict

import (
	"context"
	"slices"

	"github.com/prometheus/prometheus/promql/parser"

	"github.com/duramendb/duramen/cmd/duramenctl/compare/promapi"
)

// checkAgreement returns the verdict of a query whose results have the same series and values.
func (c *Checker) checkAgreement(ctx context.Context, q promapi.Query, expr parser.Expr, p pair) (Verdict, error) {
	if q.Step == 0 && !sameOrder(expr, p, c.tolerance()) {
		return Verdict{Status: Different, Cause: Evaluation, Message: "The order of the series differs."}, nil
	}
	v := Verdict{Status: Equal}
	if len(p.old.Series) == 0 {
		v.Status = Empty
	}
	if expr == nil || v.Status == Equal && !hasFilter(expr) {
		return v, nil
	}

	// An alert that does not fire is also empty if Duramen lacks its input. The last step reveals a writer that
	// has stopped during the range.
	for _, s := range append(selections(expr, q.End, q.End), selections(expr, q.Start, q.End)...) {
		n, err := c.countSeries(ctx, s)
		if err != nil {
			return v, err
		}
		if n.new >= n.old {
			continue
		}
		// The engines can disagree about a series at the edge of the range, so the samples decide.
		if v.Samples, err = c.diffSamples(ctx, []selection{s}); err != nil {
			return v, err
		}
		if v.Samples != nil {
			v.Status, v.Cause = Different, Data
			v.Message = "The results are equal, but Duramen lacks input series. The stored samples differ."
			break
		}
	}
	return v, nil
}

// hasFilter reports whether an expression has a threshold or a set operator.
func hasFilter(node parser.Node) bool {
	b, ok := node.(*parser.BinaryExpr)
	return ok && (b.Op.IsComparisonOperator() || b.Op.IsSetOperator()) ||
		slices.ContainsFunc(parser.Children(node), hasFilter)
}

type seriesCount struct{ old, new float64 }

func (c *Checker) countSeries(ctx context.Context, s selection) (seriesCount, error) {
	n, ok := c.counts[s]
	if ok {
		return n, nil
	}
	p, err := c.queryBoth(ctx, promapi.Instant("count(last_over_time("+s.matrix()+"))", s.to))
	if err != nil {
		return n, err
	}
	if len(p.old.Series) > 0 {
		n.old = p.old.Series[0].Points[0].V
	}
	if len(p.new.Series) > 0 {
		n.new = p.new.Series[0].Points[0].V
	}
	if c.counts == nil {
		c.counts = map[selection]seriesCount{}
	}
	c.counts[s] = n
	return n, nil
}

// sameOrder reports whether two instant results have the same order, if expr defines one. Ties may have any order.
func sameOrder(expr parser.Expr, p pair, t tolerance) bool {
	call, ok := withoutParentheses(expr).(*parser.Call)
	if !ok || !slices.Contains([]string{"sort", "sort_desc", "sort_by_label", "sort_by_label_desc"}, call.Func.Name) {
		return true
	}
	received := func(r promapi.Result) []promapi.Series {
		return slices.SortedFunc(slices.Values(r.Series), func(a, b promapi.Series) int {
			return a.Position - b.Position
		})
	}
	return slices.EqualFunc(received(p.old), received(p.new), func(a, b promapi.Series) bool {
		if len(call.Args) == 1 {
			return t.points(a.Points[0], b.Points[0])
		}
		return !slices.ContainsFunc(call.Args[1:], func(arg parser.Expr) bool {
			name, ok := withoutParentheses(arg).(*parser.StringLiteral)
			return ok && a.Labels[name.Val] != b.Labels[name.Val]
		})
	})
}
