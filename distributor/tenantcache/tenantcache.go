// Package tenantcache manages the lifetime and memory of per-tenant series caches. Caches creates
// the cache of each tenant on demand and closes the caches of idle tenants. Budget keeps all caches
// within one memory limit. Packages distributor and distributor/replication define the contents of
// the caches.
//
// Times in this package are minutes since the Unix epoch.
package tenantcache

import (
	"container/list"
	"maps"
	"sync"
	"sync/atomic"
)

// UnseenMinutes is how long a series or a tenant stays cached after its last write, unless the
// caches reach their memory limit first. After a series is evicted, its next write must send the
// full labels to the ingester instead of a cached numeric ID.
const UnseenMinutes = 30

// maxTenants limits the number of caches, because a client can name any number of tenants. Each
// cache has a fixed overhead, including metric series, that the Budget does not cover.
const maxTenants = 50_000

// Cache is the interface of a per-tenant cache whose memory this package limits. An implementation
// must report its memory usage to the Account that it receives when it is created.
type Cache interface {
	// Len returns the number of entries.
	Len() int
	// Evict drops the entries that were unused for more than EvictMinutes and returns their number.
	Evict(minute uint32) int
	// Clear drops all entries.
	Clear()
	// Close frees the cache. Requests that still reference the cache may keep using it, but it
	// stores no new entries.
	Close()
}

// Caches holds a separate cache of recently written series for each tenant. It is safe for
// concurrent use.
type Caches[C Cache] struct {
	budget *Budget
	create func(tenantID string, account *Account) C
	swept  atomic.Uint32 // minute of the last search for idle tenants

	mu       sync.Mutex
	byTenant map[string]*cached[C]
	recent   list.List // IDs of the tenants whose cache is not closing, least recently used first
}

// cached wraps one tenant's cache with the bookkeeping that the Caches collection needs. The fields
// "seen", "element" and "closing" are guarded by Caches.mu.
//
// Caches.mu must not be held while a cache is created or closed, because both operations take locks
// in other packages, such as the locks of metric vectors.
type cached[C Cache] struct {
	create  sync.Once
	ready   atomic.Bool // true once cache is set
	cache   C
	account *Account

	seen    uint32        // minute of the last Get
	element *list.Element // in Caches.recent
	closing chan struct{} // nil while the cache is in use; closed once the slot is removed
}

// New returns an empty set of per-tenant caches that share the given memory budget. Whenever
// entries are evicted to free memory, their number is passed to the "evicted" callback.
func New[C Cache](
	budget *Budget, create func(tenantID string, account *Account) C, evicted func(n float64),
) *Caches[C] {
	c := &Caches[C]{budget: budget, create: create, byTenant: map[string]*cached[C]{}}
	budget.register(func(minute uint32) (holders []holder) {
		for id, t := range c.snapshot() {
			evicted(float64(t.cache.Evict(minute)))
			holders = append(holders, holder{id, t.account, func() {
				evicted(float64(t.cache.Len()))
				t.cache.Clear()
			}})
		}
		return holders
	})
	return c
}

// Get returns the given tenant's own cache, and creates one if the tenant has none. The minute
// argument is the current time in minutes. The first call in each minute also closes the caches of
// idle tenants. Above maxTenants, Get closes the least recently used cache.
func (c *Caches[C]) Get(tenantID string, minute uint32) C {
	if firstInMinute(&c.swept, minute) {
		c.closeIdle(minute)
	}
	for {
		t, closing, full := c.slot(tenantID, minute)
		if full {
			c.closeLeastRecent()
		}
		if closing == nil {
			return c.open(tenantID, t)
		}
		// Close deletes the tenant's metrics, so it must finish before the next cache creates them.
		<-closing
	}
}

// slot returns the map entry that holds a tenant's cache, and adds the entry if there is none. If
// the tenant's previous cache is still being closed, slot returns a channel on which the caller
// must wait before it tries again. full is true if there are more than maxTenants caches.
func (c *Caches[C]) slot(tenantID string, minute uint32) (t *cached[C], closing <-chan struct{}, full bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if t = c.byTenant[tenantID]; t == nil {
		t = &cached[C]{element: c.recent.PushBack(tenantID), account: c.budget.NewAccount()}
		c.byTenant[tenantID] = t
	}
	t.seen = minute
	c.recent.MoveToBack(t.element) // This has no effect if the cache is closing.
	return t, t.closing, c.recent.Len() > maxTenants
}

func (c *Caches[C]) open(tenantID string, t *cached[C]) C {
	t.create.Do(func() {
		t.cache = c.create(tenantID, t.account)
		t.ready.Store(true)
	})
	return t.cache
}

func (c *Caches[C]) closeIdle(minute uint32) {
	idle := map[string]*cached[C]{}
	c.mu.Lock()
	for id, t := range c.byTenant {
		if t.closing == nil && t.ready.Load() && int32(minute-t.seen) > UnseenMinutes {
			c.beginClose(t)
			idle[id] = t
		}
	}
	c.mu.Unlock()

	for id, t := range idle {
		c.finishClose(id, t)
	}
}

// closeLeastRecent closes the least recently used cache if there are more than maxTenants.
func (c *Caches[C]) closeLeastRecent() {
	c.mu.Lock()
	var id string
	if c.recent.Len() > maxTenants {
		id, _ = c.recent.Front().Value.(string)
	}
	t := c.byTenant[id]
	evict := t != nil && t.ready.Load()
	if evict {
		c.beginClose(t)
	}
	c.mu.Unlock()

	if evict {
		c.finishClose(id, t)
	}
}

// beginClose makes later calls of Get wait for finishClose. The caller must hold c.mu.
func (c *Caches[C]) beginClose(t *cached[C]) {
	t.closing = make(chan struct{})
	c.recent.Remove(t.element)
}

func (c *Caches[C]) finishClose(tenantID string, t *cached[C]) {
	t.cache.Close()
	c.mu.Lock()
	delete(c.byTenant, tenantID)
	c.mu.Unlock()
	close(t.closing)
}

// All returns the caches of all tenants in unspecified order.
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

// Bytes returns the total memory that the per-tenant caches in c use.
func (c *Caches[C]) Bytes() (bytes int64) {
	for _, t := range c.snapshot() {
		bytes += t.account.Used()
	}
	return bytes
}

// snapshot returns the caches that have been created, by tenant.
func (c *Caches[C]) snapshot() map[string]*cached[C] {
	c.mu.Lock()
	all := maps.Clone(c.byTenant)
	c.mu.Unlock()
	maps.DeleteFunc(all, func(_ string, t *cached[C]) bool { return !t.ready.Load() })
	return all
}

// Count returns the number of tenants and the total number of entries in their caches.
func (c *Caches[C]) Count() (tenants, entries int) {
	caches := c.All()
	for _, cache := range caches {
		entries += cache.Len()
	}
	return len(caches), entries
}

// Expired reports whether a cache entry was last used more than maxAge minutes ago. The "seen"
// argument is the time of the last use, and the "minute" argument is the current time. Both are in
// minutes since the Unix epoch.
func Expired(seen, minute uint32, maxAge int32) bool {
	age := int32(minute - seen)
	// A last use that is far in the future means that the clock was set back. Such an entry also
	// expires.
	return age > maxAge || age < -maxAge
}
