package ingester

import (
	"os"
	"runtime"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ingester/disk/recovery"
	"github.com/duramendb/duramen/protocol/ingesterapi"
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

	f.tenants.setUnavailable(errStarting)
	_, _, err := f.Tenants(t.Context(), version)
	require.ErrorIs(t, err, errStarting)
}

// awaitClosed lets tenant "a" become idle, and waits until its TSDB is closed.
func (f *fixture) awaitClosed() {
	f.t.Helper()
	f.clock.advance(time.Hour)
	require.Eventually(f.t, func() bool {
		f.housekeep(f.t.Context())
		return f.tenants.get("a").currentState() == tenantClosed
	}, 20*time.Second, 10*time.Millisecond)
}

func TestTenantIsListedAsEmptyUntilTheNextWrite(t *testing.T) {
	f := newFixture(t)
	var version ingesterapi.TenantListVersion
	changes := func() ingesterapi.TenantList {
		t.Helper()
		list, _, err := f.Tenants(t.Context(), version)
		require.NoError(t, err)
		version = list.Version
		return list
	}
	read := func() { require.Empty(t, f.read()) }

	f.pushAs("a")
	f.awaitClosed()
	require.Empty(t, changes().Empty, "the ingester still has a local block")

	f.clock.advance(12 * time.Hour)
	f.housekeep(t.Context())
	f.shipAll(t.Context())
	require.NoError(t, f.tenants.get("a").instance.db.CompactOOOHead(t.Context())) // It deletes the expired block.
	f.awaitClosed()
	want := map[string]ingesterapi.Coverage{"a": {Floor: ms(testStart) + 1, DeletedVersion: 1}}
	list := changes()
	require.Equal(t, []string{"a"}, list.Added)
	require.Equal(t, want, list.Empty)

	read()
	require.Empty(t, changes().Added, "a read must not change the list")

	f.awaitClosed()
	require.Empty(t, changes().Added, "a new entry would cause another read")
	f.restart()
	require.Equal(t, []string{"a"}, changes().Added)
	read()
	f.awaitClosed()
	require.Equal(t, want, changes().Empty, "the floor must survive a restart")

	read() // The write finds an open TSDB.
	f.push(new(batch).floats(named("x"), 1, ms(f.clock.now())))
	list = changes()
	require.Equal(t, []string{"a"}, list.Added)
	require.Empty(t, list.Empty)
}

func TestTenantWithUnreportedLossIsNotEmpty(t *testing.T) {
	f := newFixture(t)
	f.pushAs("a")
	inst := f.tenants.get("a").instance
	require.NotNil(t, inst.emptyCoverage())

	inst.uploader.lossUnrecorded.Store(true)
	require.Nil(t, inst.emptyCoverage())
	inst.uploader.lossUnrecorded.Store(false)
	inst.blocks.SetQuarantined([]recovery.QuarantinedBlock{{MaxTime: 1}})
	require.Nil(t, inst.emptyCoverage())
}

func TestTenantListStaysBounded(t *testing.T) {
	f := newFixture(t)
	f.pushAs("a")
	for range 20 {
		f.tenants.setEmpty(f.tenants.get("a"), &ingesterapi.Coverage{})
		f.pushAs("a")
		list, _, err := f.Tenants(t.Context(), ingesterapi.TenantListVersion{})
		require.NoError(t, err)
		require.Contains(t, list.Added, "a")
		require.LessOrEqual(t, len(list.Added), maxEntriesPerTenant)
	}
}

func TestScaleMemoryOfSmallTenants(t *testing.T) {
	tenants := 20
	if os.Getenv("SCALE_FULL") == "1" {
		tenants = 100
	}
	f := newFixture(t)
	for i := range largeTenants {
		f.pushAs("first" + strconv.Itoa(i))
	}
	heap := func() int {
		runtime.GC() // Empty the pools.
		return heapAfterGC()
	}
	before := heap()
	for i := range tenants {
		f.pushAs(strconv.Itoa(i))
	}
	perTenant := (heap() - before) / tenants / 1000
	t.Logf("heap per open tenant: %d kB", perTenant)
	require.Less(t, perTenant, 300)
}
