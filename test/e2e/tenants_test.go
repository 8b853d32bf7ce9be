package e2e

import (
	"fmt"
	"maps"
	"net/http"
	"path/filepath"
	"slices"
	"testing"

	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
)

// TestTenantIsolation writes the same series with different values to two tenants. Each tenant must
// see only its own samples: from the head, from the bucket, and after a kill.
func TestTenantIsolation(t *testing.T) {
	n := startNode(t, t.TempDir(), "-tenancy.header-required")
	now := client.Now()
	values := map[string]float64{"team-a": 1, "team-b": 2}
	for tenant, v := range values {
		c := client.Duramen(n.URL, tenant)
		defer c.CloseIdle()
		a, err := c.Push(t.Context(), client.V1,
			singleSampleRequest(t, map[string]string{"__name__": "shared", "job": "x"}, now, v))
		require.NoError(t, err)
		require.True(t, a.OK(), a)
		a, err = c.Push(t.Context(), client.V1,
			singleSampleRequest(t, map[string]string{"__name__": "own", "of": tenant}, now, v))
		require.NoError(t, err)
		require.True(t, a.OK(), a)
	}
	check := func(t *testing.T) {
		for tenant, v := range values {
			c := client.Duramen(n.URL, tenant)
			defer c.CloseIdle()
			got, err := c.Samples(t.Context(), `{__name__=~".+"}`, now, 60_000)
			require.NoError(t, err)
			require.Len(t, got, 2)
			for _, s := range got {
				require.Equal(t, []client.Point{{T: now, V: v}}, s.Values)
			}
			var names []string
			err = c.GetAPI(t.Context(),
				fmt.Sprintf("/api/v1/label/of/values?start=%d&end=%d", now/1000-60, now/1000+1), &names)
			require.NoError(t, err)
			require.Equal(t, []string{tenant}, names)
		}
	}
	t.Run("from memory", check)
	for tenant := range values {
		c := client.Duramen(n.URL, tenant)
		defer c.CloseIdle()
		require.True(t, flush(t.Context(), c))
		blocks, err := filepath.Glob(filepath.Join(n.bucketDir(tenant), "*", "meta.json"))
		require.NoError(t, err)
		require.Len(t, blocks, 1, "expected one block for tenant %s", tenant)
	}
	t.Run("from the bucket", check)
	n.killAndRestart()
	t.Run("after a kill", check)
}

func TestTenantHeaderIsRequired(t *testing.T) {
	n := startNode(t, t.TempDir(), "-tenancy.header-required")
	for tenant, status := range map[string]int{
		"":          http.StatusUnauthorized,
		"../../etc": http.StatusBadRequest,
		"..":        http.StatusBadRequest,
		"a/b":       http.StatusBadRequest,
	} {
		c := client.Duramen(n.URL, tenant)
		defer c.CloseIdle()
		a, err := c.Push(t.Context(), client.V1,
			singleSampleRequest(t, map[string]string{"__name__": "x"}, client.Now(), 1))
		require.NoError(t, err)
		require.Equal(t, status, a.Status, "write as %q: %s", tenant, a.Body)

		var queryErr *client.QueryError
		require.ErrorAs(t, c.Query(t.Context(), "x", client.Now(), &struct{}{}), &queryErr)
		require.Equal(t, status, queryErr.Status, "query as %q: %s", tenant, queryErr.Text)
	}
}

// TestAnonymousByDefault checks that with default settings, a request without a tenant header
// belongs to the tenant "anonymous".
func TestAnonymousByDefault(t *testing.T) {
	n := startNode(t, t.TempDir())
	c := client.Duramen(n.URL, "")
	defer c.CloseIdle()
	now := client.Now()
	a, err := c.Push(t.Context(), client.V1, singleSampleRequest(t, map[string]string{"__name__": "x"}, now, 42))
	require.NoError(t, err)
	require.True(t, a.OK(), a)
	got, err := client.Duramen(n.URL, "anonymous").Samples(t.Context(), "x", now, 1000)
	require.NoError(t, err)
	require.Len(t, got, 1)
	require.Equal(t, []client.Point{{T: now, V: 42}}, got[0].Values)
}

// singleSampleRequest returns an encoded remote write 1.0 request that contains one sample.
func singleSampleRequest(t *testing.T, lset map[string]string, at int64, v float64) []byte {
	t.Helper()
	ts := prompb.TimeSeries{Samples: []prompb.Sample{{Timestamp: at, Value: v}}}
	for _, name := range slices.Sorted(maps.Keys(lset)) {
		ts.Labels = append(ts.Labels, prompb.Label{Name: name, Value: lset[name]})
	}
	raw, err := (&prompb.WriteRequest{Timeseries: []prompb.TimeSeries{ts}}).Marshal()
	require.NoError(t, err)
	return raw
}
