package distributor

import (
	"math/bits"
	"sync"
	"sync/atomic"

	"github.com/duramendb/duramen/distributor/ingest/conversioncache"
	"github.com/duramendb/duramen/distributor/tenantcache"
)

const (
	// cacheShards is the number of independently locked shards in a series cache. Sharding lets
	// requests insert concurrently, and the cost of taking 16 read locks per request is negligible.
	cacheShards = 16
	// minEntries is the minimum table size of a shard. It keeps the cache of a small tenant at 8
	// kB.
	minEntries = 16
	// entryBytes is the size of one cache entry in bytes. A test compares it with the type.
	entryBytes = 32
	// tagStale marks a series cache entry whose series reference the ingester no longer recognizes.
	// It is stored in entry.tag. The open-addressing table cannot remove a single entry, so lookups
	// treat a marked entry as a miss until it is overwritten or expires. The series of a standby HA
	// replica have the same mark, because they have never had a reference.
	tagStale = ^uint32(0)
	// tagDropped marks the entry of a series that drop_series or metric_relabel_configs drops.
	tagDropped = tagStale - 1
)

// key identifies a series in the distributor's cache of recently written series. It is a seeded
// 128-bit hash of the series' labels as the request encodes them. Remote write 1.0 and 2.0 encode
// labels differently, and use different seeds.
//
// Series with equal keys are assumed to have equal labels. The zero key marks an empty cache slot.
type key struct{ hi, lo uint64 }

func (k key) shard() int { return int(k.hi >> 60) }

// entry holds the data that the distributor caches about one series. The field named seen is
// updated atomically. Modifying any other field requires the write lock of the cache shard.
type entry struct {
	key key
	// ref is the Pusher's reference for the series. It is 0 if the labels were rejected, or if tag
	// is tagStale or tagDropped.
	ref uint64
	// tag is the hash of the metadata that was last pushed for the series, or 0 if there was none.
	// For a rejected series, tag is the index of the reason in labelReasons.
	tag uint32
	// seen holds the minute of the last lookup in its lower 15 bits, followed by seenDisplaced. The upper 16 bits
	// hold the number of the series' HA replica in cache.sources, or 0 if the series has no HA labels.
	seen atomic.Uint32
}

// These constants describe the bits of entry.seen.
const (
	seenMinute = 1<<15 - 1
	// seenDisplaced marks a series that another has replaced as the owner of its stored series.
	seenDisplaced = 1 << 15
	// sourceShift is the position of the replica's number.
	sourceShift = 16
)

func packSeen(minute uint32, source uint16) uint32 {
	return uint32(source)<<sourceShift | minute&seenMinute
}

// expired reports whether the entry was last used more than maxAge minutes before the given minute.
// The 15 bits of the last use repeat after 22 days, which at worst delays an eviction.
func (e *entry) expired(minute uint32, maxAge int32) bool {
	age := int16(minute-e.seen.Load()) << 1 >> 1
	return tenantcache.Expired(minute-uint32(age), minute, maxAge)
}

// cache maps the series of one tenant to the numeric IDs (series references) that the ingester has
// assigned to them. On a hit, the distributor skips building and validating labels, and the
// ingester skips its lookup by labels. A cache must be replaced when the tenant's limits change or
// its TSDB is reopened.
//
// The cache is a sharded hash table with linear probing. Entries are removed only when a shard is
// rebuilt, either to grow it or to free memory.
type cache struct {
	limitsEpoch, tsdbEpoch uint64
	bytes                  *tenantcache.Account
	shards                 [cacheShards]shard
	sources                sourceTable
	owners                 [cacheShards]ownerTable
	conversions            conversioncache.Cache
}

