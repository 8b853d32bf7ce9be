package admin

import (
	"net/http"
	"net/url"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/memberrpc"
	"github.com/duramendb/duramen/tenant"
)

// Names of the RPC methods that forward an HTTP request to the compactor responsible for a tenant.
const (
	compactorStatusMethod memberrpc.HTTPMethod = "compactor status"
	compactorRunMethod    memberrpc.HTTPMethod = "compactor run"
)

// forwardToOwner returns a handler that forwards a request to the compactor that owns the tenant in
// the "tenant" parameter. Clients can therefore send the request to any compactor. If this instance
// is the owner, or if there is no owner, the request goes to the handler passed as local.
func (a *API) forwardToOwner(method memberrpc.HTTPMethod, local http.HandlerFunc) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		id := r.FormValue("tenant")
		if a.proc.Gossip == nil || tenant.ValidateID(id) != nil {
			local(w, r)
			return
		}
		owner, ok := a.proc.Gossip.Ring().Owner(ring.RoleCompactor, id)
		if !ok || owner.ID == a.proc.Members.Self() {
			local(w, r)
			return
		}

		response, err := method.Call(r.Context(), a.proc.Members, owner, r.Form)
		if err != nil {
			errkind.WriteError(w, errkind.New(errkind.Unavailable,
				"tenant %s is owned by compactor %s, which is unreachable: %w", id, owner.ID, err))
			return
		}
		response.CopyTo(w)
	})
}

// ServeCompactorStatus serves GET /compactor for the tenant in the request context, or for all
// tenants if the context has none. It requires a local compactor.
func (a *API) ServeCompactorStatus(w http.ResponseWriter, r *http.Request) {
	tenantID, err := optionalTenant(r.Context())
	if err != nil {
		errkind.WriteError(w, err)
		return
	}
	r.Form = url.Values{"tenant": {tenantID}}
	a.forwardToOwner(compactorStatusMethod, a.proc.Compactor.ServeStatus).ServeHTTP(w, r)
}

// ServeCompactorRun serves POST /compactor/run by forwarding the request to the compactor
// responsible for the tenant. This process must itself run a compactor.
func (a *API) ServeCompactorRun(w http.ResponseWriter, r *http.Request) {
	a.forwardToOwner(compactorRunMethod, a.proc.Compactor.ServeRun).ServeHTTP(w, r)
}
