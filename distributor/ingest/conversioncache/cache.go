// Package conversioncache remembers the labels into which a converter has translated a series.
//
// A converter derives a Key from the bytes that identify a series in its protocol, and stores the result of
// its naming rules as a Record. The next request with these bytes skips the rules. Times in this package
// are minutes since the Unix epoch.
package conversioncache

import (
	"slices"
	"sync"
	"sync/atomic"

	"github.com/duramendb/duramen/distributor/tenantcache"
)

const (
	// shards is the number of independently locked parts of a Cache.
	shards = 16
	// generationMinutes is the length of a generation. An unused record stays for one to two generations.
	generationMinutes = 10
	// lockedLookups is the number of lookups for which GetAll holds the locks. prefetchedLookups is the number whose
	// slots it loads together.
	lockedLookups     = 256
	prefetchedLookups = 32
)

// MaxRecordBytes is the size of the largest record that a Cache stores.
const MaxRecordBytes = 128 << 10

// Cache holds the records of one tenant. The zero value is an empty cache. It is safe for concurrent use.
//
// It shares the budget of the series caches, but has a lower priority, because their entries save more
// CPU per byte. It leaves a quarter of the budget free, and its owner must call Clear if the budget is full.
type Cache struct {
	shards  [shards]shard
	expired atomic.Uint32 // the minute of the last expiry
}

// shard keeps its records in two generations. A lookup moves a record to the current generation, so the
// previous generation can be dropped as a whole.
type shard struct {
	mu                sync.RWMutex
	current, previous generation
	since             uint32 // the start of the current generation
	closed            bool
}

// Lookup is a key with its record. The record is nil if the key is not cached.
type Lookup struct {
	Key    Key
	Record Record
}

// Handle gives one request access to a Cache. The zero Handle finds nothing and stores nothing.
type Handle struct {
	cache   *Cache
	budget  *tenantcache.Budget
	account *tenantcache.Account
	minute  uint32
}

// Open returns the Handle for a request at the given time. All calls on c must pass the same account.
func (c *Cache) Open(budget *tenantcache.Budget, account *tenantcache.Account, minute uint32) Handle {
	return Handle{c, budget, account, minute}
}

// Expire drops the unused records, even if the tenant no longer sends a protocol that needs them. It works at most
// once per minute.
func (c *Cache) Expire(account *tenantcache.Account, minute uint32) {
	if c.expired.Load() == minute || c.expired.Swap(minute) == minute {
		return
	}
	for i := range c.shards {
		Handle{cache: c, account: account, minute: minute}.lockShard(&c.shards[i]).mu.Unlock()
	}
}

// Clear drops all records.
func (c *Cache) Clear(account *tenantcache.Account) { c.clear(account, false) }

// Close drops all records. Requests that still have a Handle store no new records.
func (c *Cache) Close(account *tenantcache.Account) { c.clear(account, true) }

func (c *Cache) clear(account *tenantcache.Account, closing bool) {
	for i := range c.shards {
		s := &c.shards[i]
		s.mu.Lock()
		account.Add(-s.bytes())
		s.current, s.previous = generation{}, generation{}
		s.closed = s.closed || closing
		s.mu.Unlock()
	}
}

// Enabled reports whether h is not the zero Handle.
func (h Handle) Enabled() bool { return h.cache != nil }

// Get returns the record for k, or nil. The record stays valid, and must not be modified.
func (h Handle) Get(k Key) Record {
	if h.cache == nil {
		return nil
	}
	s := h.lock(k)
	defer s.mu.Unlock()

	record := s.current.get(k)
	if record == nil {
		before := s.bytes()
		if record = s.previous.take(k); record != nil {
			s.current.add(k, record)
			h.account.Add(s.bytes() - before)
		}
	}
	return record
}

// GetAll sets the record of each lookup. It is several times faster than Get, which mostly waits for memory.
func (h Handle) GetAll(lookups []Lookup) {
	if h.cache == nil {
		return
	}
	for part := range slices.Chunk(lookups, lockedLookups) {
		h.getCurrent(part)
		for i := range part {
			if l := &part[i]; l.Record == nil {
				l.Record = h.Get(l.Key)
			}
		}
	}
}

// getCurrent sets the records that are in a current generation, unless a new generation is due. Its result only
// keeps the compiler from removing the loads.
//
//go:noinline
func (h Handle) getCurrent(lookups []Lookup) (loaded uint64) {
	var needed [shards]bool
	for i := range lookups {
		needed[lookups[i].Key.shard()] = true
	}
	var tables [shards]*generation
	for i := range h.cache.shards {
		if s := &h.cache.shards[i]; needed[i] {
			s.mu.RLock()
			if len(s.current.slots) > 0 && !s.isDue(h.minute) {
				tables[i] = &s.current
			}
		}
	}

	for block := range slices.Chunk(lookups, prefetchedLookups) {
		for i := range block {
			if table := tables[block[i].Key.shard()]; table != nil {
				loaded += table.first(block[i].Key).Key.lo
			}
		}
		for i := range block {
			if table := tables[block[i].Key.shard()]; table != nil {
				block[i].Record = table.get(block[i].Key)
			}
		}
	}

	for i := range h.cache.shards {
		if needed[i] {
			h.cache.shards[i].mu.RUnlock()
		}
	}
	return loaded
}

// Put stores a copy of the record for k, unless k is the zero Key, already has a record, or there is no room.
func (h Handle) Put(k Key, record Record) {
	if h.cache == nil || len(record) > MaxRecordBytes || k == (Key{}) {
		return
	}
	s := h.lock(k)
	defer s.mu.Unlock()

	full := h.budget.Used() >= h.budget.Limit()/4*3 || h.account.Full()
	if full || s.closed || s.current.get(k) != nil || s.previous.get(k) != nil {
		return
	}
	before := s.bytes()
	s.current.add(k, slices.Clone(record))
	h.account.Add(s.bytes() - before)
}

func (h Handle) lock(k Key) *shard { return h.lockShard(&h.cache.shards[k.shard()]) }

// lockShard locks s, and starts a new generation if one is due.
func (h Handle) lockShard(s *shard) *shard {
	s.mu.Lock()
	if s.isDue(h.minute) {
		h.account.Add(-s.previous.bytes)
		s.previous, s.current = s.current, generation{}
		s.since = h.minute
	}
	return s
}

func (s *shard) isDue(minute uint32) bool {
	return tenantcache.Expired(s.since, minute, generationMinutes)
}

func (s *shard) bytes() int64 { return s.current.bytes + s.previous.bytes }
