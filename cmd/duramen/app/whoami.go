package app

import (
	"flag"
	"fmt"
	"net/http"
	"net/url"
	"strings"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant/auth"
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

// serveWhoami serves GET /api/v1/whoami. The web UI uses the response to decide which features to
// show.
func (a *App) serveWhoami(w http.ResponseWriter, r *http.Request) {
	credential := auth.FromContext(r.Context())
	tenantID := a.guard.DefaultTenant(credential)
	w.Header().Set("Cache-Control", "no-store")
	errkind.WriteJSON(w, http.StatusOK, struct {
		Name    string   `json:"name,omitempty"`
		Tenants []string `json:"tenants"`
		May     []string `json:"may"`
		// Tenant is the default tenant, or "" if requests must specify a tenant.
		Tenant         string   `json:"tenant"`
		TenantRequired bool     `json:"tenant_required"`
		ListsTenants   bool     `json:"admin_api_enabled"`
		Version        string   `json:"version"`
		Roles          []string `json:"roles"`
		TraceURL       string   `json:"trace_url,omitempty"`
	}{
		Name: credential.Name, Tenants: append([]string{}, credential.Tenants...), May: credential.May.Names(),
		Tenant: tenantID, TenantRequired: tenantID == "", ListsTenants: credential.May.Has(auth.ListTenants),
		Version: a.build.Version, Roles: a.cfg.roles(), TraceURL: a.cfg.Web.TraceURL,
	})
}
