package admin

import (
	"context"
	"net/http"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant"
)

// Access decides which HTTP requests may use admin operations, such as viewing all tenants or
// deleting data.
type Access struct {
	// IsOperator reports whether the admin API is enabled for a request.
	IsOperator func(*http.Request) bool
	// ResolveTenant is the middleware that adds the tenant to the request context.
	ResolveTenant func(http.Handler) http.Handler
	// Setting is the value of server.enable_admin_api. Error messages include it.
	Setting string
}

// ScopedHandler is an API handler that reports on one tenant, or on all tenants if tenantID is
// empty. It returns the value to send as JSON. [Access.Scope] has already checked that the request
// may see these tenants.
type ScopedHandler func(ctx context.Context, r *http.Request, tenantID string) (any, error)

// Scope returns an HTTP handler that determines which tenants a request may see and then calls
// handler.
//
// An operator selects a tenant with the "tenant" parameter, or all tenants by omitting it. Any
// other request is restricted to its own tenant, and gets status 403 if the parameter names a
// different tenant.
func (a Access) Scope(handler ScopedHandler) http.Handler {
	serve := func(w http.ResponseWriter, r *http.Request, tenantID string) {
		value, err := handler(r.Context(), r, tenantID)
		if err != nil {
			errkind.WriteError(w, err)
			return
		}
		errkind.WriteJSON(w, http.StatusOK, value)
	}

	restricted := a.ResolveTenant(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		id, err := tenant.FromContext(r.Context())
		if requested := r.FormValue("tenant"); err == nil && requested != "" && requested != id {
			err = errkind.New(errkind.Forbidden,
				"access to other tenants requires the admin API (server.enable_admin_api is %s)", a.Setting)
		}
		if err != nil {
			errkind.WriteError(w, err)
			return
		}
		serve(w, r, id)
	}))

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if a.IsOperator(r) {
			serve(w, r, r.FormValue("tenant"))
			return
		}
		restricted.ServeHTTP(w, r)
	})
}

// Require wraps next with an access check. If needsAdmin returns true for a request and the client
// may not use the admin API, the response has status 403. The "action" argument, for example
// "deleting data", names the operation in the error message.
func (a Access) Require(action string, needsAdmin func(*http.Request) bool, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !a.IsOperator(r) && needsAdmin(r) {
			http.Error(w, action+" requires the admin API (server.enable_admin_api is "+a.Setting+"); "+
				"true enables it for all requests, auto only if the listen address and the request URL are loopback",
				http.StatusForbidden)
			return
		}
		next.ServeHTTP(w, r)
	})
}
