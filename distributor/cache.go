package distributor

import (
	"math/bits"
	"sync"
	"sync/atomic"

	"github.com/duramendb/duramen/distributor/tenantcache"
)

const (
	// cacheShards lets inserts of one request go on beside those of another; 16 read locks a request cost nothing.
	cacheShards = 16
	// minEntries keeps a tenant of a few series at 8 kB.
	minEntries = 16
	// entryBytes is the size of an entry; a test holds it.
	entryBytes = 32
	// noteStale marks an entry whose reference is no longer valid. Open addressing cannot remove one
	// entry, so lookups treat it as a miss until it is overwritten or expires.
	noteStale = ^uint32(0)
)

// key is a keyed 128-bit hash of how a series was written in a body: of its raw label bytes in format 1.0, of its
// symbols in 2.0, each with seeds of its own. Equal keys are taken for equal labels. The zero key marks an empty slot.
type key struct{ hi, lo uint64 }

func (k key) shard() int { return int(k.hi >> 60) }

// entry is what a cache knows of a series. All but seen changes only under the shard's write lock.
type entry struct {
	key key
	ref uint64 // 0 if the labels are rejected, or if note is noteStale
	// note is a hash of the metadata last passed on, 0 for none; of a refused series it is the reason's index in labelReasons.
	note uint32
	seen atomic.Uint32 // minute of the last lookup
}

// cache knows the series of one tenant: a hit needs no labels, no validation and no lookup in the ingester. It holds for one
// epoch of the tenant's limits and one of its TSDB.
//
// It is a sharded hash table with linear probing. Entries are removed only when a shard is rebuilt,
// which happens when it grows and when the budget is reclaimed.
type cache struct {
	limitsEpoch, tsdbEpoch uint64
	bytes                  *tenantcache.Account
	shards                 [cacheShards]shard
}

type shard struct {
	mu      sync.RWMutex
	entries []entry // a power of two, or none
	used    int
	closed  bool
}

func (c *cache) rlock() {
	for i := range c.shards {
		c.shards[i].mu.RLock()
	}
}

func (c *cache) runlock() {
	for i := range c.shards {
		c.shards[i].mu.RUnlock()
	}
}

// prefetch reads from the slot where k would be, so that a following find meets it in the processor's cache: a block of
// touches waits for memory once where a block of finds waits for each. The caller holds rlock.
func (c *cache) prefetch(k key) uint64 {
	s := c.shards[k.shard()].entries
	if len(s) == 0 {
		return 0
	}
	return s[k.lo&uint64(len(s)-1)].key.lo
}

// find returns the entry of k, or nil. The caller holds rlock, and the entry is valid until it lets go.
func (c *cache) find(k key) *entry {
	s := &c.shards[k.shard()]
	if len(s.entries) == 0 {
		return nil
	}
	if e := s.probe(k); e.key == k {
		return e
	}
	return nil
}

// put adds or updates the entry of a series. A new series is skipped if there is no room for it.
func (c *cache) put(k key, ref uint64, note, minute uint32) {
	s := &c.shards[k.shard()]
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return
	}
	if (s.used+1)*4 > len(s.entries)*3 && !c.bytes.Full() {
		c.rebuild(s, minute, tenantcache.UnseenMinutes, s.unexpired(minute, tenantcache.UnseenMinutes)*2)
	}
	if len(s.entries) == 0 {
		return
	}
	e := s.probe(k)
	if e.key != k {
		// A shard that cannot grow is filled beyond three quarters. The extra room takes the series
		// that the replicator admitted just before the budget became full.
		if (s.used+1)*16 > len(s.entries)*13 {
			return
		}
		e.key = k
		s.used++
	}
	e.ref, e.note = ref, note
	e.seen.Store(minute)
}

// probe returns the entry of k, or the empty slot for it. A shard always has empty slots.
func (s *shard) probe(k key) *entry {
	mask := uint64(len(s.entries) - 1)
	for i := k.lo & mask; ; i = (i + 1) & mask {
		if e := &s.entries[i]; e.key == k || e.key == (key{}) {
			return e
		}
	}
}

// unexpired counts the entries that were seen within maxAge minutes. The caller holds the lock.
func (s *shard) unexpired(minute uint32, maxAge int32) (n int) {
	for i := range s.entries {
		if e := &s.entries[i]; e.key != (key{}) && !tenantcache.Expired(e.seen.Load(), minute, maxAge) {
			n++
		}
	}
	return n
}

