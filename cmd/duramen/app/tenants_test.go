package app

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/admin"
	"github.com/duramendb/duramen/tenant"
)

func (n *node) tenants(params string) admin.TenantList {
	n.t.Helper()
	res := n.do("GET", "/api/v1/tenants?"+params, nil)
	require.Equal(n.t, http.StatusOK, res.status, res.body)
	var list admin.TenantList
	require.NoError(n.t, json.Unmarshal([]byte(res.body), &list))
	return list
}

// TestTenantsSortedByGrowth checks that the tenant whose series doubled sorts first, and that its
// discarded samples are reported.
func TestTenantsSortedByGrowth(t *testing.T) {
	dir, now := t.TempDir(), time.Now()
	n := startNode(t, testConfig(dir, "-limits.max-label-value-length=20"))
	push := func(id string, from, to int) {
		for i := from; i < to; i++ {
			require.Equal(t, http.StatusOK, n.push("/api/v1/push", id, fmt.Sprint("m", i), 1, now).status)
		}
	}
	push("large", 0, 40)
	push("doubles", 0, 10)
	n.stop()
	n = startNode(t, testConfig(dir, "-limits.max-label-value-length=20", "-limits.max-global-series-per-user=100"))
	push("large", 40, 45)
	push("doubles", 10, 20)
	require.Equal(t, http.StatusBadRequest,
		n.push("/api/v1/push", "doubles", "a_name_that_is_far_too_long", 1, now).status)

	list := n.tenants("sort=growth&limit=1")
	require.Len(t, list.Tenants, 1)
	require.Equal(t, 2, list.Found)
	require.EqualValues(t, 65, list.Total.Series)
	require.Empty(t, list.Missing)
	require.NotZero(t, list.Since)
	first := list.Tenants[0]
	require.Equal(t, "doubles", first.Tenant)
	require.EqualValues(t, 20, first.Series)
	require.EqualValues(t, 10, first.SeriesBefore)
	require.Equal(t, 100, first.MaxSeries)
	require.NotZero(t, first.LastWrite)
	require.Len(t, first.Rejections, 1)
	require.Contains(t, first.Rejections[0].Example, "a_name_that_is_far_")

	require.Equal(t, "large", n.tenants("").Tenants[0].Tenant)
	require.Equal(t, "large", n.tenants("find=ARG").Tenants[0].Tenant)
	require.Equal(t, "nobody", n.tenants("tenant=nobody").Tenants[0].Tenant)
}

// TestListingOtherTenantsRequiresAdminAPI checks that a tenant sees only itself and cannot find out
// which other tenants exist.
func TestListingOtherTenantsRequiresAdminAPI(t *testing.T) {
	n := startNode(t, testConfig(t.TempDir(), "-server.enable-admin-api=false"))
	for _, id := range []string{"a", "b"} {
		require.Equal(t, http.StatusOK, n.push("/api/v1/push", id, "m", 1, time.Now()).status)
	}
	get := func(params string) *httptest.ResponseRecorder {
		r := httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/api/v1/tenants?"+params, nil)
		r.Header.Set(tenant.HeaderName, "a")
		w := httptest.NewRecorder()
		n.http.Handler.ServeHTTP(w, r)
		return w
	}
	var list admin.TenantList
	require.NoError(t, json.Unmarshal(get("").Body.Bytes(), &list))
	require.Len(t, list.Tenants, 1)
	require.Equal(t, "a", list.Tenants[0].Tenant)
	require.Equal(t, 1, list.Total.Tenants)
	require.Equal(t, http.StatusOK, get("tenant=a").Code)
	existing, unknown := get("tenant=b"), get("tenant=c")
	require.Equal(t, http.StatusForbidden, existing.Code)
	require.Equal(t, existing.Body.String(), unknown.Body.String())
	for path, status := range map[string]int{
		"/ingester/tenants": 403, "/ingester/tenants?tenant=a": 403,
		"/compactor": 200, "/compactor?tenant=a": 200, "/compactor?tenant=b": 403,
	} {
		res := n.do(http.MethodGet, path, nil, tenant.HeaderName, "a")
		require.Equal(t, status, res.status, "%s: %s", path, res.body)
	}
}
