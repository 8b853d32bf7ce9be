package app

import (
	"context"
	"flag"
	"net"
	"os"
	"time"

	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/rules"

	"github.com/duramendb/duramen/admin/selfmonitoring"
	alerts "github.com/duramendb/duramen/deploy/prometheus"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/tenant"
)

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

func buildSelfMonitoring(a *App) (*service.Service, error) {
	return selfmonitoring.New(a.reg, a.distributor, a.instanceLabel, a.logger("own metrics"), a.reg), nil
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
func (a *App) builtInAlerts() ([]rulefmt.RuleGroup, error) {
	onUsage, err := alerts.UsageAlerts()
	if err != nil || !a.cfg.evaluatesBundledAlerts() {
		return onUsage, err
	}
	groups, err := a.cfg.bundledAlerts()
	return append(groups, onUsage...), err
}

// buildRecentMetrics builds the in-memory store from which the built-in alerts read their input
// series.
func buildRecentMetrics(a *App) (*service.Service, error) {
	groups, err := a.cfg.bundledAlerts()
	if err != nil {
		return nil, err
	}
	recent, err := selfmonitoring.NewRecent(groups)
	if err != nil {
		return nil, err
	}
	a.recentMetrics = recent
	if a.cfg.clustered() {
		recent.Serve(a.members)
		a.recentMetrics = selfmonitoring.NewCluster(recent, a.members, a.now)
	}
	return recent.Service(a.reg, a.healthMetrics, a.instanceLabel, a.logger("own metrics")), nil
}

// firingBuiltInAlerts returns the names of the self-monitoring alerts that are firing. It omits
// their labels, which may contain tenant IDs.
func (a *App) firingBuiltInAlerts() (names []string) {
	if a.ruler == nil || a.recentMetrics == nil {
		return nil
	}
	for _, group := range a.ruler.Groups(selfmonitoring.Tenant) {
		for _, rule := range group.Rules {
			for _, alert := range rule.Alerts {
				if a.recentMetrics.Covers(rule.Query, a.now()) && alert.State == rules.StateFiring.String() {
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
func (a *App) instanceLabel() string {
	if a.cfg.clustered() {
		return a.instanceID
	}
	return a.httpHostPort()
}

// httpHostPort returns the host:port of the HTTP server. A wildcard host is replaced with the host
// name, so that the result identifies this machine.
func (a *App) httpHostPort() string {
	host, port, _ := net.SplitHostPort(a.http.Address()) // The server is already listening.
	if name, err := os.Hostname(); err == nil && net.ParseIP(host).IsUnspecified() {
		host = name
	}
	return net.JoinHostPort(host, port)
}