// shard is one part of the distributor's cache of series IDs. It is a hash table with its own lock.
type shard struct {
	mu      sync.RWMutex
	entries []entry // length is a power of two, or 0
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

// prefetch loads the hash table entry for the series key k into the CPU cache, to speed up a later
// call to c.find. If several keys are prefetched in a row, the CPU loads their entries in parallel.
// The result only keeps the compiler from removing the load. The caller must hold the read locks
// (see rlock).
func (c *cache) prefetch(k key) uint64 {
	s := c.shards[k.shard()].entries
	if len(s) == 0 {
		return 0
	}
	return s[k.lo&uint64(len(s)-1)].key.lo
}

// find looks up the series with key k in the series cache, and returns nil if it is not cached. The
// caller must hold the read lock of the shard of k. The result is valid until that is released.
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

// put caches ref, the numeric ID that replaces a series' labels in pushes, under the key k. It does
// nothing if the series is new and the cache is full.
func (c *cache) put(k key, ref uint64, tag, minute uint32) { c.putWithSource(k, ref, tag, minute, 0) }

// putWithSource is like put, for a series of the HA replica with the given number in c.sources.
func (c *cache) putWithSource(k key, ref uint64, tag, minute uint32, source uint16) {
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

	e.ref, e.tag = ref, tag
	e.seen.Store(packSeen(minute, source))
}

// probe looks up k in the shard's hash table by linear probing. It returns the entry for k, or the
// empty slot where k would be inserted. The search always ends, because the table is never
// completely full.
func (s *shard) probe(k key) *entry {
	mask := uint64(len(s.entries) - 1)
	for i := k.lo & mask; ; i = (i + 1) & mask {
		if e := &s.entries[i]; e.key == k || e.key == (key{}) {
			return e
		}
	}
}

// unexpired counts the series in this cache shard that were used within the last maxAge minutes.
// The caller must hold s.mu.
func (s *shard) unexpired(minute uint32, maxAge int32) (n int) {
	for i := range s.entries {
		if e := &s.entries[i]; e.key != (key{}) && !e.expired(minute, maxAge) {
			n++
		}
	}
	return n
}

// rebuild replaces the hash table of the cache shard s with a new table, and drops expired entries.
// The new table has at least the given number of slots. The caller must hold the shard's write
// lock.
func (c *cache) rebuild(s *shard, minute uint32, maxAge int32, slots int) {
	old := s.entries
	s.entries = make([]entry, 1<<bits.Len(uint(max(minEntries, slots)-1)))
	s.used = 0
	for i := range old {
		e := &old[i]
		if e.key == (key{}) || e.expired(minute, maxAge) {
			continue
		}
		to := s.probe(e.key)
		to.key, to.ref, to.tag = e.key, e.ref, e.tag
		to.seen.Store(e.seen.Load())
		s.used++
	}
	c.bytes.Add(int64(len(s.entries)-len(old)) * entryBytes)
}

// evict frees memory by removing cached series that have received no samples for
// tenantcache.EvictMinutes. It returns the number of series removed. The "minute" argument is the
// current time in minutes since the Unix epoch.
func (c *cache) evict(minute uint32) (dropped int) {
	for i := range c.shards {
		s := &c.shards[i]
		s.mu.Lock()
		kept := s.unexpired(minute, tenantcache.EvictMinutes)
		dropped += s.used - kept
		if kept == 0 {
			c.clearShard(s)
		} else if kept < s.used {
			// The shard keeps its size unless the remaining entries fit into a smaller table.
			c.rebuild(s, minute, tenantcache.EvictMinutes, min(len(s.entries), 2*kept))
		}
		s.mu.Unlock()
	}
	c.evictOwners(minute)
	c.conversions.Clear(c.bytes) // The budget is full, and references have priority.
	return dropped
}

// clearShard drops all entries of s and frees its table. The caller must hold the shard's write
// lock.
func (c *cache) clearShard(s *shard) {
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

// close frees the memory of the series cache. Requests that are still running can keep using it:
// their lookups miss and their inserts are ignored.
func (c *cache) close() {
	for i := range c.shards {
		s := &c.shards[i]
		s.mu.Lock()
		c.clearShard(s)
		s.closed = true
		s.mu.Unlock()
		c.owners[i].close(c.bytes)
	}
	c.sources.close(c.bytes)
	c.conversions.Close(c.bytes)
}

// tenantCache holds the cache of a tenant's recently written series. For each series, the cache
// stores the result of label validation and the numeric IDs that ingesters assigned to the series.
//
// The cache is replaced with an empty one when these values become invalid. This happens when the
// tenant's limits change or an ingester reopens the tenant's TSDB.
type tenantCache struct {
	bytes *tenantcache.Account
	// restarts is the latest PushResult.Restarts. It is mixed into the cached metadata hashes, so
	// that metadata is pushed again after an ingester restarts.
	restarts atomic.Uint64
	current  atomic.Pointer[cache]

	mu     sync.Mutex // serializes changes of current
	closed bool
}

func newTenantCache(bytes *tenantcache.Account) *tenantCache {
	t := &tenantCache{bytes: bytes}
	t.current.Store(&cache{bytes: bytes})
	return t
}

// cache returns the cache of the series that the tenant has sent recently. limitsEpoch is the
// current version of the tenant's limits. If the limits have changed since the cache was filled,
// the cache is first replaced with an empty one.
func (t *tenantCache) cache(limitsEpoch uint64) *cache {
	for {
		c := t.current.Load()
		if limitsEpoch < c.limitsEpoch { // The request has read the limits before they changed.
			c = &cache{limitsEpoch: limitsEpoch, bytes: t.bytes}
			c.close()
			return c
		}
		usable := c.limitsEpoch == limitsEpoch && !c.sources.exhausted.Load()
		if usable || !t.replace(c, limitsEpoch, c.tsdbEpoch) {
			return c
		}
	}
}

// cacheForResult returns the cache in which to store the numeric series IDs from an ingester's
// write response, or nil if the IDs are already outdated. Normally it returns c, the cache that the
// write used.
//
// tsdbEpoch is a number from the response that changes when the ingester reopens its TSDB.
// Reopening invalidates all earlier IDs, so an empty cache then replaces c.
func (t *tenantCache) cacheForResult(c *cache, tsdbEpoch uint64) *cache {
	if c.tsdbEpoch == tsdbEpoch {
		return c
	}
	if tsdbEpoch != 0 {
		t.replace(c, c.limitsEpoch, tsdbEpoch)
	}
	if current := t.current.Load(); current.tsdbEpoch == tsdbEpoch && current.limitsEpoch == c.limitsEpoch {
		return current
	}
	return nil
}

// replace swaps the tenant's outdated series cache for an empty one, unless another request has
// already done so. It returns false if t is closed.
//
// limitsEpoch and tsdbEpoch are numbers that change when the tenant's limits change or its TSDB is
// reopened. The new cache is valid until either number changes.
func (t *tenantCache) replace(old *cache, limitsEpoch, tsdbEpoch uint64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.closed && t.current.CompareAndSwap(old,
		&cache{limitsEpoch: limitsEpoch, tsdbEpoch: tsdbEpoch, bytes: t.bytes}) {
		old.close()
	}
	return !t.closed
}

// Len implements tenantcache.Cache.
func (t *tenantCache) Len() int { return t.current.Load().len() }

// Evict implements tenantcache.Cache.
func (t *tenantCache) Evict(minute uint32) int { return t.current.Load().evict(minute) }

// Clear implements tenantcache.Cache.
func (t *tenantCache) Clear() {
	c := t.current.Load()
	t.replace(c, c.limitsEpoch, c.tsdbEpoch)
}

// Close implements tenantcache.Cache.
func (t *tenantCache) Close() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.closed = true
	t.current.Load().close()
}
