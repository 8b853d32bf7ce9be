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
func TestOthersQueriesTakeAPermission(t *testing.T) {
	n := startNode(t, testConfig(t.TempDir(), "-server.enable-admin-api=false"))
	const id = "0123456789abcdef"
	ctx, end := n.querier.Activity().Begin(t.Context(), activity.Request{ID: id, Tenant: "b", Query: "secret"})
	defer end()
	ask := func(as, method, path string) answer { return n.do(method, path, nil, tenant.HeaderName, as) }
	for _, path := range []string{"/api/v1/queries", "/api/v1/queries?id=" + id, "/api/v1/queries/heavy"} {
		got := ask("a", http.MethodGet, path)
		require.Equal(t, http.StatusOK, got.status, got.body)
		require.JSONEq(t, `{"queries":[]}`, got.body, path)
	}
	require.Equal(t, http.StatusForbidden, ask("a", http.MethodGet, "/api/v1/queries?tenant=b").status)
	require.Equal(t, http.StatusForbidden, ask("a", http.MethodDelete, "/api/v1/queries/"+id+"?tenant=b").status)
	require.Equal(t, http.StatusNotFound, ask("a", http.MethodDelete, "/api/v1/queries/"+id).status)
	require.NoError(t, ctx.Err())

	require.Contains(t, ask("b", http.MethodGet, "/api/v1/queries").body, "secret")
	require.JSONEq(t, `{"stopped":1}`, ask("b", http.MethodDelete, "/api/v1/queries/"+id).body)
	require.Error(t, ctx.Err())
}
