package delta

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"
)

// Rewrite returns a query that equals the given query for cumulative series, and that sums deltas. expr is the
// expression that the engine has prepared from query, in which all durations are resolved.
//
// The results of the rewritten functions lack the Label, so that they match series of other kinds.
func Rewrite(query string, expr parser.Expr) string {
	var calls []*parser.Call
	parser.Inspect(expr, func(node parser.Node, _ []parser.Node) error {
		if call, ok := node.(*parser.Call); ok && Misreads(call.Func.Name) && selectorOf(call.Args[0]) != nil {
			calls = append(calls, call)
		}
		return nil
	})
	slices.SortFunc(calls, func(a, b *parser.Call) int { return cmp.Compare(a.PosRange.Start, b.PosRange.Start) })

	var b strings.Builder
	copied := 0
	for _, call := range calls {
		b.WriteString(query[copied:call.PosRange.Start])
		b.WriteString(rewriteCall(call.Func.Name, selectorOf(call.Args[0])))
		copied = int(call.PosRange.End)
	}
	b.WriteString(query[copied:])
	return b.String()
}

// selectorOf returns the range selector that expr consists of, or nil if expr is a subquery.
func selectorOf(expr parser.Expr) *parser.MatrixSelector {
	switch e := expr.(type) {
	case *parser.ParenExpr:
		return selectorOf(e.Expr)
	case *parser.StepInvariantExpr:
		return selectorOf(e.Expr)
	case *parser.MatrixSelector:
		return e
	}
	return nil
}

func rewriteCall(function string, selector *parser.MatrixSelector) string {
	deltas, seconds := restrict(selector, labels.MatchEqual), selector.Range.Seconds()
	var sum string
	switch function {
	case "increase":
		sum = fmt.Sprintf("sum_over_time(%s)", deltas)
	case "resets":
		sum = fmt.Sprintf("count_over_time(%s) * 0", deltas)
	default: // For overlapping deltas, the distance of the last two samples has no meaning, so irate equals rate.
		sum = fmt.Sprintf("sum_over_time(%s) / %s", deltas, strconv.FormatFloat(seconds, 'f', -1, 64))
	}
	// The outer sum has two terms only while a sender changes its temporality.
	others := restrict(selector, labels.MatchNotEqual)
	return fmt.Sprintf("(sum without (%s) (%s(%s) or %s))", Label, function, others, sum)
}

// restrict returns a copy of selector with a matcher of the given type for the Label.
func restrict(selector *parser.MatrixSelector, match labels.MatchType) *parser.MatrixSelector {
	matrix, vector := *selector, *selector.VectorSelector.(*parser.VectorSelector)
	vector.LabelMatchers = append(slices.Clip(vector.LabelMatchers), labels.MustNewMatcher(match, Label, Value))
	if match == labels.MatchEqual { // The sum is exact, and sum_over_time does not allow these modifiers.
		vector.Anchored, vector.Smoothed = false, false
	}
	matrix.VectorSelector = &vector
	return &matrix
}
