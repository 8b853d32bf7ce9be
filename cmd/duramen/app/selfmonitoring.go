package app

import (
	"context"
	"flag"
	"time"

	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/rules"

	"github.com/duramendb/duramen/admin/selfmonitoring"
	"github.com/duramendb/duramen/admin/usageseries"
	alerts "github.com/duramendb/duramen/deploy/prometheus"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/tenant"
)

// selfMonitor stores the metrics of Duramen itself, and the usage and data health of its tenants.
type selfMonitor struct {
	shared

	ingest *ingesterRole
	write  *distributorRole
	read   *querierRole
	rule   *rulerRole

	recentMetrics alertInputs
	usageRecorder *usageseries.Recorder
	tenantAlerts  map[string]bool // names of the built-in alerts that a tenant may see
}

// selfMonitoringConfig configures how Duramen stores the metrics about itself. It is the
// own_metrics section of the configuration file.
type selfMonitoringConfig struct {
	Enabled       bool `yaml:"enabled"`
	ClusterAlerts bool `yaml:"cluster_alerts"`
}

func (c *selfMonitoringConfig) RegisterFlags(f *flag.FlagSet) {
	f.BoolVar(&c.Enabled, "own-metrics.enabled", true,
		"Enable self-monitoring in the tenant "+tenant.System+". Duramen records the usage of all tenants every "+
			"minute, and evaluates its built-in alerts. A single node also stores its own metrics every 15 seconds. "+
			"Also scrape the instances with Prometheus, which can report a complete outage.")
	f.BoolVar(&c.ClusterAlerts, "own-metrics.cluster-alerts", true,
		"In a cluster, evaluate the bundled alerts on the metrics of all members. Disable it on all members if "+
			"your Prometheus evaluates the same alerts, and you get each notification twice.")
}

func (c *selfMonitoringConfig) Validate() error { return nil }

// selfMonitoring reports whether this process stores its own metrics and evaluates the built-in
// alerts on them.
func (c *Config) selfMonitoring() bool {
	return !c.clustered() && c.hasRole(roleDistributor) && c.OwnMetrics.Enabled
}

func (m *selfMonitor) buildSelfMonitoring() (*service.Service, error) {
	return selfmonitoring.New(m.reg, m.write.distributor, m.instanceLabel, m.logger("own metrics"), m.reg), nil
}

// evaluatesBundledAlerts reports whether this process keeps the metrics for the alerts in alerts.yml.
func (c *Config) evaluatesBundledAlerts() bool {
	if c.clustered() {
		return c.OwnMetrics.Enabled && c.OwnMetrics.ClusterAlerts
	}
	return c.selfMonitoring()
}

func (c *Config) bundledAlerts() ([]rulefmt.RuleGroup, error) {
	if c.clustered() {
		return alerts.ClusterAlerts()
	}
	return alerts.SelfMonitoringAlerts()
}

// alertInputs evaluates the expressions of the bundled alerts from memory.
type alertInputs interface {
	Covers(expr string, at time.Time) bool
	Query(ctx context.Context, expr string, at time.Time) (promql.Vector, error)
}

// builtInAlerts returns the rule groups of the system tenant.
func (c *Config) builtInAlerts() ([]rulefmt.RuleGroup, error) {
	onUsage, err := alerts.UsageAlerts()
	if err != nil || !c.evaluatesBundledAlerts() {
		return onUsage, err
	}
	groups, err := c.bundledAlerts()
	return append(groups, onUsage...), err
}

// buildRecentMetrics builds the in-memory store from which the built-in alerts read their input
// series.
func (m *selfMonitor) buildRecentMetrics() (*service.Service, error) {
	groups, err := m.cfg.bundledAlerts()
	if err != nil {
		return nil, err
	}
	recent, err := selfmonitoring.NewRecent(groups)
	if err != nil {
		return nil, err
	}
	m.recentMetrics = recent
	if m.cfg.clustered() {
		recent.Serve(m.members)
		m.recentMetrics = selfmonitoring.NewCluster(recent, m.members, m.now)
	}
	return recent.Service(m.reg, m.healthMetrics, m.instanceLabel, m.logger("own metrics")), nil
}

// firingBuiltInAlerts returns the names of the self-monitoring alerts that are firing. It omits
// their labels, which may contain tenant IDs.
func (m *selfMonitor) firingBuiltInAlerts() (names []string) {
	if m.rule.ruler == nil || m.recentMetrics == nil {
		return nil
	}
	for _, group := range m.rule.ruler.Groups(selfmonitoring.Tenant) {
		for _, rule := range group.Rules {
			for _, alert := range rule.Alerts {
				if m.recentMetrics.Covers(rule.Query, m.now()) && alert.State == rules.StateFiring.String() {
					names = append(names, rule.Name)
					break
				}
			}
		}
	}
	return names
}

// instanceLabel returns the instance label of the own metrics. A single node uses its HTTP address,
// as Prometheus would. A cluster member uses its instance ID.
func (m *selfMonitor) instanceLabel() string {
	if m.cfg.clustered() {
		return m.instanceID
	}
	return m.httpHostPort()
}
