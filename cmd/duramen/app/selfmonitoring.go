package app

import (
	"context"
	"flag"
	"net"
	"os"
	"time"

	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/rules"

	"github.com/duramendb/duramen/admin/selfmonitoring"
	alerts "github.com/duramendb/duramen/deploy/prometheus"
	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/tenant"
)

// selfMonitoringConfig configures how Duramen stores the metrics about itself. It is the
// own_metrics section of the configuration file.
type selfMonitoringConfig struct {
	Enabled bool `yaml:"enabled"`
}

func (c *selfMonitoringConfig) RegisterFlags(f *flag.FlagSet) {
	f.BoolVar(&c.Enabled, "own-metrics.enabled", true,
		"Enable self-monitoring in the tenant "+tenant.System+". Duramen records the usage of all tenants every "+
			"minute, and evaluates its built-in alerts. A single node also stores its own metrics every 15 seconds. "+
			"In a cluster, each ruler alerts on its own health checks. Also scrape the instances with Prometheus.")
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

// buildHealthAlerts builds the service with which a ruler in a cluster alerts on its own health checks. It sends
// nothing to external Alertmanagers, whose users evaluate the bundled alerts in their own Prometheus.
func buildHealthAlerts(a *App) (*service.Service, error) {
	return service.NewService("health alerts", service.Phases{Running: func(ctx context.Context) error {
		var state selfmonitoring.HealthAlerts
		for range service.Ticks(ctx, service.Schedule{Interval: health.Period}) {
			if len(a.alertmanagers(tenant.System)) == 0 {
				a.notifier.Notify(tenant.System, "", state.Update(a.instanceID, a.monitor.Latest(), a.now())...)
			}
		}
		return ctx.Err()
	}}), nil
}

// builtInAlerts returns the rule groups of the system tenant.
func (a *App) builtInAlerts() ([]rulefmt.RuleGroup, error) {
	onUsage, err := alerts.UsageAlerts()
	if err != nil || !a.cfg.selfMonitoring() {
		return onUsage, err
	}
	groups, err := alerts.SelfMonitoringAlerts()
	return append(groups, onUsage...), err
}

// buildRecentMetrics builds the in-memory store from which the built-in alerts read their input
// series.
func buildRecentMetrics(a *App) (*service.Service, error) {
	groups, err := alerts.SelfMonitoringAlerts()
	if err != nil {
		return nil, err
	}
	if a.recentMetrics, err = selfmonitoring.NewRecent(groups); err != nil {
		return nil, err
	}
	return a.recentMetrics.Service(a.reg, a.healthMetrics, a.instanceLabel, a.logger("own metrics")), nil
}

// firingBuiltInAlerts returns the names of the self-monitoring alerts that are firing. It omits
// their labels, which may contain tenant IDs.
func (a *App) firingBuiltInAlerts() (names []string) {
	if a.ruler == nil || !a.cfg.selfMonitoring() {
		return nil
	}
	for _, group := range a.ruler.Groups(selfmonitoring.Tenant) {
		for _, rule := range group.Rules {
			for _, alert := range rule.Alerts {
				if a.recentMetrics.Covers(rule.Query, time.Now()) && alert.State == rules.StateFiring.String() {
					names = append(names, rule.Name)
					break
				}
			}
		}
	}
	return names
}

// instanceLabel returns the host:port of the HTTP server, which Prometheus would use as the
// instance label of this process. A wildcard host is replaced with the host name, so that the
// metrics of different nodes stay distinct if they are combined later.
func (a *App) instanceLabel() string {
	host, port, _ := net.SplitHostPort(a.http.Address()) // The server is already listening.
	if name, err := os.Hostname(); err == nil && net.ParseIP(host).IsUnspecified() {
		host = name
	}
	return net.JoinHostPort(host, port)
}
