package tenant

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestBlockedQueriesAreReloaded(t *testing.T) {
	l, write := newTestLimits(t, `
overrides:
  a:
    blocked_queries:
      - pattern: '(?:)\[\d+y\]'
        reason: Use a recording rule.
`)
	require.NoError(t, l.Reload())
	require.Empty(t, l.For("b").BlockedQueries)

	for setting, want := range map[string]string{
		"[{reason: slow}]": "entry 1 has no pattern",
		"[{pattern: '('}]": "pattern of entry 1",
		"[{patern: up}]":   `entry 1 has the unknown key "patern"`,
		"[up]":             "must be a list of mappings",
	} {
		write("overrides: {a: {blocked_queries: " + setting + "}}")
		require.ErrorContains(t, l.Reload(), want)
		require.Equal(t, `(?:)\[\d+y\]`, l.For("a").BlockedQueries[0].Pattern)
		require.Equal(t, "Use a recording rule.", l.For("a").BlockedQueries[0].Reason)
	}

	write("overrides: {a: {blocked_queries: []}}")
	require.NoError(t, l.Reload())
	require.Empty(t, l.For("a").BlockedQueries)
}

func TestBlockedQueriesHaveTheMeaningOfMimir(t *testing.T) {
	for _, tc := range []struct{ entry, blocked, allowed string }{
		{`pattern: 'sum(rate(m{a="1"}[1m]))'`, `sum( rate(m{a="1"}[60s]) )`, `sum(rate(m{a="1"}[1m])) > 1`},
		{`pattern: " up\n", regex: false`, "up", "sum(up)"},
		{`pattern: 'a|b.*', regex: true`, "b\n+ 1", "ab"},
		{`pattern: 'sum(up)', regex: true`, "sum(up)", "up"},
		{`pattern: '(?:)a|b'`, "sum(b)", "sum(c)"},
	} {
		list, err := BlockedQueries("[{" + tc.entry + "}]").parse()
		require.NoError(t, err)
		require.True(t, list[0].Matches(tc.blocked, CanonicalQuery(tc.blocked)), tc.entry)
		require.False(t, list[0].Matches(tc.allowed, CanonicalQuery(tc.allowed)), tc.entry)
	}

	// These patterns block other queries in release 0.2.0 than in Mimir.
	for _, pattern := range []string{"slow", ".*", `rate\(m`, `m{a=~".*"}`, "node[12]", "(slow)", "^m$"} {
		file := "overrides: {a: {blocked_queries: [{pattern: '" + pattern + "'}]}}"
		_, err := ParseOverrides([]byte(file), DefaultValues())
		require.ErrorContains(t, err, "add regex: false", pattern)
	}
}
