package ruler

import (
	"flag"
	"fmt"
	"net/url"
	"time"

	"github.com/prometheus/prometheus/promql/parser"

	"github.com/duramendb/duramen/internal/settings/duration"
	"github.com/duramendb/duramen/ruler/crashloop"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

// Config holds the settings of the ruler. RegisterFlags documents the settings that operators can
// change.
type Config struct {
	EvaluationInterval time.Duration `yaml:"evaluation_interval"`
}

// Options holds the values and dependencies that the application provides to a Ruler.
type Options struct {
	// Dir is the directory in which the evaluation progress is saved across restarts. If it is
	// empty, recent evaluations are repeated after a restart.
	Dir string
	// Accounts is charged for the memory of rules. If it is nil, that memory has no limit.
	Accounts *memaccount.Accounts
	// Process provides the evidence of crashes.
	Process crashloop.Process
	// SelfMonitoringTenant is the tenant whose rules never wait during or after a write outage, because
	// they report the outage.
	SelfMonitoringTenant string
	// Parser parses rule expressions, and must accept the same syntax as the querier. If it is nil,
	// Prometheus' default parser is used.
	Parser parser.Parser
	// ExternalURL returns the URL of the web UI, which templates read as $externalURL. It is called
	// only after the service has started. If it is nil, the URL is empty.
	ExternalURL func() string
}

// externalURL returns the parsed result of ExternalURL, or an empty URL if it is unset or invalid.
func (o *Options) externalURL() *url.URL {
	if o.ExternalURL != nil {
		if u, err := url.Parse(o.ExternalURL()); err == nil {
			return u
		}
	}
	return &url.URL{}
}

// RegisterFlags registers the ruler's flags with f and sets their defaults.
func (c *Config) RegisterFlags(f *flag.FlagSet) {
	duration.Var(f, &c.EvaluationInterval, "ruler.evaluation-interval", time.Minute,
		"Default evaluation interval of rule groups, like Prometheus' evaluation_interval. It is also the default "+
			"step of subqueries, both in rules and in other queries. It must be the same on all rulers and queriers.")
}

// Validate returns an error if a setting is invalid.
func (c *Config) Validate() error {
	if c.EvaluationInterval < time.Second {
		return fmt.Errorf("ruler.evaluation_interval is %s; must be at least 1s", c.EvaluationInterval)
	}
	return nil
}
