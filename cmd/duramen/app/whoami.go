package app

import (
	"net/http"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant/auth"
)

// whoamiResponse is the response of GET /api/v1/whoami.
type whoamiResponse struct {
	Name    string   `json:"name,omitempty"`
	Tenants []string `json:"tenants"`
	May     []string `json:"may"`
	Only    string   `json:"only,omitempty"`
	// Tenant is the default tenant, or "" if requests must specify a tenant.
	Tenant         string   `json:"tenant"`
	TenantRequired bool     `json:"tenant_required"`
	ListsTenants   bool     `json:"admin_api_enabled"`
	Version        string   `json:"version"`
	Roles          []string `json:"roles"`
	TraceURL       string   `json:"trace_url,omitempty"`
}

// serveWhoami serves GET /api/v1/whoami. The web UI uses the response to decide which features to
// show.
func (a *App) serveWhoami(w http.ResponseWriter, r *http.Request) {
	credential := auth.FromContext(r.Context())
	tenantID := a.guard.DefaultTenant(credential)
	w.Header().Set("Cache-Control", "no-store")
	errkind.WriteJSON(w, http.StatusOK, whoamiResponse{
		Name:           credential.Name,
		Tenants:        append([]string{}, credential.Tenants...),
		May:            credential.May.Names(),
		Tenant:         tenantID,
		TenantRequired: tenantID == "",
		ListsTenants:   credential.May.Has(auth.ListTenants),
		Only:           credential.Only,
		Version:        a.build.Version,
		Roles:          a.cfg.roles(),
		TraceURL:       a.cfg.Web.TraceURL,
	})
}