// rebuild moves the unexpired entries of s to a new table with at least the given number of slots.
// The caller holds the write lock.
func (c *cache) rebuild(s *shard, minute uint32, maxAge int32, slots int) {
	old := s.entries
	s.entries, s.used = make([]entry, 1<<bits.Len(uint(max(minEntries, slots)-1))), 0
	for i := range old {
		e := &old[i]
		if e.key == (key{}) || tenantcache.Expired(e.seen.Load(), minute, maxAge) {
			continue
		}
		to := s.probe(e.key)
		to.key, to.ref, to.note = e.key, e.ref, e.note
		to.seen.Store(e.seen.Load())
		s.used++
	}
	c.bytes.Add(int64(len(s.entries)-len(old)) * entryBytes)
}

// evict drops the entries that were unseen for tenantcache.EvictMinutes and returns their number.
// A shard keeps its size unless the remaining entries fit into a smaller table.
func (c *cache) evict(minute uint32) (dropped int) {
	for i := range c.shards {
		s := &c.shards[i]
		s.mu.Lock()
		kept := s.unexpired(minute, tenantcache.EvictMinutes)
		dropped += s.used - kept
		if kept == 0 {
			c.empty(s)
		} else if kept < s.used {
			c.rebuild(s, minute, tenantcache.EvictMinutes, min(len(s.entries), 2*kept))
		}
		s.mu.Unlock()
	}
	return dropped
}

// empty drops all entries of a shard. The caller holds the write lock.
func (c *cache) empty(s *shard) {
	c.bytes.Add(-int64(len(s.entries)) * entryBytes)
	s.entries, s.used = nil, 0
}

// len returns the number of entries.
func (c *cache) len() (entries int) {
	for i := range c.shards {
		s := &c.shards[i]
		s.mu.RLock()
		entries += s.used
		s.mu.RUnlock()
	}
	return entries
}

// close frees the cache. Requests that still hold it find and store nothing.
func (c *cache) close() {
	for i := range c.shards {
		s := &c.shards[i]
		s.mu.Lock()
		c.empty(s)
		s.closed = true
		s.mu.Unlock()
	}
}

// tenantCache is the cache that holds for a tenant now. An epoch that begins brings an empty one.
type tenantCache struct {
	bytes *tenantcache.Account
	// restarts is the newest PushResult.Restarts. It goes into what is kept of metadata, so that it is passed on again
	// after one.
	restarts atomic.Uint64
	current  atomic.Pointer[cache]

	mu     sync.Mutex // serialises changes of current
	closed bool
}

func newTenantCache(bytes *tenantcache.Account) *tenantCache {
	t := &tenantCache{bytes: bytes}
	t.current.Store(&cache{bytes: bytes})
	return t
}

// cache returns the present one after limits of the given epoch took effect.
func (t *tenantCache) cache(limitsEpoch uint64) *cache {
	for {
		c := t.current.Load()
		if c.limitsEpoch == limitsEpoch || !t.replace(c, limitsEpoch, c.tsdbEpoch) {
			return c
		}
	}
}

// cacheOf is told the epoch of the TSDB that a push with references of c was answered with. It returns the cache where the
// references of the answer belong, or nil when they belong to an epoch that is over.
func (t *tenantCache) cacheOf(c *cache, tsdbEpoch uint64) *cache {
	if c.tsdbEpoch == tsdbEpoch {
		return c
	}
	if tsdbEpoch != 0 {
		t.replace(c, c.limitsEpoch, tsdbEpoch)
	}
	if now := t.current.Load(); now.tsdbEpoch == tsdbEpoch && now.limitsEpoch == c.limitsEpoch {
		return now
	}
	return nil
}

// replace begins another epoch after that of old, unless another request has done so; false when the tenant was dropped.
func (t *tenantCache) replace(old *cache, limitsEpoch, tsdbEpoch uint64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.closed && t.current.CompareAndSwap(old, &cache{limitsEpoch: limitsEpoch, tsdbEpoch: tsdbEpoch, bytes: t.bytes}) {
		old.close()
	}
	return !t.closed
}

// Len implements tenantcache.Cache.
func (t *tenantCache) Len() int { return t.current.Load().len() }

// Evict implements tenantcache.Cache.
func (t *tenantCache) Evict(minute uint32) int { return t.current.Load().evict(minute) }

// Close implements tenantcache.Cache.
func (t *tenantCache) Close() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.closed = true
	t.current.Load().close()
}
