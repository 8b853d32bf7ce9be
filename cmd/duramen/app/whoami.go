package app

import (
	"flag"
	"fmt"
	"net/http"
	"net/url"
	"strings"

	"github.com/duramendb/duramen/internal/errkind"
)

// webConfig is the web section of the configuration. It configures the web UI.
type webConfig struct {
	TraceURL string `yaml:"trace_url"`
}

// traceIDPlaceholder is the text in web.trace_url that the UI replaces with a trace ID.
const traceIDPlaceholder = "TRACE_ID"

func (c *webConfig) RegisterFlags(f *flag.FlagSet) {
	f.StringVar(&c.TraceURL, "web.trace-url", "",
		"URL template for links from exemplars to traces in the web UI. "+traceIDPlaceholder+
			" is replaced with the trace ID, as in https://jaeger.example.com/trace/"+traceIDPlaceholder+
			". If empty, exemplars have no links.")
}

func (c *webConfig) Validate() error {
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

// isOperator reports whether a request may see all tenants and stop their queries. There is no
// authorization yet, so this is allowed wherever the admin API is enabled.
func (a *App) isOperator(r *http.Request) bool { return a.cfg.Server.adminEnabled(r.Host) }

// serveWhoami serves GET /api/v1/whoami. The web UI uses the response to decide which features to
// show.
func (a *App) serveWhoami(w http.ResponseWriter, r *http.Request) {
	tenantID := a.cfg.defaultTenant()
	errkind.WriteJSON(w, http.StatusOK, struct {
		// Tenant is the default tenant, or "" if requests must specify a tenant.
		Tenant          string   `json:"tenant"`
		TenantRequired  bool     `json:"tenant_required"`
		AdminAPIEnabled bool     `json:"admin_api_enabled"`
		Version         string   `json:"version"`
		Roles           []string `json:"roles"`
		TraceURL        string   `json:"trace_url,omitempty"`
	}{tenantID, tenantID == "", a.isOperator(r), a.build.Version, a.cfg.roles(), a.cfg.Web.TraceURL})
}
