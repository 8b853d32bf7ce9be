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
	reclaimed atomic.Uint32 // minute of the last eviction pass

	mu       sync.Mutex
	evictors []func(minute uint32) // append-only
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
	if !b.Full() || !firstInMinute(&b.reclaimed, minute) {
		return false
	}
	b.mu.Lock()
	evictors := b.evictors
	b.mu.Unlock()
	for _, evict := range evictors {
		evict(minute)
	}
	return true
}

func (b *Budget) register(evict func(minute uint32)) {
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

// Account tracks how much of the shared memory limit (the Budget) one kind of series cache uses,
// such as the caches of the distributor. It is safe for concurrent use.
type Account struct {
	budget *Budget
	used   atomic.Int64
}

// NewAccount returns an Account, which tracks the memory usage of one type of cache. That usage
// counts against the shared memory limit b.
func (b *Budget) NewAccount() *Account { return &Account{budget: b} }

// Add records that a tenant's cache has allocated n bytes of memory. A negative n records freed
// memory.
func (a *Account) Add(n int64) {
	a.used.Add(n)
	a.budget.used.Add(n)
}

// Used returns how many bytes of memory the caches that share this Account currently use.
func (a *Account) Used() int64 { return a.used.Load() }

// Full reports whether the memory limit that all tenants' caches share has been reached. It
// considers the total usage, not only the usage tracked by this Account.
func (a *Account) Full() bool { return a.budget.Full() }
