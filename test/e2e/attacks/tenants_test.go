package attacks

import (
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestInventedTenantsAreLimited(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	s := startTarget(t, dir, "-ingester.max-tenants=3")
	s.requireVictimServed()
	for i := range 100 {
		res := s.write(fmt.Sprint("invented-", i), "a")
		if i < 2 {
			require.Equal(t, http.StatusOK, res.Status, res.Body)
			continue
		}
		require.Equal(t, http.StatusServiceUnavailable, res.Status, res.Body)
		require.Contains(t, res.Body, "has 3 tenants, and ingester.max_tenants is 3")
	}
	s.requireVictimServed()
	require.InDelta(t, 3, s.metric("duramen_ingester_tenants"), 0)
	require.InDelta(t, 98, s.metric("duramen_ingester_tenant_limit_rejections_total"), 0)

	// Tenants on disk keep working even if there are more of them than the limit allows.
	require.NoError(t, s.Terminate(time.Minute))
	s = startTarget(t, dir, "-ingester.max-tenants=1")
	s.requireVictimServed()
	require.Equal(t, http.StatusOK, s.write("invented-1", "a").Status)
	require.Equal(t, http.StatusServiceUnavailable, s.write("invented-2", "a").Status)
}
