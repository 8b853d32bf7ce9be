package cases

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestErasedSamplesStayErasedAfterCancel cancels a deletion that the compactor has already applied.
// The ingester still has the samples in a local block, and must not bring them back.
func TestErasedSamplesStayErasedAfterCancel(t *testing.T) {
	t.Parallel()
	c := newClient(t, start(t, t.TempDir(), "-server.enable-admin-api=true"), "")
	post := func(path string) {
		response, err := c.Post(t.Context(), path)
		require.NoError(t, err)
		require.True(t, response.OK(), "%s: %s", path, response.Body)
	}
	push := func(name string, at time.Time) {
		response := pushAt(t, c, name, at, 1)
		require.True(t, response.OK(), response.Body)
	}
	end := time.Now().Truncate(2 * time.Hour).Add(-time.Minute)
	push("x", end)
	push("y", end)

	post("/ingester/flush?wait=true")
	post("/prometheus/api/v1/admin/tsdb/delete_series?match[]=x")
	post("/prometheus/api/v1/admin/tsdb/clean_tombstones")
	post("/compactor/run?tenant=anonymous&wait=true")
	post("/prometheus/api/v1/admin/tsdb/deletions/1")

	// The late sample makes queries read the ingester's local block again.
	push("y", end.Add(-10*time.Minute))
	series, err := c.Samples(t.Context(), `{__name__=~"x|y"}`, end.UnixMilli(), time.Hour.Milliseconds())
	require.NoError(t, err)
	require.Len(t, series, 1)
	require.Len(t, series[0].Values, 2)
}
