// Package prometheus embeds the Prometheus alerting rules for Duramen that this directory ships.
// SelfMonitoringAlerts returns the rules that a node can evaluate on its own metrics, and
// UsageAlerts returns the rules on the usage series. Package ruler performs the evaluation.
package prometheus

import (
	_ "embed"
	"fmt"
	"slices"

	"github.com/prometheus/prometheus/model/rulefmt"
	"go.yaml.in/yaml/v3"
)

//go:embed alerts.yml
var alerts []byte

//go:embed usage-alerts.yml
var usageAlerts []byte

// SelfMonitoringAlerts returns the alerting rules that a single node evaluates on its
// self-monitoring metrics (see package admin/selfmonitoring). It omits DuramenDown, because a
// process that is down cannot raise an alert.
func SelfMonitoringAlerts() ([]rulefmt.RuleGroup, error) {
	return alertsWithout("DuramenDown")
}

// ClusterAlerts is like SelfMonitoringAlerts, for a cluster. It also omits DuramenTenantRateLimited, for which each
// distributor would keep a history of every tenant. DuramenTenantWritesRejected reports the same fault.
func ClusterAlerts() ([]rulefmt.RuleGroup, error) {
	return alertsWithout("DuramenDown", "DuramenTenantRateLimited")
}

func alertsWithout(names ...string) ([]rulefmt.RuleGroup, error) {
	groups, err := parse(alerts)
	for i := range groups {
		g := &groups[i]
		g.Rules = slices.DeleteFunc(g.Rules, func(rule rulefmt.Rule) bool { return slices.Contains(names, rule.Alert) })
	}
	return groups, err
}

// UsageAlerts returns the alerting rules on the series of package admin/usageseries.
func UsageAlerts() ([]rulefmt.RuleGroup, error) { return parse(usageAlerts) }

func parse(data []byte) ([]rulefmt.RuleGroup, error) {
	var file rulefmt.RuleGroups
	if err := yaml.Unmarshal(data, &file); err != nil {
		return nil, fmt.Errorf("parse built-in alerting rules: %w", err)
	}
	return file.Groups, nil
}
