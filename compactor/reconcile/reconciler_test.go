package reconcile

import (
	"flag"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/faultbucket"
)

func TestServiceScansPeriodically(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.r.cfg.ReconcileInterval = 10 * time.Minute
		for _, tenantID := range []string{"a", "b", "c", "d", "e", testTenant} {
			f.put(spec{n: 0, tenant: tenantID})
		}
		require.False(t, isCompared(t, f))
		s, before := f.r.Service(), len(f.bkt.Ops())
		require.NoError(t, s.Start(t.Context()), "the service must be ready before the first scan")
		require.Len(t, f.bkt.Ops(), before)
		time.Sleep(2 * firstScanDelay)
		synctest.Wait()
		m := newest(t, f.bkt, f.clock)
		require.Len(t, m.Blocks, 1, "the first scan must run shortly after startup")
		require.True(t, isCompared(t, f), "the scan must mark the tenant as compared")
		require.EqualValues(t, 6, testutil.ToFloat64(f.r.metrics.scans.WithLabelValues(scanDone)))
		require.EqualValues(t, start.Unix(), testutil.ToFloat64(f.r.metrics.lastScan))
		f.put(spec{n: 1})
		time.Sleep(30 * time.Minute)
		synctest.Wait()
		require.Len(t, newest(t, f.bkt, f.clock).Blocks, 2)
		passes := testutil.ToFloat64(f.r.metrics.scans.WithLabelValues(scanDone))
		require.GreaterOrEqual(t, passes, 12.0)
		require.LessOrEqual(t, passes, 30.0)
		require.NoError(t, s.Stop())
		require.Equal(t, service.Terminated, s.State())
	})
}

// isCompared reports whether MarkCompared was called for the test tenant. In that case, looking for
// unlisted blocks sends no request.
func isCompared(t *testing.T, f *fixture) bool {
	t.Helper()
	before := len(f.bkt.Ops())
	_, err := f.r.owner.FindUnlistedBlock(t.Context(), testTenant)
	require.NoError(t, err)
	return len(f.bkt.Ops()) == before
}

func TestDisabledServiceSendsNoRequests(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.r.cfg.ReconcileInterval = 0
		s := f.r.Service()
		require.NoError(t, s.Start(t.Context()))
		time.Sleep(24 * time.Hour)
		require.Empty(t, f.bkt.Ops())
		require.NoError(t, s.Stop())
	})
}

// TestCorruptManifestAffectsOnlyItsTenant checks that a tenant with a corrupt manifest is left
// untouched while other tenants are reconciled.
func TestCorruptManifestAffectsOnlyItsTenant(t *testing.T) {
	f := newFixture(t)
	f.add(spec{n: 0})
	f.put(spec{n: 1})
	f.put(spec{n: 0, tenant: "other"})
	put(t, f.bkt, manifest.Key(testTenant, 2), "damaged")
	before := listKeys(t, f.bkt, testTenant)
	f.advance(100 * time.Hour)
	require.NoError(t, f.r.Scan(t.Context(), 0))
	require.EqualValues(t, 1, testutil.ToFloat64(f.r.metrics.failing))
	require.Equal(t, before, listKeys(t, f.bkt, testTenant))
	m, err := newOwner(f.bkt, f.clock).Current(t.Context(), "other")
	require.NoError(t, err)
	require.Equal(t, ids(0), listed(m))

	require.NoError(t, f.bkt.Delete(t.Context(), manifest.Key(testTenant, 2)))
	f.requireListed(0, 1)
}

func TestScanReturnsBucketErrors(t *testing.T) {
	f := newFixture(t)
	f.add(spec{n: 0})
	for _, method := range []string{"Put", "Stat", "List"} {
		f.bkt.SetPlan(faultbucket.On(method, faultbucket.Before))
		require.ErrorIs(t, f.r.Scan(t.Context(), 0), faultbucket.ErrInjected, method)
	}
	require.Zero(t, testutil.ToFloat64(f.r.metrics.lastScan))
	f.bkt.SetPlan(nil)
	f.requireListed(0)
}

// TestDeletionUsesEarlierOfTwoClocks checks that a block is deleted only when it is old enough
// according to both the local clock and the object store's clock.
func TestDeletionUsesEarlierOfTwoClocks(t *testing.T) {
	for name, skew := range map[string]time.Duration{"local clock ahead": time.Hour, "local clock behind": -time.Hour} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.add(spec{n: 0}, spec{n: 1})
			_, err := f.o.Swap(t.Context(), testTenant, manifest.Change{Drop: ids(0)})
			require.NoError(t, err)
			f.scan()
			f.r.now = func() time.Time { return f.now().Add(skew) }
			f.advance(2 * time.Hour)
			if skew > 0 {
				f.advance(-time.Second)
			}
			f.scan()
			require.NotEmpty(t, f.objects(0))
			f.advance(time.Hour)
			f.scan()
			require.Empty(t, f.objects(0))
		})
	}
}

func TestGaugesForgetTenants(t *testing.T) {
	f := newFixture(t)
	f.put(spec{n: 0, tenant: "gone", writer: compactor})
	f.scan()
	require.Equal(t, 1, f.excludedCount(excludedUncovered))
	require.NoError(t, f.bkt.Delete(t.Context(), listKeys(t, f.bkt, "gone")...))
	f.add(spec{n: 0})
	f.scan()
	require.Zero(t, f.excludedCount(excludedUncovered))
}

func TestConfig(t *testing.T) {
	var c Config
	c.RegisterFlags(flag.NewFlagSet("", flag.PanicOnError))
	require.NoError(t, c.Validate())
	c.ReconcileInterval, c.DeletionDelay = time.Millisecond, -time.Minute
	err := c.Validate()
	require.ErrorContains(t, err, "reconcile_interval is 1ms")
	require.ErrorContains(t, err, "deletion_delay is -1m")
	_, err = New(c, Options{}, nil, nil, nil, nil, nil)
	require.Error(t, err)
}

// TestScanSkipsTenantsOwnedElsewhere checks that a process scans and counts only the tenants that
// it owns.
func TestScanSkipsTenantsOwnedElsewhere(t *testing.T) {
	f := newFixture(t)
	owned := "mine"
	f.r.opts.Owns = func(tenantID string) bool { return tenantID == owned }
	f.put(spec{n: 0, tenant: "mine", writer: compactor})
	f.put(spec{n: 0, tenant: "theirs", writer: compactor})
	f.scan()
	require.Equal(t, 1, f.excludedCount(excludedUncovered))
	owned = "nobody's"
	f.scan()
	require.Zero(t, f.excludedCount(excludedUncovered))
	f.r.opts.Owns = nil
	f.scan()
	require.Equal(t, 2, f.excludedCount(excludedUncovered))
}

// TestRetainTenantsHandlesListingOrder covers tenant IDs with a common prefix. A bucket lists
// "a-b/" before "a/".
func TestRetainTenantsHandlesListingOrder(t *testing.T) {
	r := newFixture(t).r
	r.state("a").failed = true
	r.state("a-b").failed = true
	r.state("b")
	r.retainTenants([]string{"a-b", "a"})
	require.Len(t, r.tenants, 2)
	require.True(t, r.state("a").failed)
}
