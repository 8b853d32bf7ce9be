package deploy

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"
)

const (
	runbooksPage = "docs/operations/runbooks.md"
	runbooksURL  = "https://github.com/duramendb/duramen/blob/main/" + runbooksPage
)

// clusterLabels are the target labels that distinguish the Duramen clusters of one Prometheus server.
var clusterLabels = []string{"cluster", "namespace", "job"}

// readYAML decodes the file with the given path, which is relative to the repository root.
func readYAML(t *testing.T, path string, into any) {
	t.Helper()
	data, err := os.ReadFile(filepath.Join(repoRoot, path))
	require.NoError(t, err)
	require.NoError(t, yaml.Unmarshal(data, into), path)
}

// bundledAlerts returns the rules of all alert files in deploy/prometheus.
func bundledAlerts(t *testing.T) (rules []rulefmt.Rule) {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(repoRoot, "deploy/prometheus/*alerts.yml"))
	require.NoError(t, err)
	for _, file := range files {
		var groups rulefmt.RuleGroups
		readYAML(t, "deploy/prometheus/"+filepath.Base(file), &groups)
		for _, g := range groups.Groups {
			rules = append(rules, g.Rules...)
		}
	}
	require.NotEmpty(t, rules)
	return rules
}

func parseExpr(t *testing.T, expr string) parser.Expr {
	t.Helper()
	parsed, err := parser.NewParser(parser.Options{}).ParseExpr(expr)
	require.NoError(t, err, expr)
	return parsed
}

// TestAlertsUseExistingMetrics checks the metric names in the alert rules, because an alert on a
// removed metric never fires.
func TestAlertsUseExistingMetrics(t *testing.T) {
	known := documentedMetrics(t)
	for _, rule := range bundledAlerts(t) {
		requireKnownMetrics(t, known, rule.Alert, rule.Expr)
		require.Contains(t, []string{"critical", "warning"}, rule.Labels["severity"], rule.Alert)
		require.NotEmpty(t, rule.Annotations["summary"], rule.Alert)
		require.NotEmpty(t, rule.Annotations["description"], rule.Alert)
	}
}

// TestAlertsKeepClustersApart checks that no expression combines the series of different clusters.
// Pod names and tenant IDs repeat across clusters, so a healthy cluster could hide a failing one.
func TestAlertsKeepClustersApart(t *testing.T) {
	for _, rule := range bundledAlerts(t) {
		requireKept := func(listed []string, listsKeptLabels bool) {
			for _, name := range clusterLabels {
				require.Equal(t, listsKeptLabels, slices.Contains(listed, name), "%s drops %s", rule.Alert, name)
			}
		}
		parser.Inspect(parseExpr(t, rule.Expr), func(node parser.Node, _ []parser.Node) error {
			switch n := node.(type) {
			case *parser.AggregateExpr:
				requireKept(n.Grouping, !n.Without)
			case *parser.BinaryExpr:
				if n.VectorMatching != nil {
					requireKept(n.VectorMatching.MatchingLabels, n.VectorMatching.On)
				}
			}
			return nil
		})
	}
}

func TestEachAlertHasARunbook(t *testing.T) {
	page, err := os.ReadFile(filepath.Join(repoRoot, runbooksPage))
	require.NoError(t, err)

	var documented []string
	partPattern := regexp.MustCompile(`(?m)^\*\*(\w+):\*\*`)
	for _, section := range strings.Split(string(page), "\n### ")[1:] {
		name, body, _ := strings.Cut(section, "\n")
		documented = append(documented, name)
		var parts []string
		for _, found := range partPattern.FindAllStringSubmatch(body, -1) {
			parts = append(parts, found[1])
		}
		require.Equal(t, []string{"Meaning", "Impact", "Diagnosis", "Fix"}, parts, name)
	}

	var alerts []string
	for _, rule := range bundledAlerts(t) {
		alerts = append(alerts, rule.Alert)
		require.Equal(t, runbooksURL+"#"+strings.ToLower(rule.Alert), rule.Annotations["runbook_url"], rule.Alert)
	}
	alerts = slices.Compact(slices.Sorted(slices.Values(alerts))) // Several rules can be variants of one alert.
	require.ElementsMatch(t, alerts, documented, "list A has the alerts, and list B the sections of "+runbooksPage)

	known := documentedMetrics(t)
	for _, query := range regexp.MustCompile("(?s)```promql\n(.*?)```").FindAllStringSubmatch(string(page), -1) {
		requireKnownMetrics(t, known, runbooksPage, query[1])
	}
}

// ruleTests holds the expectations of a file for "promtool test rules".
type ruleTests struct {
	Tests []struct {
		Alerts []struct {
			Name     string `yaml:"alertname"`
			Expected []any  `yaml:"exp_alerts"`
		} `yaml:"alert_rule_test"`
		Queries []struct {
			Expr     string
			Expected []struct{ Labels string } `yaml:"exp_samples"`
		} `yaml:"promql_expr_test"`
	}
}

// hasCase reports whether a test expects that the alert fires or, if firing is false, that no
// instance of the alert fires.
func (r ruleTests) hasCase(t *testing.T, alert string, firing bool) bool {
	t.Helper()
	series := labels.FromStrings(labels.MetricName, "ALERTS", labels.AlertName, alert, "alertstate", "firing")
	nameLabel := labels.AlertName + `="` + alert + `"`
	for _, test := range r.Tests {
		for _, a := range test.Alerts {
			if a.Name == alert && (len(a.Expected) > 0) == firing {
				return true
			}
		}
		for _, q := range test.Queries {
			selector := labels.Selector(parser.ExtractSelectors(parseExpr(t, q.Expr))[0])
			if !selector.Matches(series) || !strings.Contains(q.Expr, `alertstate="firing"`) {
				continue
			}
			if !firing && len(q.Expected) == 0 {
				return true
			}
			for _, sample := range q.Expected {
				if firing && strings.Contains(q.Expr+sample.Labels, nameLabel) {
					return true
				}
			}
		}
	}
	return false
}

// TestEachAlertHasRuleTests checks the coverage of the cases that TestPromtoolAcceptsExampleFiles runs.
func TestEachAlertHasRuleTests(t *testing.T) {
	var tests, long ruleTests
	readYAML(t, "deploy/prometheus/alerts_test.yml", &tests)
	readYAML(t, "deploy/prometheus/alerts_long_test.yml", &long)
	tests.Tests = append(tests.Tests, long.Tests...)
	for _, rule := range bundledAlerts(t) {
		if !tests.hasCase(t, rule.Alert, true) {
			t.Errorf("alerts_test.yml has no case in which %s fires", rule.Alert)
		}
		if !tests.hasCase(t, rule.Alert, false) {
			t.Errorf("alerts_test.yml has no case in which %s does not fire", rule.Alert)
		}
	}
}
