package engine

import (
	"fmt"
	"regexp/syntax"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// The estimate must be within a factor of about two of the compiled program.
func TestEstimateInstructions(t *testing.T) {
	for _, pattern := range []string{
		"abc", "(a|bc)*d+e?", "[a-z0-9_]{3,40}", "(a.){1000}", "((x{10}){10}y){10}", ".*foo.*", "(?i:abc)", "a{5,}", "",
		strings.Repeat("host-1|", 1000) + "x",
	} {
		re, err := syntax.Parse(pattern, syntax.Perl|syntax.DotNL)
		require.NoError(t, err)
		estimate := estimateInstructions(re)
		prog, err := syntax.Compile(re.Simplify())
		require.NoError(t, err)
		require.GreaterOrEqual(t, 2*estimate+10, len(prog.Inst), pattern)
		require.LessOrEqual(t, estimate, 2*len(prog.Inst)+10, pattern)
	}
}

// Unescaped dots in a long list of host names must not count as repetitions.
func TestRegexCostAcceptsHostNamesWithDots(t *testing.T) {
	var names strings.Builder // All names have different prefixes.
	for n := range 40_000 {
		fmt.Fprintf(&names, "%s.rack.zone.example|", strconv.FormatInt(int64(n)*7919%40_000, 36))
	}
	var c regexCost
	c.add(names.String())
	require.NoError(t, c.err())
}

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
		require.LessOrEqual(t, countOperators(query), want+1, query)
		require.GreaterOrEqual(t, countOperators(query), want, query)
	}
	many := "x" + strings.Repeat(" or x", MaxOperators-1)
	require.Less(t, countOperators(many), MaxOperators)
	require.Zero(t, countOperators(`{__name__=~"`+strings.Repeat("a|", 100_000)+`b"}`))
}
