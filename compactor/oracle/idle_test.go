package oracle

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
	"github.com/duramendb/duramen/compactor"
	"github.com/duramendb/duramen/compactor/reconcile"
	"github.com/duramendb/duramen/test/blockgen"
	"github.com/duramendb/duramen/test/countbucket"
	"github.com/duramendb/duramen/test/faketime"
)

// listPage is the maximum number of keys that one list request returns.
const listPage = 1000

// TestIdleTenantsCostLittle counts the daily bucket requests of an idle compactor and reconciler
// that use default settings and share a manifest cache. It extrapolates from 40 tenants to 10,000.
func TestIdleTenantsCostLittle(t *testing.T) {
	if testing.Short() {
		t.Skip("takes several CPU-seconds")
	}

	const tenants, run, maxRequests = 10_000, 40, 200_000
	dir := tempDir(t)
	faketime.Test(t, func(t *testing.T) {
		const ago = 30 * 24 * time.Hour
		before := func() time.Time { return time.Now().Add(-ago) }
		now := before
		inner := bucket.NewInMemoryWithClock(func() time.Time { return now() })
		owner := manifest.NewOwner(inner, before, nopLog, nil)
		day := before().UnixMilli() / day * day
		for i := range run {
			b, err := blockgen.Build(blockgen.Options{
				ULID:        blockgen.ULID(day, uint64(i)),
				MinTime:     day,
				MaxTime:     day + blockgen.BlockRange,
				SeriesIndex: true,
			}, nil)
			require.NoError(t, err)
			tenantID := fmt.Sprint("tenant-", i)
			require.NoError(t, b.Put(t.Context(), inner, tenantID))
			_, err = owner.Add(t.Context(), tenantID, b.Entry)
			require.NoError(t, err)
		}
		now = time.Now
		bkt := countbucket.New(inner)
		owner = manifest.NewOwner(bkt, time.Now, nopLog, nil)
		var rc reconcile.Config
		rc.RegisterFlags(flag.NewFlagSet("", flag.ContinueOnError))
		r, err := reconcile.New(rc, reconcile.Options{}, bkt, owner, time.Now, nopLog, nil)
		require.NoError(t, err)
		var cc compactor.Config
		cc.RegisterFlags(flag.NewFlagSet("", flag.ContinueOnError))
		opts := compactor.Options{Dir: dir, Writer: manifest.CompactorWriter + "a", RewriteDelay: time.Hour}
		c, err := compactor.New(cc, opts, bkt, owner, noLimits,
			singleProcess{&clock{t: time.Now()}}, time.Now, nopLog, nil)
		require.NoError(t, err)
		sweeping, compacting := r.Service(), c.Service()
		require.NoError(t, sweeping.Start(t.Context()))
		require.NoError(t, compacting.Start(t.Context()))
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
			total := fixed + each*tenants/run
			t.Logf("day %d: %.1f requests per tenant and %d fixed, %d in total for %d tenants",
				day+1, float64(each)/run, fixed, total, tenants)
			require.LessOrEqual(t, total, maxRequests)
		}
		require.NoError(t, compacting.Stop())
		require.NoError(t, sweeping.Stop())
	})
}
