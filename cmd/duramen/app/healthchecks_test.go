package app

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/stretchr/testify/require"

	alerts "github.com/duramendb/duramen/deploy/prometheus"
	"github.com/duramendb/duramen/internal/health"
)

// TestEveryConditionHasACheckAndAnAlert also fails if an alert selects a check that does not exist.
func TestEveryConditionHasACheckAndAnAlert(t *testing.T) {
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

	for _, c := range checks {
		require.True(t, covered[c.Name], "no alert covers the check %q", c.Name)
	}
	for _, c := range health.Conditions() {
		used := slices.ContainsFunc(checks, func(check health.Check) bool { return check.Name == c.Name })
		require.Equal(t, c.Name != "single node", used, "condition %q", c.Name)
	}
}

// unguardedCheck runs the health check of a component, even if the component has not started.
func (a *App) unguardedCheck(t *testing.T, name string) error {
	for _, c := range a.components {
		if i := slices.IndexFunc(c.checks, func(check health.Check) bool { return check.Name == name }); i >= 0 {
			return c.checks[i].Run(t.Context())
		}
	}
	require.FailNow(t, "no such check", name)
	return nil
}

// healthReference generates docs/reference/health-checks.md.
func healthReference() string {
	var b strings.Builder
	b.WriteString(`# Health checks

<!-- Generated from internal/health/conditions.go. Run go generate ./cmd/duramen/app. -->

Each process runs the checks of its roles. [Monitoring](../operations/monitoring.md#health-checks) explains the states.

| Check | Warning | Failing | Alert |
|---|---|---|---|
`)
	for _, c := range health.Conditions() {
		if c.Alerts == nil {
			c.Alerts = []string{"DuramenHealthCheckFailing"}
		}
		var links []string
		for _, alert := range c.Alerts {
			links = append(links, fmt.Sprintf("[%s](../operations/runbooks.md#%s)", alert, strings.ToLower(alert)))
		}
		fmt.Fprintf(&b, "| `%s` | %s | %s | %s |\n", c.Name, c.Warning, c.Failing, strings.Join(links, ", "))
	}
	return b.String()
}
