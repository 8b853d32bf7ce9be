package admin

import (
	"context"
	"errors"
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
	tenantID, err := optionalTenant(r.Context())
	var value any
	if err == nil {
		value, err = h(r.Context(), r, tenantID)
	}
	if err != nil {
		errkind.WriteError(w, err)
		return
	}
	errkind.WriteJSON(w, http.StatusOK, value)
}

// optionalTenant returns the tenant in ctx, or "" for all tenants if ctx has none. It returns an
// error if ctx has several tenants or a restriction, which must never be widened to all tenants.
func optionalTenant(ctx context.Context) (string, error) {
	id, err := tenant.FromContext(ctx)
	if errors.Is(err, tenant.ErrMissingID) {
		return "", nil
	}
	return id, err
}

// checkSelection validates a selection that another member has sent.
func checkSelection(s tenant.Selection) error {
	if s.Slice < 0 || s.Slice > tenant.Slices {
		return errkind.New(errkind.Invalid, "slice %d does not exist", s.Slice)
	}
	return nil
}
