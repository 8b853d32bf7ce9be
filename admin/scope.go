package admin

import (
	"context"
	"net/http"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant"
)

// ScopedHandler is an API handler that reports on one tenant, or on all tenants if tenantID is
// empty. It returns the value to send as JSON.
type ScopedHandler func(ctx context.Context, r *http.Request, tenantID string) (any, error)

// ServeHTTP calls the handler for the tenant in the request context, or for all tenants if the
// context has none. The route must check that the client may see these tenants.
func (h ScopedHandler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	tenantID, _ := tenant.FromContext(r.Context())
	value, err := h(r.Context(), r, tenantID)
	if err != nil {
		errkind.WriteError(w, err)
		return
	}
	errkind.WriteJSON(w, http.StatusOK, value)
}
