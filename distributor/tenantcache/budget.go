package tenantcache

import (
	"sync"
	"sync/atomic"
)

// EvictMinutes is how long a series must be unused before it can be evicted from a full cache.
//
// Plain LRU eviction would not work. Scrapes repeat in a cycle, so the least recently used series
// is the next one to be needed, and every lookup would miss. A full cache therefore keeps its
// active series, and new series stay uncached until there is room.
const EvictMinutes = 5

// Budget is the memory limit that all series caches of a process share. It is safe for concurrent
// use.
//
// A cache may grow whenever the total usage is below the limit, so its last allocation can take the
// usage above the limit.
type Budget struct {
	limit     int64
	used      atomic.Int64
	minute    atomic.Uint32 // of the last call of Reclaim
	reclaimed atomic.Uint32 // minute of the last eviction pass

	mu       sync.Mutex
	evictors []evictor // append-only
}

// evictor evicts idle series from one kind of cache, and returns the cache of each tenant.
type evictor func(minute uint32) []holder

// holder is one cache of one tenant.
type holder struct {
	tenantID string
	account  *Account
	clear    func()
}

// NewBudget returns a budget of limit bytes.
func NewBudget(limit int64) *Budget { return &Budget{limit: limit} }

// Limit returns the size of the budget in bytes.
func (b *Budget) Limit() int64 { return b.limit }

// Used returns the bytes that all caches occupy.
func (b *Budget) Used() int64 { return b.used.Load() }

// Full reports whether caches must stop growing.
func (b *Budget) Full() bool { return b.used.Load() >= b.limit }

// Reclaim frees memory by evicting idle series (see EvictMinutes) from all caches that share this
// memory budget. The caller must not hold the lock of any cache.
//
// Eviction scans every cached series, so it runs only if the budget is exhausted, and at most once
// per minute. Reclaim reports whether the eviction ran.
func (b *Budget) Reclaim(minute uint32) bool {
	b.minute.Store(minute)
	if !b.Full() || !firstInMinute(&b.reclaimed, minute) {
		return false
	}
	b.mu.Lock()
	evictors := b.evictors
	b.mu.Unlock()
	var holders []holder
	for _, evict := range evictors {
		holders = append(holders, evict(minute)...)
	}
	b.rebalance(holders, minute)
	return true
}

// rebalance makes room if a tenant with less than an equal share was denied memory. It empties the caches of
// the largest tenant, and keeps them a quarter smaller for EvictMinutes. A tenant can therefore use the
// whole budget, but only while no other tenant needs it.
//
// It acts even if the eviction has freed a little memory, because the tenant that writes fastest would take that.
func (b *Budget) rebalance(holders []holder, minute uint32) {
	used, largest := map[string]int64{}, ""
	for _, h := range holders {
		if used[h.tenantID] += h.account.Used(); used[h.tenantID] > used[largest] {
			largest = h.tenantID
		}
	}
	share, starved := b.limit/int64(max(len(used), 1)), false
	for _, h := range holders {
		// The factor keeps tenants of similar size from displacing each other in turn.
		small := used[h.tenantID] < min(share, used[largest]/2)
		starved = h.account.denied.Swap(false) && small || starved
	}
	if !starved || used[largest] <= share || b.Used() < b.limit/4*3 {
		return
	}

	for _, h := range holders {
		if h.tenantID == largest {
			h.account.ceiling.Store(&ceiling{h.account.Used() / 4 * 3, minute})
			h.clear()
		}
	}
}

func (b *Budget) register(evict evictor) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.evictors = append(b.evictors, evict)
}

// firstInMinute reports whether a task that runs at most once per minute is due. The last argument
// stores the minute of the previous run, and is updated if the task is due.
func firstInMinute(last *atomic.Uint32, minute uint32) bool {
	seen := last.Load()
	// If the minute is one behind the stored minute, the caller is a slow request and is ignored.
	// If it is further behind, the clock was set back, so the task is due.
	return seen != minute && seen != minute+1 && last.CompareAndSwap(seen, minute)
}

// Account tracks how much of the shared memory limit (the Budget) one cache uses.
// It is safe for concurrent use.
type Account struct {
	budget  *Budget
	used    atomic.Int64
	denied  atomic.Bool // true if the budget has stopped the cache from growing since the last rebalance
	ceiling atomic.Pointer[ceiling]
}

// ceiling is a temporary limit for one Account.
type ceiling struct {
	bytes int64
	since uint32
}

// NewAccount returns an Account, which tracks the memory usage of one cache. That usage
// counts against the shared memory limit b.
func (b *Budget) NewAccount() *Account { return &Account{budget: b} }

// Add records that a tenant's cache has allocated n bytes of memory. A negative n records freed
// memory.
func (a *Account) Add(n int64) {
	a.used.Add(n)
	a.budget.used.Add(n)
}

// Used returns how many bytes of memory the cache currently uses.
func (a *Account) Used() int64 { return a.used.Load() }

// Full reports whether the cache must not grow. A cache must call it only if it needs more memory.
func (a *Account) Full() bool {
	if a.budget.Full() {
		a.denied.Store(true)
		return true
	}
	c := a.ceiling.Load()
	return c != nil && a.Used() >= c.bytes && !Expired(c.since, a.budget.minute.Load(), EvictMinutes)
}
