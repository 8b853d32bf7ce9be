package ingester

import (
	"os"
	"runtime"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/ingesterapi"
)

func (f *fixture) pushAs(tenantID string) {
	f.t.Helper()
	b := (&batch{}).floats(named("x"), 1, ms(testStart))
	require.NoError(f.t, f.Push(f.t.Context(), tenantID, &b.Batch, &ingesterapi.PushResult{}))
}

func TestTenantsReturnsChangesSinceVersion(t *testing.T) {
	f := newFixture(t)
	var version ingesterapi.TenantListVersion
	requireChanges := func(whole bool, want ...string) {
		t.Helper()
		list, unlisted, err := f.Tenants(t.Context(), version)
		require.NoError(t, err)
		require.ElementsMatch(t, want, list.Added)
		require.Equal(t, whole, list.Version.Generation != version.Generation)
		version = list.Version

		planned, err := f.Plan(t.Context(), "unknown", noManifest, 0, 1)
		require.NoError(t, err)
		require.Equal(t, planned, unlisted)
	}

	f.pushAs("a")
	requireChanges(true, "a")
	requireChanges(false)
	f.pushAs("b")
	requireChanges(false, "b")

	f.restart()
	requireChanges(true, "a", "b")
	require.NoError(t, f.tenants.remove(f.tenants.get("a")))
	f.pushAs("c")
	requireChanges(true, "b", "c")
	version.Length = 1000
	requireChanges(false, "b", "c")

	f.setUnavailable(errStarting)
	_, _, err := f.Tenants(t.Context(), version)
	require.ErrorIs(t, err, errStarting)
}

func TestScaleMemoryOfSmallTenants(t *testing.T) {
	tenants := 20
	if os.Getenv("SCALE_FULL") == "1" {
		tenants = 100
	}
	f := newFixture(t)
	f.pushAs("first")
	heap := func() int {
		var stats runtime.MemStats
		runtime.GC()
		runtime.GC() // Empty the pools.
		runtime.ReadMemStats(&stats)
		return int(stats.HeapAlloc)
	}
	perTenant := func(limit int) int {
		f.Ingester.limits.(*testLimits).change(func(l *testLimits) { l.series = limit })
		before := heap()
		for i := range tenants {
			f.pushAs(strconv.Itoa(limit + i))
		}
		return (heap() - before) / tenants / 1000
	}
	small, regular := perTenant(smallTenantSeries), perTenant(0)
	t.Logf("heap per open tenant: %d kB with a limit of %d series, %d kB without", small, smallTenantSeries, regular)
	require.Less(t, small, regular-100)
}
