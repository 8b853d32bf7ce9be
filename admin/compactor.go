package admin

import (
	"net/http"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/memberrpc"
	"github.com/duramendb/duramen/tenant"
)

// The questions about a tenant that its compactor answers.
const (
	compactorStatusMethod memberrpc.Method[memberrpc.HTTPResponse] = "compactor status"
	compactorRunMethod    memberrpc.Method[memberrpc.HTTPResponse] = "compactor run"
)

// askOwner has requests about a tenant answered by the compactor that owns it, so that clients may ask any of them: the question is
// what its page answers.
func (a *API) askOwner(q memberrpc.Method[memberrpc.HTTPResponse], page http.HandlerFunc) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		id := r.FormValue("tenant")
		if a.proc.Gossip == nil || tenant.ValidateID(id) != nil {
			page(w, r)
			return
		}
		owner, ok := a.proc.Gossip.Ring().Owner(ring.RoleCompactor, id)
		if !ok || owner.ID == a.proc.Members.Self() {
			page(w, r)
			return
		}
		answer, err := memberrpc.Call(r.Context(), a.proc.Members, owner, q, r.Form)
		if err != nil {
			errkind.WriteError(w, errkind.New(errkind.Unavailable, "tenant %s is looked after by %s, which does not answer: %w", id, owner.ID, err))
			return
		}
		answer.CopyTo(w)
	})
}

// ServeCompactorStatus serves GET /compactor. It requires a local compactor.
func (a *API) ServeCompactorStatus(w http.ResponseWriter, r *http.Request) {
	a.askOwner(compactorStatusMethod, a.proc.Compactor.ServeStatus).ServeHTTP(w, r)
}

// ServeCompactorRun serves POST /compactor/run. It requires a local compactor.
func (a *API) ServeCompactorRun(w http.ResponseWriter, r *http.Request) {
	a.askOwner(compactorRunMethod, a.proc.Compactor.ServeRun).ServeHTTP(w, r)
}
