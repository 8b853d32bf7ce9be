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

// ownMetricsConfig is about the history of this process' own metrics.
type ownMetricsConfig struct {
	Enabled bool `yaml:"enabled"`
}

func (c *ownMetricsConfig) RegisterFlags(f *flag.FlagSet) {
	f.BoolVar(&c.Enabled, "own-metrics.enabled", true,
		"Write the process' own metrics, those of /metrics, to the tenant "+ownmetrics.Tenant+" every 15 seconds. Only a single node "+
			"does it, and evaluates the alerts of deploy/prometheus/alerts.yml over them: have a Prometheus scrape the members of a cluster.")
}

func (c *ownMetricsConfig) Validate() error { return nil }

// ownMetrics reports whether this process writes its own metrics, and has alerts about them.
func (c *Config) ownMetrics() bool {
	return !c.clustered() && c.hasRole(roleDistributor) && c.OwnMetrics.Enabled
}

func buildOwnMetrics(a *App) (*service.Service, error) {
	return ownmetrics.New(a.reg, a.distributor, a.ownInstance, a.logger("own metrics"), a.reg), nil
}

// buildRecentMetrics keeps the inputs of the built-in alerts in memory.
func buildRecentMetrics(a *App) (*service.Service, error) {
	groups, err := alerts.OwnAlerts()
	if err != nil {
		return nil, err
	}
	if a.recentMetrics, err = ownmetrics.NewRecent(groups); err != nil {
		return nil, err
	}
	return a.recentMetrics.Service(a.reg, a.healthMetrics, a.ownInstance, a.logger("own metrics")), nil
}

// firingOwnAlerts returns the names of the built-in alerts that fire. It omits labels, which may name tenants.
func (a *App) firingOwnAlerts() (names []string) {
	if a.ruler == nil || !a.cfg.ownMetrics() {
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

// ownInstance names this process in its own metrics as a Prometheus that scrapes it would: host and port of the HTTP server. When it
// listens on all addresses, the host is the machine's name, which tells nodes apart whose metrics come together later.
func (a *App) ownInstance() string {
	host, port, _ := net.SplitHostPort(a.http.Address()) // it listens
	if name, err := os.Hostname(); err == nil && net.ParseIP(host).IsUnspecified() {
		host = name
	}
	return net.JoinHostPort(host, port)
}
