package admin

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"net/url"
	"strconv"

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

// selectionParams returns the parameters with which a request to another member selects tenants.
func selectionParams(s tenant.Selection) url.Values {
	return url.Values{"tenant": {s.Tenant}, "slice": {strconv.Itoa(s.Slice)}}
}

func parseSelection(params url.Values) (tenant.Selection, error) {
	slice, err := strconv.Atoi(cmp.Or(params.Get("slice"), "0"))
	if err != nil || slice < 0 || slice > tenant.Slices {
		return tenant.Selection{}, errkind.New(errkind.Invalid, "slice %.20q does not exist", params.Get("slice"))
	}
	return tenant.Selection{Tenant: params.Get("tenant"), Slice: slice}, nil
}
