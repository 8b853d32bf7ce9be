package app

import (
	"io"
	"os"
	"slices"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/stretchr/testify/require"

	alerts "github.com/duramendb/duramen/deploy/prometheus"
)

// TestEveryHealthCheckHasAnAlertAndIsDocumented also fails if an alert selects a check that does not exist.
func TestEveryHealthCheckHasAnAlertAndIsDocumented(t *testing.T) {
	a, err := New(testConfig(t.TempDir(), "-memberlist.join=localhost:1", writeCredentials(t),
		"-memberlist.encryption-keys=AAAAAAAAAAAAAAAAAAAAAA=="), io.Discard)
	require.NoError(t, err)
	checks := a.healthChecks()
	require.NoError(t, a.close())
	groups, err := alerts.SelfMonitoringAlerts()
	require.NoError(t, err)

	// The alerts of these checks use metrics with more detail.
	covered := map[string]bool{
		"tenant limits": true, "rules": true, "ha pairs": true, "series writers": true, "block repairs": true,
	}
	for _, group := range groups {
		for _, rule := range group.Rules {
			expr, err := parser.NewParser(parser.Options{}).ParseExpr(rule.Expr)
			require.NoError(t, err)
			for _, selector := range parser.ExtractSelectors(expr) {
				if !slices.ContainsFunc(selector, func(m *labels.Matcher) bool { return m.Name == "check" }) {
					continue
				}
				selected := 0
				for _, c := range checks {
					series := labels.FromStrings(labels.MetricName, "duramen_health_check_status", "check", c.Name)
					if labels.Selector(selector).Matches(series) {
						covered[c.Name] = true
						selected++
					}
				}
				require.Positive(t, selected, "%s selects no check", rule.Alert)
			}
		}
	}

	docs, err := os.ReadFile("../../../docs/operations/monitoring.md")
	require.NoError(t, err)
	for _, c := range checks {
		require.True(t, covered[c.Name], "no alert covers the check %q", c.Name)
		require.Regexp(t, "(?m)^\\| [^|]*`"+c.Name+"`", string(docs), "docs/operations/monitoring.md lacks the check")
	}
}
