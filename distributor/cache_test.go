package distributor

import (
	"bytes"
	"context"
	"log/slog"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"
	"unsafe"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/distributor/tenantcache"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/test/leasecheck"
)

func largeAccount() *tenantcache.Account { return tenantcache.NewBudget(1 << 30).NewAccount() }

func randomKey(rnd *rand.Rand) key { return key{rnd.Uint64(), rnd.Uint64()} }

func findRef(c *cache, k key) (uint64, bool) {
	c.rlock()
	defer c.runlock()
	if e := c.find(k); e != nil {
		return e.ref, true
	}
	return 0, false
}

func TestEntryTakes32Bytes(t *testing.T) {
	require.EqualValues(t, entryBytes, unsafe.Sizeof(entry{}))
}

func TestCacheMatchesMapModel(t *testing.T) {
	rnd := rand.New(rand.NewPCG(1, 1))
	used := largeAccount()
	c := &cache{bytes: used}
	model := map[key]uint64{}
	var keys []key
	for i := range 15_000 {
		k := randomKey(rnd)
		k.lo &= 0xff // Force long probe sequences.
		if len(keys) > 0 && rnd.IntN(3) == 0 {
			k = keys[rnd.IntN(len(keys))]
		}
		keys = append(keys, k)
		model[k] = uint64(i)
		c.put(k, uint64(i), 0, 0)
	}
	for k, ref := range model {
		got, ok := findRef(c, k)
		require.True(t, ok)
		require.Equal(t, ref, got)
	}
	for range 1000 {
		_, ok := findRef(c, randomKey(rnd))
		require.False(t, ok)
	}
	require.Equal(t, len(model), c.len())
	c.close()
	require.Zero(t, used.Used())
	c.put(keys[0], 1, 0, 0)
	require.Zero(t, used.Used(), "a closed cache must not allocate")
}

func TestCacheUsesAtMost86BytesPerSeries(t *testing.T) {
	rnd := rand.New(rand.NewPCG(2, 2))
	used := largeAccount()
	c := &cache{bytes: used}
	for i := 1; i <= 100_000; i++ {
		c.put(randomKey(rnd), 1, 0, 0)
		if i > 10_000 && i%10_000 == 0 {
			require.LessOrEqual(t, used.Used()/int64(i), int64(86), "%d series", i)
		}
	}
}

func TestCacheDropsUnusedEntriesFirst(t *testing.T) {
	rnd := rand.New(rand.NewPCG(3, 3))
	used := largeAccount()
	c := &cache{bytes: used}
	put := func(n int, minute uint32) (keys []key) {
		for range n {
			keys = append(keys, randomKey(rnd))
			c.put(keys[len(keys)-1], 1, 0, minute)
		}
		return keys
	}
	count := func(keys []key) (n int) {
		for _, k := range keys {
			if _, ok := findRef(c, k); ok {
				n++
			}
		}
		return n
	}
	old := put(10_000, 100)
	young := put(10_000, 120)
	before := used.Used()
	fresh := put(10_000, 131) // More than half an hour after old.
	require.Equal(t, 10_000, count(young))
	require.Equal(t, 10_000, count(fresh))
	require.Less(t, count(old), 5_000, "growing shards must drop expired entries")
	require.LessOrEqual(t, used.Used(), before)

	c.evict(131)
	require.Zero(t, count(old)+count(young))
	require.Equal(t, 10_000, count(fresh))

	put(1000, 140)
	c.evict(140)
	require.Less(t, used.Used(), before/4)
}

func TestFullCacheEvictsOnlyInactiveSeries(t *testing.T) {
	const budget, series = 256 << 10, 20_000
	var logged bytes.Buffer
	d, err := New(Config{SeriesCacheBytes: budget}, Options{}, pusherFunc(acceptAll),
		permissiveLimits(), leasecheck.Limiter(t, 1<<30), slog.New(slog.NewTextHandler(&logged, nil)), nil)
	require.NoError(t, err)
	now := time.Now()
	d.now = func() time.Time { return now }
	hits := func(w *prompb.WriteRequest) float64 {
		now = now.Add(time.Minute)
		before := testutil.ToFloat64(d.metrics.hits)
		require.Less(t, post(t, d, w).Code, 300)
		require.LessOrEqual(t, d.budget.Used(), int64(budget+budget/8))
		return testutil.ToFloat64(d.metrics.hits) - before
	}

	first, second := scrape(series, 0), scrape(2000, series)
	hits(first)
	_, cached := d.tenants.Count()
	require.Greater(t, cached, budget/86)
	require.Less(t, cached, series)
	require.EqualValues(t, cached, hits(first), "a cyclic scrape does not displace cached series")
	require.Equal(t, 1, strings.Count(logged.String(), "series cache is full"))

	for range tenantcache.EvictMinutes {
		hits(second)
	}
	require.Zero(t, testutil.ToFloat64(d.metrics.evictions))
	hits(second)
	require.EqualValues(t, cached, testutil.ToFloat64(d.metrics.evictions))
	require.EqualValues(t, 2000, hits(second))
}

