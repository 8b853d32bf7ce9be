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
      - pattern: '\[\d+y\]'
        reason: Use a recording rule.
`)
	require.NoError(t, l.Reload())
	require.Empty(t, l.BlockedQueries("b"))

	for setting, want := range map[string]string{
		"[{reason: slow}]": "entry 1 has no pattern",
		"[{pattern: '('}]": "pattern of entry 1",
		"[{patern: up}]":   `entry 1 has the unknown key "patern"`,
		"[up]":             "must be a list of mappings",
	} {
		write("overrides: {a: {blocked_queries: " + setting + "}}")
		require.ErrorContains(t, l.Reload(), want)
		require.Equal(t, `\[\d+y\]`, l.BlockedQueries("a")[0].Pattern.String())
		require.Equal(t, "Use a recording rule.", l.BlockedQueries("a")[0].Reason)
	}

	write("overrides: {a: {blocked_queries: []}}")
	require.NoError(t, l.Reload())
	require.Empty(t, l.BlockedQueries("a"))
}
