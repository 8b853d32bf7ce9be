package tenantcache

import (
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/faketime"
)

// fake is a cache whose entries take a byte each.
type fake struct {
	bytes    *Account
	inactive int // entries that Evict drops
	entries  int
	closed   bool
	onClose  func()
}

func (f *fake) add(n int) {
	f.entries += n
	f.bytes.Add(int64(n))
}

func (f *fake) Len() int { return f.entries }

func (f *fake) Evict(uint32) int {
	n := f.inactive
	f.inactive = 0
	f.add(-n)
	return n
}

func (f *fake) Clear() { f.add(-f.entries) }

func (f *fake) Close() {
	if f.onClose != nil {
		f.onClose()
	}
	f.add(-f.entries)
	f.closed = true
}

func newFake(_ string, bytes *Account) *fake { return &fake{bytes: bytes} }

func newCaches(budget int64) *Caches[*fake] { return New(NewBudget(budget), newFake, nil) }

func TestReclaimEvictsFromAllCachesOfAFullBudget(t *testing.T) {
	budget, evicted := NewBudget(100), 0.0
	count := func(n float64) { evicted += n }
	first, second := New(budget, newFake, count).Get("t", 10), New(budget, newFake, count).Get("t", 10)
	first.add(60)
	first.inactive = 20
	require.False(t, budget.Reclaim(10), "there is room")

	second.add(40)
	second.inactive = 5
	require.True(t, first.bytes.Full())
	require.True(t, budget.Reclaim(10))
	require.Equal(t, 25.0, evicted)
	require.EqualValues(t, 75, budget.Used())

	second.add(40)
	require.False(t, budget.Reclaim(10), "one pass per minute")
	require.True(t, budget.Reclaim(11))
	require.False(t, budget.Reclaim(10), "a request of the previous minute")
	require.True(t, budget.Reclaim(2), "the clock was set back")
}

func TestIdleTenantsAreClosed(t *testing.T) {
	c := newCaches(1000)
	idle := c.Get("idle", 100)
	idle.add(5)
	c.Get("busy", 130)
	require.False(t, idle.closed)
	c.Get("busy", 131)
	require.True(t, idle.closed)
	require.Zero(t, c.Bytes())
	require.NotSame(t, idle, c.Get("idle", 131))
	busy := c.Get("busy", 131)
	require.Same(t, busy, c.Get("busy", 90), "the clock was set back")
}

func TestCallbacksRunWithoutTheMutex(t *testing.T) {
	var c *Caches[*fake]
	calls := 0
	check := func() {
		require.True(t, c.mu.TryLock())
		c.mu.Unlock()
		calls++
	}
	c = New(NewBudget(1000), func(_ string, bytes *Account) *fake {
		check()
		return &fake{bytes: bytes, onClose: check}
	}, nil)
	c.Get("idle", 100)
	c.Get("busy", 200)
	require.Equal(t, 3, calls)
}

func TestReturningTenantWaitsForClose(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		c, release := newCaches(1000), make(chan struct{})
		old := c.Get("idle", 100)
		old.onClose = func() { <-release }
		go c.Get("sweeper", 200)
		synctest.Wait()

		var next atomic.Pointer[fake]
		go func() { next.Store(c.Get("idle", 200)) }()
		c.Get("other", 200)
		synctest.Wait()
		require.Nil(t, next.Load())

		close(release)
		synctest.Wait()
		require.NotSame(t, old, next.Load())
		require.Same(t, next.Load(), c.Get("idle", 200))
	})
}

func TestExpired(t *testing.T) {
	require.False(t, Expired(100, 105, 5))
	require.True(t, Expired(100, 106, 5))
	require.False(t, Expired(101, 100, 5))
	require.True(t, Expired(200, 100, 5), "the clock was set back")
}

func TestTenantLimitClosesLeastRecentlyUsedCache(t *testing.T) {
	caches := newCaches(100)
	active, idle := caches.Get("active", 10), caches.Get("idle", 10)
	for i := range 2 * maxTenants {
		caches.Get(strconv.Itoa(i), 10)
		require.Same(t, active, caches.Get("active", 10))
	}
	require.True(t, idle.closed)
	require.False(t, active.closed)
	require.Len(t, caches.byTenant, maxTenants)
}

func TestLargestTenantYieldsToSmallerTenants(t *testing.T) {
	budget, evicted := NewBudget(1000), 0.0
	caches := New(budget, newFake, func(n float64) { evicted += n })
	minute := uint32(10)
	grow := func(id string, want int) int {
		f := caches.Get(id, minute)
		for f.entries < want && !f.bytes.Full() {
			f.add(1)
		}
		return f.entries
	}
	run := func(smallWants int) (large, small int) {
		for range 20 {
			minute++
			budget.Reclaim(minute)
			large, small = grow("large", 5000), grow("small", smallWants)
		}
		return large, small
	}

	large, _ := run(0)
	require.Equal(t, 1000, large)
	require.Zero(t, evicted)
	large, small := run(300)
	require.Equal(t, []int{700, 300}, []int{large, small})

	run(5000)
	evicted = 0
	run(5000)
	require.Zero(t, evicted, "two large tenants must not displace each other")
}
