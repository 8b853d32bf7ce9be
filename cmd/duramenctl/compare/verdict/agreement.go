package verdict

import (
	"context"
	"errors"
	"slices"

	"github.com/prometheus/common/model"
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

	// An alert that does not fire is also empty if Duramen lacks its input.
	for _, s := range selections(expr, q.Start, q.End) {
		n, err := c.countSamples(ctx, s)
		if err != nil {
			return v, err
		}
		if n.complete {
			continue
		}
		// The engines can disagree about a sample at the edge of the range, so the raw samples decide.
		if v.Samples, err = c.diffSamples(ctx, []selection{s}); err != nil {
			return v, err
		}
		if v.Samples != nil {
			v.Status, v.Cause = Different, Data
			v.Message = "The results are equal, but their input is not. The stored samples differ."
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

// sampleCounts is the result of counting the samples of each selected series in both systems.
type sampleCounts struct {
	bothHaveData bool
	complete     bool // true if Duramen has each old series, with at least as many samples
}

// countSamples is much cheaper than diffSamples. It returns the zero value if a system cannot count the samples,
// for example because two series differ only in their metric name.
func (c *Checker) countSamples(ctx context.Context, s selection) (sampleCounts, error) {
	n, ok := c.counts[s]
	if ok {
		return n, nil
	}
	p, err := c.queryBoth(ctx, promapi.Instant("count_over_time("+s.matrix()+")", s.to))
	if err != nil && !promapi.IsRejected(err) && !errors.Is(err, promapi.ErrTooLarge) {
		return n, err
	}
	if err == nil {
		n = sampleCounts{bothHaveData: len(p.old.Series) > 0 && len(p.new.Series) > 0, complete: true}
		// MetricsQL can keep the metric name.
		before := withoutLabels(p.old.Series, model.MetricNameLabel)
		for a, b := range align(before, p.new.Series, func(s *promapi.Series) string { return s.Name }) {
			if a != nil && (b == nil || b.Points[0].V < a.Points[0].V) {
				n.complete = false
			}
		}
	}
	if c.counts == nil {
		c.counts = map[selection]sampleCounts{}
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
