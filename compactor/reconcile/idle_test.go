package reconcile

import (
	"flag"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/test/countbucket"
	"github.com/duramendb/duramen/test/faketime"
)

// listPage is the number of entries that an object store returns per list request.
const listPage = 1000

func defaultConfig() Config {
	var c Config
	c.RegisterFlags(flag.NewFlagSet("", flag.PanicOnError))
	return c
}

// idleTenantBucket returns a bucket with n tenants, each with one block that is a month old.
func idleTenantBucket(t *testing.T, n int) *countbucket.Bucket {
	t.Helper()
	ago := 30 * 24 * time.Hour
	inner := bucket.NewInMemoryWithClock(func() time.Time { return time.Now().Add(-ago) })
	c := &clock{time.Now().Add(-ago)}
	o := newOwner(inner, c)
	for i := range n {
		tenantID := fmt.Sprintf("tenant-%05d", i)
		_, err := o.Add(t.Context(), tenantID, putBlock(t, inner, spec{n: 0, writer: ingester, tenant: tenantID}))
		require.NoError(t, err)
	}
	ago = 0
	return countbucket.New(inner)
}

// TestIdleTenantRequestBudget checks that 10,000 idle tenants cost at most 200,000 requests per
// day. This includes the first day, on which every tenant is listed. The test extrapolates from 50
// tenants.
func TestIdleTenantRequestBudget(t *testing.T) {
	const tenants, simulated, limit = 10_000, 50, 200_000
	faketime.Test(t, func(t *testing.T) {
		bkt := idleTenantBucket(t, simulated)
		owner := manifest.NewOwner(bkt, time.Now, discardLogger(), nil)
		r, err := New(defaultConfig(), Options{}, bkt, owner, time.Now, discardLogger(), nil)
		require.NoError(t, err)
		s := r.Service()
		require.NoError(t, s.Start(t.Context()))
		for day := range 3 {
			bkt.Reset()
			time.Sleep(24 * time.Hour)
			synctest.Wait()
			fixed, each := 0, 0
			for _, op := range bkt.Ops() {
				switch {
				case op.Method == "List" && op.Key == "":
					fixed += tenants / listPage
				case strings.HasPrefix(op.Key, "tenant-"):
					each++
				default:
					fixed++
				}
			}
			total := fixed + each*tenants/simulated
			t.Logf("day %d: %.1f requests per tenant, %d fixed, %d in total for %d tenants",
				day+1, float64(each)/simulated, fixed, total, tenants)
			require.LessOrEqual(t, total, limit)
			require.GreaterOrEqual(t, each, 3*simulated, "idle tenants must still be polled")
		}
		require.NoError(t, s.Stop())
	})
}

// newDefaultFixture returns a fixture with the default settings, and a bucket that counts the
// Reconciler's requests.
func newDefaultFixture(t *testing.T) (*fixture, *countbucket.Bucket) {
	t.Helper()
	f := newFixture(t)
	counted := countbucket.New(f.bkt)
	o := newOwner(counted, f.clock)
	r, err := New(defaultConfig(), Options{}, counted, o, f.now, discardLogger(), nil)
	require.NoError(t, err)
	f.o, f.r = o, r
	return f, counted
}

// listings advances the clock by d with a scan every ten minutes, and returns how often the
// tenant's directory was listed.
func (f *fixture) listings(bkt *countbucket.Bucket, d time.Duration) int {
	f.t.Helper()
	bkt.Reset()
	for range d / (10 * time.Minute) {
		f.advance(10 * time.Minute)
		require.NoError(f.t, f.r.Scan(f.t.Context(), 0))
	}
	n := 0
	for _, op := range bkt.Ops() {
		if op.Method == "List" && op.Key == testTenant+"/" {
			n++
		}
	}
	return n
}

// TestScanIntervalFollowsTenantActivity checks that an active tenant is listed in every scan, that
// an idle tenant backs off, and that a new block ends the backoff.
func TestScanIntervalFollowsTenantActivity(t *testing.T) {
	f, bkt := newDefaultFixture(t)
	f.add(spec{n: 0, writer: ingester})
	require.Equal(t, 12, f.listings(bkt, 2*time.Hour))
	require.Less(t, f.listings(bkt, 24*time.Hour), 48)
	f.listings(bkt, 30*24*time.Hour)
	require.LessOrEqual(t, f.listings(bkt, 10*24*time.Hour), 11, "the interval must grow to one day")

	other := newOwner(f.bkt, f.clock)
	_, err := other.Add(t.Context(), testTenant, f.put(spec{n: 1, writer: ingester}))
	require.NoError(t, err)
	require.GreaterOrEqual(t, f.listings(bkt, 4*time.Hour), 11,
		"another process' change must be found within two hours")
	f.listings(bkt, 30*24*time.Hour)
	f.add(spec{n: 2, writer: ingester})
	require.Equal(t, 1, f.listings(bkt, 10*time.Minute), "a local change must trigger the next scan")
}

// TestIdleTenantIsScannedWhenActionIsDue checks that the backoff does not delay deletions.
func TestIdleTenantIsScannedWhenActionIsDue(t *testing.T) {
	f, bkt := newDefaultFixture(t)
	f.add(spec{n: 0, writer: ingester}, spec{n: 1, writer: ingester})
	f.listings(bkt, 60*24*time.Hour)
	_, err := f.o.Swap(t.Context(), testTenant, manifest.Change{Drop: ids(0)})
	require.NoError(t, err)
	put(t, f.bkt, strings.Replace(testTenant+"/ID/index", "ID", id(9).String(), 1), "half an upload")
	f.listings(bkt, 10*time.Minute)
	// Force a scan. An abandoned upload would otherwise be found up to a day later.
	f.r.tenants[testTenant].nextScan = time.Time{}
	f.listings(bkt, 100*time.Minute)
	require.NotEmpty(t, f.objects(0))
	f.listings(bkt, 30*time.Minute)
	require.Empty(t, f.objects(0), "deleted two hours after it was dropped")
	require.NotEmpty(t, f.objects(9))
	f.listings(bkt, 21*time.Hour+20*time.Minute)
	require.NotEmpty(t, f.objects(9))
	f.listings(bkt, 30*time.Minute)
	require.Empty(t, f.objects(9), "an abandoned upload must be deleted after a day")
	require.Len(t, newest(t, f.bkt, f.clock).Removed, 1)
	f.listings(bkt, 24*time.Hour+30*time.Minute)
	require.Empty(t, newest(t, f.bkt, f.clock).Removed)
}

// TestBucketIndexRefreshForIdleTenant checks that the index is refreshed every 20 minutes for a
// day, and then at IdleBucketIndexInterval.
func TestBucketIndexRefreshForIdleTenant(t *testing.T) {
	indexes := func(f *fixture, bkt *countbucket.Bucket, d time.Duration) int {
		f.listings(bkt, d)
		n := 0
		for _, op := range bkt.Ops() {
			if op.Method == "Put" && strings.HasSuffix(op.Key, indexName) {
				n++
			}
		}
		return n
	}
	f, bkt := newDefaultFixture(t)
	f.add(spec{n: 0, writer: ingester})
	require.Equal(t, 72, indexes(f, bkt, 24*time.Hour))
	require.LessOrEqual(t, indexes(f, bkt, 10*24*time.Hour), 11)
	f.r.cfg.IdleBucketIndexInterval = 0
	require.Equal(t, 72, indexes(f, bkt, 24*time.Hour))
}