func TestStaleSeriesWithoutNewReferenceIsPushedOnce(t *testing.T) {
	var pushes int
	var previous []uint64
	d, _ := newTestDistributor(t,
		pusherFunc(func(ctx context.Context, id string, b *ingesterapi.Batch, r *ingesterapi.PushResult) error {
			err := acceptAll(ctx, id, b, r)
			previous = append(previous, b.Previous.Refs...)
			if pushes++; pushes > 1 {
				r.Refs[0] = 0
			}
			if b.Series[0].Ref != 0 {
				r.Stale, r.Floats = []int{0}, 0
			}
			return err
		}), permissiveLimits())
	for _, want := range []int{1, 3, 4, 5} {
		require.Less(t, post(t, d, oneSample("__name__", "up")).Code, 300)
		require.Equal(t, want, pushes)
	}
	require.Equal(t, []uint64{1}, previous)
}

func TestIdleTenantStateIsDropped(t *testing.T) {
	d, reg := newTestDistributor(t, pusherFunc(acceptAll), permissiveLimits())
	s := d.tenants.Get("idle", 100)
	s.received.Inc()
	s.cache(1).put(key{1, 1}, 1, 0, 100)
	d.tenants.Get("busy", 120)
	d.tenants.Get("busy", 131)
	tenants, _ := d.tenants.Count()
	require.Equal(t, 1, tenants)
	require.Zero(t, d.tenants.Bytes())
	families, err := reg.Gather()
	require.NoError(t, err)
	for _, f := range families {
		for _, m := range f.GetMetric() {
			for _, l := range m.GetLabel() {
				require.NotEqual(t, "idle", l.GetValue(), f.GetName())
			}
		}
	}
}

// A cached series is not validated again, so it would escape the new limits.
func TestResultIsNotCachedUnderNewerLimits(t *testing.T) {
	tenant := newTenantCache(largeAccount())
	outdated := tenant.cache(1)
	require.NotNil(t, tenant.cacheForResult(tenant.cache(2), 10))
	require.Nil(t, tenant.cacheForResult(outdated, 10))
}

func TestCacheFollowsLimitsAndTSDBEpoch(t *testing.T) {
	used := largeAccount()
	tenant := newTenantCache(used)
	first := tenant.cache(1)
	require.Same(t, first, tenant.cache(1))
	second := tenant.cache(2)
	require.NotSame(t, first, second)
	outdated := tenant.cache(1)
	require.NotSame(t, first, outdated, "an earlier epoch must get neither its old cache nor the current one")
	require.NotSame(t, second, outdated)
	require.Nil(t, tenant.cacheForResult(outdated, 10))
	c := tenant.cache(3)

	withEpoch := tenant.cacheForResult(c, 10)
	require.EqualValues(t, 10, withEpoch.tsdbEpoch)
	require.Same(t, withEpoch, tenant.cache(3))
	require.Nil(t, tenant.cacheForResult(c, 9), "a late result from an older TSDB epoch must not be cached")
	require.Same(t, withEpoch, tenant.cacheForResult(c, 10), "two requests that see the same epoch must share a cache")
	require.Nil(t, tenant.cacheForResult(withEpoch, 0))
	withEpoch.put(key{1, 1}, 1, 0, 0)
	require.Positive(t, used.Used())

	require.EqualValues(t, 11, tenant.cacheForResult(withEpoch, 11).tsdbEpoch)
	require.Zero(t, used.Used())
	withEpoch.put(key{1, 1}, 1, 0, 0)
	require.Zero(t, used.Used(), "a replaced cache must not allocate")
	back := tenant.cacheForResult(tenant.cache(3), 10)
	require.NotSame(t, withEpoch, back, "references from an earlier use of the same epoch must not be reused")

	limited := tenant.cache(4)
	require.EqualValues(t, 10, limited.tsdbEpoch)
	require.Nil(t, tenant.cacheForResult(back, 12), "labels validated under other limits must not be cached")
	tenant.Close()
	require.Same(t, limited, tenant.cache(5), "a closed tenant must keep its closed cache")
	limited.put(key{1, 1}, 1, 0, 0)
	require.Zero(t, used.Used())
}

func TestCacheUnderConcurrency(t *testing.T) {
	c := &cache{bytes: largeAccount()}
	var wg sync.WaitGroup
	for g := range 4 {
		wg.Go(func() {
			rnd := rand.New(rand.NewPCG(uint64(g), 9))
			for i := range 3000 {
				k := key{rnd.Uint64N(500) << 55, rnd.Uint64N(500) + 1}
				c.put(k, k.lo, 0, uint32(i/100))
				c.rlock()
				if e := c.find(k); e != nil {
					e.seen.Store(uint32(i / 100))
					if e.ref != k.lo {
						t.Errorf("key %v has ref %d", k, e.ref)
					}
				}
				c.runlock()
				if i%500 == 0 {
					c.evict(uint32(i / 100))
				}
			}
		})
	}
	wg.Wait()
}
