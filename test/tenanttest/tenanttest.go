// Package tenanttest lets tests serve a component's HTTP handler without the router of a process.
// Middleware adds the tenant to each request, as a server without a credentials file does.
package tenanttest

import (
	"log/slog"
	"net/http"

	"github.com/duramendb/duramen/tenant/auth"
)

// Middleware adds the tenant in the X-Scope-OrgID header to the request context. Requests without the
// header belong to defaultID, or get status 401 if defaultID is empty.
func Middleware(defaultID string, next http.Handler) http.Handler {
	opts := auth.Options{DefaultTenant: defaultID}
	guard := auth.NewGuard(auth.Config{}, opts, slog.New(slog.DiscardHandler), nil)
	return guard.Enforce(auth.Policy{Needs: auth.Write})(next)
}
