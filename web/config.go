package web

import (
	"flag"
	"fmt"
	"net/url"
	"strings"
)

// Config is the web section of the configuration. It configures the web UI.
type Config struct {
	TraceURL string `yaml:"trace_url"`
}

// traceIDPlaceholder is the text in web.trace_url that the UI replaces with a trace ID.
const traceIDPlaceholder = "TRACE_ID"

// RegisterFlags registers the flags and sets c to the defaults.
func (c *Config) RegisterFlags(f *flag.FlagSet) {
	f.StringVar(&c.TraceURL, "web.trace-url", "",
		"URL template for links from exemplars to traces in the web UI. "+traceIDPlaceholder+
			" is replaced with the trace ID, as in https://jaeger.example.com/trace/"+traceIDPlaceholder+
			". If empty, exemplars have no links.")
}

// Validate returns an error if a setting is invalid.
func (c *Config) Validate() error {
	if c.TraceURL == "" {
		return nil
	}
	u, err := url.Parse(strings.ReplaceAll(c.TraceURL, traceIDPlaceholder, "0"))
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Host == "" ||
		!strings.Contains(c.TraceURL, traceIDPlaceholder) {
		return fmt.Errorf("trace_url is %q; must be an http or https URL that contains %s",
			c.TraceURL, traceIDPlaceholder)
	}
	return nil
}
