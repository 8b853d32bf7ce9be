package ruler

import (
	"flag"
	"fmt"
	"net/url"
	"time"

	"github.com/prometheus/prometheus/promql/parser"

	"github.com/duramendb/duramen/internal/duration"
)

// Config holds what an operator may set; RegisterFlags says what each setting does.
type Config struct {
	EvaluationInterval time.Duration `yaml:"evaluation_interval"`

	// Dir keeps how far this process came, over restarts. It is wiring; without it the last slots are evaluated anew.
	Dir string `yaml:"-"`
	// SelfMonitoringTenant is the tenant whose rules never wait during or after a write outage, because
	// they report the outage.
	SelfMonitoringTenant string `yaml:"-"`
	// Parser reads expressions as the querier does. It is wiring; nil is Prometheus' own.
	Parser parser.Parser `yaml:"-"`
	// ExternalURL is where people find the pages, which templates have as $externalURL. It is wiring, and asked once the service has
	// started; nil is none.
	ExternalURL func() string `yaml:"-"`
}

// externalURL is empty where none is known.
func (c *Config) externalURL() *url.URL {
	if c.ExternalURL != nil {
		if u, err := url.Parse(c.ExternalURL()); err == nil {
			return u
		}
	}
	return &url.URL{}
}

// RegisterFlags adds the settings to f with their defaults.
func (c *Config) RegisterFlags(f *flag.FlagSet) {
	duration.Var(f, &c.EvaluationInterval, "ruler.evaluation-interval", time.Minute,
		"Default interval of rule groups, and default step of subqueries in rules and in other queries, like "+
			"Prometheus' evaluation_interval. It must be the same on all rulers and queriers.")
}

// Validate says which setting is wrong and what would be right.
func (c *Config) Validate() error {
	if c.EvaluationInterval < time.Second {
		return fmt.Errorf("ruler.evaluation_interval is %s; it must be 1s at least", c.EvaluationInterval)
	}
	return nil
}
