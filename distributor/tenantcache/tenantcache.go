// Package tenantcache owns the caches of known series of all tenants: it creates them, bounds them together and drops those
// of idle tenants. Over the budget the largest cache gives up the series unseen for longest, so that no tenant can evict a
// smaller one's. What a cache holds is its owner's business: read packages distributor and distributor/replication next.
package tenantcache

import (
	"sync"
	"sync/atomic"
)

const (
	// UnseenMinutes is after how long a series or a tenant counts as gone: a scrape interval is a minute or less, and a
	// target that comes back after half an hour costs one slow pass.
	UnseenMinutes = 30
	// maxShrinks bounds the work that one request does for the budget; the next one goes on.
	maxShrinks = 8
)

// Cache is what is kept of one tenant. It adds its bytes to the counter that it was created with.
type Cache interface {
	Size() (entries int, bytes int64)
	// Shrink drops the entries unseen for longest and returns how many.
	Shrink(minute uint32) (dropped int)
	// Close frees the cache. A request that still holds it may use it, and adds nothing.
	Close()
}

// Caches holds the cache of each tenant. Safe for concurrent use.
type Caches[C Cache] struct {
	budget int64
	create func(tenantID string, bytes *atomic.Int64) C
	bytes  atomic.Int64  // of all caches
	swept  atomic.Uint32 // minute of the last search for idle tenants

	mu       sync.Mutex
	byTenant map[string]*cached[C]
}

// cached is the slot of one tenant. Caches.mu guards seen and closing.
//
// Creating and closing a cache run the owner's code, which takes other locks, such as those of metric
// vectors. Caches.mu is therefore never held during either.
type cached[C Cache] struct {
	create sync.Once
	ready  atomic.Bool // true once cache is set
	cache  C

	seen    uint32        // minute of the last Get
	closing chan struct{} // nil while the cache is in use; closed once the slot is removed
}

// New returns caches that take budget bytes together.
func New[C Cache](budget int64, create func(tenantID string, bytes *atomic.Int64) C) *Caches[C] {
	return &Caches[C]{budget: budget, create: create, byTenant: map[string]*cached[C]{}}
}

// Get returns the cache of a tenant, and creates it if necessary. Once a minute, Get also closes the
// caches of idle tenants.
func (c *Caches[C]) Get(tenantID string, minute uint32) C {
	if c.swept.Load() != minute && c.swept.Swap(minute) != minute {
		c.closeIdle(minute)
	}
	for {
		t, closing := c.slot(tenantID, minute)
		if closing == nil {
			return c.open(tenantID, t)
		}
		// Close deletes the tenant's metrics, so it must finish before the next cache creates them.
		<-closing
	}
}

// slot returns the slot of a tenant. If the channel is not nil, the slot is being removed.
func (c *Caches[C]) slot(tenantID string, minute uint32) (t *cached[C], closing <-chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if t = c.byTenant[tenantID]; t == nil {
		t = &cached[C]{}
		c.byTenant[tenantID] = t
	}
	t.seen = minute
	return t, t.closing
}

func (c *Caches[C]) open(tenantID string, t *cached[C]) C {
	t.create.Do(func() {
		t.cache = c.create(tenantID, &c.bytes)
		t.ready.Store(true)
	})
	return t.cache
}

func (c *Caches[C]) closeIdle(minute uint32) {
	idle := map[string]*cached[C]{}
	c.mu.Lock()
	for id, t := range c.byTenant {
		if t.closing == nil && t.ready.Load() && int32(minute-t.seen) > UnseenMinutes {
			t.closing = make(chan struct{})
			idle[id] = t
		}
	}
	c.mu.Unlock()

	for id, t := range idle {
		t.cache.Close()
		c.mu.Lock()
		delete(c.byTenant, id)
		c.mu.Unlock()
		close(t.closing)
	}
}

// All returns the cache of each tenant, in no order.
func (c *Caches[C]) All() (caches []C) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, t := range c.byTenant {
		if t.closing == nil && t.ready.Load() {
			caches = append(caches, t.cache)
		}
	}
	return caches
}

// KeepBudget shrinks the largest caches until all fit, and returns how many series left.
func (c *Caches[C]) KeepBudget(minute uint32) (evicted int) {
	for n := 0; n < maxShrinks && c.bytes.Load() > c.budget; n++ {
		var largest C
		most := int64(0)
		for _, cache := range c.All() {
			if _, size := cache.Size(); size > most {
				largest, most = cache, size
			}
		}
		if most == 0 {
			break
		}
		evicted += largest.Shrink(minute)
	}
	return evicted
}

// Bytes is the size of all caches.
func (c *Caches[C]) Bytes() int64 { return c.bytes.Load() }

// Count returns the number of tenants and of all entries.
func (c *Caches[C]) Count() (tenants, entries int) {
	caches := c.All()
	for _, cache := range caches {
		n, _ := cache.Size()
		entries += n
	}
	return len(caches), entries
}

// Age is for how many minutes an entry was not seen, UnseenMinutes at most.
func Age(seen, minute uint32) int { return min(UnseenMinutes, max(0, int(int32(minute-seen)))) }

// Ages counts the entries of a cache by their age.
type Ages [UnseenMinutes + 1]int

// Youngest returns a function that is called with the age of each counted entry and reports whether it stays: the n youngest
// do, but for those that are gone.
func (a *Ages) Youngest(n int) (stays func(age int) bool) {
	border := 0 // entries of this age stay, as many as there is room for; younger ones all stay
	for ; border < UnseenMinutes && a[border] <= n; border++ {
		n -= a[border]
	}
	return func(age int) bool {
		if age == border && age < UnseenMinutes && n > 0 {
			n--
			return true
		}
		return age < border
	}
}
