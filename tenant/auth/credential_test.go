package auth

import (
	"context"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/tenant"
)

func TestCredentialsOfOneTenantShareTenantKey(t *testing.T) {
	key := func(ctx context.Context, name string, tenants ...string) string {
		ctx = context.WithValue(ctx, contextKey{}, &Credential{Name: name, Tenants: tenants})
		return TenantKey(httptest.NewRequestWithContext(ctx, http.MethodGet, "/", nil))
	}
	require.Equal(t, "a", key(tenant.WithID(t.Context(), "a"), "writer", "a"))
	require.Equal(t, "a", key(tenant.WithID(t.Context(), "a"), "gateway", "*"))
	require.Equal(t, "a", key(t.Context(), "reader", "a"), "a route without a tenant")
	require.Equal(t, "*", key(tenant.WithScope(t.Context(), tenant.Scope{Tenants: []string{"a", "b"}}), "all", "*"))
}
