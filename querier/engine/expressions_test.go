package engine

import (
	"runtime"
	"strconv"
	"strings"
	"testing"

	"github.com/prometheus/prometheus/promql/parser"
	"github.com/stretchr/testify/require"
)

func TestCountOperators(t *testing.T) {
	for query, want := range map[string]int{
		"":                             0,
		"up":                           0,
		`up{a="((((", b!="+", c=~"-"}`: 0,
		`sum by (a) (rate(x[5m]))`:     4,
		"a + b * -c":                   3,
		"# ((((\n1":                    0,
		"x[5m:1m] @ 1":                 1,
		"((":                           2,
	} {
		require.LessOrEqual(t, shapeOf(query).operators, want+1, query)
		require.GreaterOrEqual(t, shapeOf(query).operators, want, query)
	}
	many := "x" + strings.Repeat(" or x", MaxOperators-1)
	require.Less(t, shapeOf(many).operators, MaxOperators)
	require.Zero(t, shapeOf(`{__name__=~"`+strings.Repeat("a|", 100_000)+`b"}`).operators)
}

// Each expression grows until it is rejected. The test measures allocations, because they do not depend on
// the machine, and because the parser and the printer spend their time on copying.
func TestAcceptedExpressionsAreCheapToParseAndFormat(t *testing.T) {
	repeat := strings.Repeat
	for name, expression := range map[string]func(n int) string{
		"nested name": func(n int) string { return repeat("(", 299) + repeat("x", n) + repeat(")", 299) },
		"nested string": func(n int) string {
			return repeat("sum(", 99) + `{a="` + repeat("x", n) + `"}` + repeat(")", 99)
		},
		"long operand":   func(n int) string { return repeat("x", n) + repeat("+1", 1999) },
		"many matchers":  func(n int) string { return repeat("-", 50) + "x{" + repeat(`a!="",`, n) + "}" },
		"repeated names": func(n int) string { return repeat("x", n) + "{" + repeat(`"y",`, n) + "}" },
		"common labels": func(n int) string {
			return "x * on # comment\n(" + repeat("or,", n) + ") group_left(" + repeat("or,", n) + ") y"
		},
	} {
		for n := 1; CheckExpressions(expression(n)) == nil; n *= 4 {
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			if expr, err := parser.NewParser(parser.Options{}).ParseExpr(expression(n)); err == nil {
				require.NotEmpty(t, expr.String())
				if CheckFormatting(expression(n)) == nil {
					require.NotEmpty(t, parser.Prettify(expr))
				}
			}
			runtime.ReadMemStats(&after)
			require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(3*maxCopiedBytes), "%s, size %d", name, n)
		}
	}
}

func TestMatcherCostIsChargedOnlyForMatchers(t *testing.T) {
	slow := strconv.Quote(strings.Repeat("(?:.*.?){1000}", 3))
	require.ErrorContains(t, CheckExpressions("m{v=~"+slow+"}"), "too expensive to match")
	require.ErrorContains(t, CheckExpressions("", "m{v!~ # comment\n"+slow+"}"), "too expensive to match")
	require.NoError(t, CheckExpressions("m{v="+slow+"}"))
}

func TestPatternOfLabelReplaceIsCheckedWithItsAnchors(t *testing.T) {
	query := `label_replace(m, "a", "b", "c", ")(?:` + strings.Repeat("a{1000}", 500) + `")`
	require.ErrorContains(t, CheckExpressions(query), "too large")
}

func TestListsAreLimited(t *testing.T) {
	require.ErrorIs(t, CheckExpressions("x{"+strings.Repeat(`a="b",`, maxListItems+1)+"}"), errTooManyItems)
	require.ErrorIs(t, CheckExpressions("sum by ("+strings.Repeat("a,", maxListItems+1)+") (x)"), errTooManyItems)
}
