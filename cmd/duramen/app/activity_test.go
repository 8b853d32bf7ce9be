package app

import (
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/querier/activity"
	"github.com/duramendb/duramen/tenant"
)

// TestQueriesOfOtherTenantsRequireAdminAPI checks that a tenant can neither see nor stop another
// tenant's query, even if it knows the query ID.
func TestQueriesOfOtherTenantsRequireAdminAPI(t *testing.T) {
	n := startNode(t, testConfig(t.TempDir(), "-server.enable-admin-api=false"))
	const id = "0123456789abcdef"
	ctx, end := n.querier.Activity().Begin(t.Context(), activity.Request{ID: id, Tenant: "b", Query: "secret"})
	defer end()
	request := func(tenantID, method, path string) response {
		return n.do(method, path, nil, tenant.HeaderName, tenantID)
	}
	for _, path := range []string{"/api/v1/queries", "/api/v1/queries?id=" + id, "/api/v1/queries/heavy"} {
		got := request("a", http.MethodGet, path)
		require.Equal(t, http.StatusOK, got.status, got.body)
		require.JSONEq(t, `{"queries":[]}`, got.body, path)
	}
	require.Equal(t, http.StatusForbidden, request("a", http.MethodGet, "/api/v1/queries?tenant=b").status)
	require.Equal(t, http.StatusForbidden, request("a", http.MethodDelete, "/api/v1/queries/"+id+"?tenant=b").status)
	require.Equal(t, http.StatusNotFound, request("a", http.MethodDelete, "/api/v1/queries/"+id).status)
	require.NoError(t, ctx.Err())

	require.Contains(t, request("b", http.MethodGet, "/api/v1/queries").body, "secret")
	require.JSONEq(t, `{"stopped":1}`, request("b", http.MethodDelete, "/api/v1/queries/"+id).body)
	require.Error(t, ctx.Err())
}
