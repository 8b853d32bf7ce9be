package app

import (
	"flag"
	"net"
	"os"
	"time"

	"github.com/prometheus/prometheus/rules"

	alerts "github.com/duramendb/duramen/deploy/prometheus"
	"github.com/duramendb/duramen/distributor/ownmetrics"
	"github.com/duramendb/duramen/internal/service"
)

// selfMonitoringConfig configures how Duramen stores the metrics about itself. It is the
// own_metrics section of the configuration file.
type selfMonitoringConfig struct {
	Enabled bool `yaml:"enabled"`
}

func (c *selfMonitoringConfig) RegisterFlags(f *flag.FlagSet) {
	f.BoolVar(&c.Enabled, "own-metrics.enabled", true,
		"Enable self-monitoring. Duramen stores its own metrics in "+
			"the tenant "+ownmetrics.Tenant+" every 15 seconds and evaluates its "+
			"built-in alerts on them. Applies only to a single node. In a cluster, scrape the instances "+
			"with Prometheus.")
}

func (c *selfMonitoringConfig) Validate() error { return nil }

// selfMonitoring reports whether this process stores its own metrics and evaluates the built-in
// alerts on them.
func (c *Config) selfMonitoring() bool {
	return !c.clustered() && c.hasRole(roleDistributor) && c.OwnMetrics.Enabled
}

func buildSelfMonitoring(a *App) (*service.Service, error) {
	return ownmetrics.New(a.reg, a.distributor, a.instanceLabel, a.logger("own metrics"), a.reg), nil
}

// buildRecentMetrics builds the in-memory store from which the built-in alerts read their input
// series.
func buildRecentMetrics(a *App) (*service.Service, error) {
	groups, err := alerts.SelfMonitoringAlerts()
	if err != nil {
		return nil, err
	}
	if a.recentMetrics, err = ownmetrics.NewRecent(groups); err != nil {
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
	for _, group := range a.ruler.Groups(ownmetrics.Tenant) {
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
