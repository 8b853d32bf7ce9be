package ctl

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRulesPreviewUsesGroupSettings(t *testing.T) {
	dir := t.TempDir()
	url, file := "-url="+startNode(t, dir).URL, filepath.Join(dir, "shop.yml")
	preview := func(code int, group string, args ...string) result {
		t.Helper()
		require.NoError(t, os.WriteFile(file, []byte(`groups:
- name: g
  interval: 10s
  query_offset: 20s
  labels: {team: a, level: low}
  rules:
  - {record: r, expr: up}
  - {alert: Noon, expr: hour() == 12, for: 30s, keep_firing_for: 5m, labels: {level: '{{ $value }}'}}
  `+group), 0o600))
		s := ctl(t, nil, append([]string{"rules", "preview", url, "-start=2020-01-01", "-end=2020-01-03", file},
			args...)...)
		require.Equal(t, code, s.code, "%s%s", s.out, s.stderr)
		return s
	}

	out := preview(0, "", "-periods", "-max-firings=2").out
	require.Contains(t, out, "shop/g/Noon: 2 firings of 1 alerts in 2d\n")
	require.Contains(t, out, `2020-01-02T12:00:50Z  1h4m30s  {alertname="Noon", level="12", team="a"}`)
	require.Contains(t, preview(3, "", "-max-firings=1").stderr, "2 firings exceed")
	require.Contains(t, preview(3, "limit: 1", "-fail-on-warnings").stderr, "limit of 1 was not applied")
	require.Contains(t, preview(3, "source_tenants: [b]").stderr, "cannot be previewed")
	require.Contains(t, preview(3, "- {alert: Range, expr: 'up[1m]'}").stderr, "must return a vector")
}
