package app

import (
	"net/http"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant/auth"
)

// whoamiCredential describes one credential of a client.
type whoamiCredential struct {
	Name    string   `json:"name,omitempty"`
	Tenants []string `json:"tenants"`
	May     []string `json:"may"`
	Only    string   `json:"only,omitempty"`
}

func describeCredential(c *auth.Credential) whoamiCredential {
	return whoamiCredential{c.Name, append([]string{}, c.Tenants...), c.May.Names(), c.Only}
}

// whoamiResponse is the response of GET /api/v1/whoami.
type whoamiResponse struct {
	whoamiCredential

	// Tenant is the default tenant, or "" if requests must specify a tenant.
	Tenant         string   `json:"tenant"`
	TenantRequired bool     `json:"tenant_required"`
	ListsTenants   bool     `json:"admin_api_enabled"`
	Version        string   `json:"version"`
	Roles          []string `json:"roles"`
	TraceURL       string   `json:"trace_url,omitempty"`

	// These fields are set only for a JWT.
	Issuer      string             `json:"issuer,omitempty"`
	Subject     string             `json:"subject,omitempty"`
	User        string             `json:"user,omitempty"`
	Credentials []whoamiCredential `json:"credentials,omitempty"`
}

// serveWhoami serves GET /api/v1/whoami. The web UI uses the response to decide which features to
// show.
func (a *access) serveWhoami(w http.ResponseWriter, r *http.Request) {
	credential := auth.FromContext(r.Context())
	res := whoamiResponse{
		whoamiCredential: describeCredential(credential),
		Tenant:           a.guard.DefaultTenant(credential),
		ListsTenants:     credential.May.Has(auth.ListTenants),
		Version:          a.build.Version,
		Roles:            a.cfg.roles(),
		TraceURL:         a.cfg.Web.TraceURL,
	}
	if p := auth.PrincipalFromContext(r.Context()); p != nil {
		res.Issuer, res.Subject, res.User = p.Issuer, p.Subject, p.DisplayName
		res.Tenant = p.DefaultTenant(auth.Read)
		for _, c := range p.Credentials {
			res.Credentials = append(res.Credentials, describeCredential(c))
			res.ListsTenants = res.ListsTenants || c.May.Has(auth.ListTenants)
		}
	}
	res.TenantRequired = res.Tenant == ""
	w.Header().Set("Cache-Control", "no-store")
	errkind.WriteJSON(w, http.StatusOK, res)
}
