package tenantcache

import (
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

// fake is a cache whose entries take a byte each.
type fake struct {
	bytes   *atomic.Int64
	entries int
	closed  bool
	onClose func()
}

func (f *fake) add(n int) {
	f.entries += n
	f.bytes.Add(int64(n))
}

func (f *fake) Size() (int, int64) { return f.entries, int64(f.entries) }

func (f *fake) Shrink(uint32) int {
	n := (f.entries + 1) / 2
	f.add(-n)
	return n
}

func (f *fake) Close() {
	if f.onClose != nil {
		f.onClose()
	}
	f.add(-f.entries)
	f.closed = true
}

func newCaches(budget int64) *Caches[*fake] {
	return New(budget, func(_ string, bytes *atomic.Int64) *fake { return &fake{bytes: bytes} })
}

func TestTheLargestGivesWay(t *testing.T) {
	c := newCaches(100)
	small, large := c.Get("small", 1), c.Get("large", 1)
	small.add(40)
	large.add(1000)
	evicted := c.KeepBudget(1)
	require.Equal(t, 1040, evicted+small.entries+large.entries)
	require.Equal(t, 40, small.entries)
	require.LessOrEqual(t, c.Bytes(), int64(100))
	tenants, entries := c.Count()
	require.Equal(t, 2, tenants)
	require.Equal(t, small.entries+large.entries, entries)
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
	c = New(1000, func(_ string, bytes *atomic.Int64) *fake {
		check()
		return &fake{bytes: bytes, onClose: check}
	})
	c.Get("idle", 100)
	c.Get("busy", 200)
	require.Equal(t, 3, calls)
}

func TestReturningTenantWaitsForClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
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

// The youngest entries stay, as many as were asked for, and none that are gone.
func TestYoungest(t *testing.T) {
	rnd := rand.New(rand.NewPCG(1, 2))
	for range 500 {
		var ages Ages
		all := make([]int, rnd.IntN(60))
		for i := range all {
			all[i] = Age(uint32(100-rnd.IntN(40)), 100)
			ages[all[i]]++
		}
		n := rnd.IntN(70)
		stays := ages.Youngest(n)
		var kept []int
		for _, age := range all {
			if stays(age) {
				kept = append(kept, age)
			}
		}
		slices.Sort(all)
		slices.Sort(kept)
		want := slices.DeleteFunc(all, func(age int) bool { return age == UnseenMinutes })
		require.Equal(t, append([]int(nil), want[:min(n, len(want))]...), kept)
	}
	require.Equal(t, 0, Age(7, 5))
	require.Equal(t, UnseenMinutes, Age(5, 500))
}
