package main

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// maxDashboardBytes lets a dashboard fit into a ConfigMap with client-side apply, which copies the
// object into an annotation of at most 256 KiB.
const maxDashboardBytes = 200_000

func TestDashboardsAreUpToDate(t *testing.T) {
	generated, err := generate()
	require.NoError(t, err)
	require.NotEmpty(t, generated)
	committed, err := filepath.Glob(filepath.Join(outputDir, "*"))
	require.NoError(t, err)
	require.ElementsMatch(t, slices.Collect(maps.Keys(generated)), committed)

	for path, want := range generated {
		got, err := os.ReadFile(path)
		require.NoError(t, err)
		require.Equal(t, string(want), string(got), "run: go generate ./deploy/grafana/...")
		require.Less(t, len(got), maxDashboardBytes, path)
	}
}

func TestExpandAddsMatchersToEverySelector(t *testing.T) {
	require.Equal(t,
		`rate(duramen_a{j="$j", code=~"5.."}[$__rate_interval]) / on (group) up{j="$j"}`,
		expand(`rate(duramen_a{code=~"5.."}[]) / on (group) up`, `j="$j"`))
}

func TestLintRejectsMisleadingPanels(t *testing.T) {
	for want, panels := range map[string][]panel{
		"has 5 panels":  make([]panel, 5),
		"unknown unit":  {{Unit: "seconds"}},
		"use none":      {{Unit: "s", Empty: "All checks pass"}},
		"hides missing": {{Unit: "s", Queries: []query{{Expr: "up or vector(0)"}}}},
		"needs rate":    {{Unit: "s", Queries: []query{{Expr: `sum(duramen_a_total{b="c"})`}}}},
	} {
		require.ErrorContains(t, dashboard{Rows: []row{{Panels: panels}}}.lint(), want)
	}
}
