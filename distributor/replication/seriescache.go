package replication

import (
	"math/bits"
	"math/rand/v2"
	"sync"
	"sync/atomic"

	"github.com/duramendb/duramen/distributor/tenantcache"
)

const (
	// slabSize is the number of series cache entries that are allocated together, as one slab. It
	// equals the number of bits in the bitmap slab.used.
	slabSize = 64
	// fullSlab is the value of the bitmap slab.used if all entries of the slab are in use.
	fullSlab = ^uint64(0)
	// minSweep is the number of series that a cache must hold before growth triggers a search for
	// expired entries.
	minSweep = 1024
	// slabsPerEviction is how many slabs (groups of 64 cache entries) Evict scans before it
	// releases the lock, so that eviction does not stall writes.
	slabsPerEviction = 256

	// Sizes in bytes for memory accounting. A test compares them with the types.
	entryBytes     = 16
	replicaBytes   = 16
	tsdbEpochBytes = 24
	// slabOverheadBytes is the memory that a slab (a group of 64 cache entries) uses in addition to
	// its entries and replicas. It covers the remaining fields, the pointer to the slab and the
	// allocator's rounding.
	slabOverheadBytes = 144
)

// handle is a numeric ID that the distributor can use in place of a series' labels. The upper 32
// bits are the position of the series in the Replicator's cache. The lower 32 bits are a generation
// number (entry.epoch) that changes when that position is reused. The handle of an evicted series
// therefore never matches another series.
type handle uint64

func makeHandle(entryIndex, entryEpoch uint32) handle {
	return handle(entryIndex)<<32 | handle(entryEpoch)
}

func (h handle) entryIndex() uint32 { return uint32(h >> 32) }
func (h handle) entryEpoch() uint32 { return uint32(h) }

// entry caches how one series is replicated to ingesters. The caller must hold the write lock of
// the seriesCache to modify any field other than the atomic field "seen".
type entry struct {
	epoch          uint32 // 0 if the slot is free
	placementEpoch uint32 // epoch of the placement that the replicas were computed for; 0 if none
	seen           atomic.Uint32
	partition      uint16
	replicas       uint8
}

// replica describes one of the ingesters that store a series. It holds the ingester's position in
// the ring's list of ingesters, and the numeric ID that the ingester has assigned to the series.
type replica struct {
	ref            uint64
	member         uint32
	shortTSDBEpoch uint32 // tsdbEpoch.short when ref was cached; ref is valid while the two are equal
}

// slab is the unit in which a series cache allocates memory. It holds the entries of slabSize
// series, and the ingesters that store each of them.
type slab struct {
	entries  [slabSize]entry
	replicas []replica
	used     uint64 // bit i is set if entries[i] holds a series
}

// seriesCache remembers which ingesters store each series of one tenant. It also holds the numeric
// ID that each ingester has assigned to the series, which is sent instead of the labels. After a
// ring change, the ingesters of a series are recomputed on its next write.
//
// The cache stores no labels. Adding a series returns a [handle], which is the key for later
// lookups. Adding the same series again creates a second entry, and the unused entry expires. A
// cache hit does not allocate.
type seriesCache struct {
	inflight atomic.Int64 // bytes of the tenant's subrequests that await a response
	// lastDeletion is the newest series deletion that some replica has missed. See push.missedDeletion.
	lastDeletion atomic.Int64

	id          string
	rf          int
	account     *tenantcache.Account
	placement   atomic.Pointer[placement]
	placementMu sync.Mutex    // serializes changes of placement
	restarts    atomic.Uint64 // number of TSDB epoch changes, reported as PushResult.Restarts

	mu             sync.RWMutex
	epoch          uint64
	lastEntryEpoch uint32
	slabs          []*slab // an element is nil if the slab was freed
	// The index of each slab that is not full is in exactly one of these lists. A slab that was freed
	// stays in partial until allocate moves it to holes.
	partial, holes []uint32
	used           int
	bytes          int64
	sweepAt        int // number of series at which makeRoom next drops expired entries
	tsdbEpochs     []tsdbEpoch
	closed         bool
}

func newSeriesCache(id string, rf int, account *tenantcache.Account) *seriesCache {
	return &seriesCache{id: id, rf: rf, account: account, sweepAt: minSweep, epoch: rand.Uint64() | 1}
}

// find returns the cached series with the ID h and the ingesters that store it, or nil if h is
// unknown. The caller must hold t.mu. The results are valid until the lock is released.
func (t *seriesCache) find(h handle) (*entry, []replica) {
	entryIndex := h.entryIndex()
	at := int(entryIndex / slabSize)
	if at >= len(t.slabs) || t.slabs[at] == nil {
		return nil, nil
	}
	s := t.slabs[at]
	e := &s.entries[entryIndex%slabSize]
	if e.epoch != h.entryEpoch() || e.epoch == 0 {
		return nil, nil
	}
	return e, s.replicasOf(entryIndex, t.rf)
}

// prefetch loads the cache entry for h into the CPU cache, to speed up a later call to
// seriesCache.find. Consecutive calls let the CPU load several entries in parallel. The return
// value is meaningless. It exists so that the compiler cannot optimize the loads away.
func (t *seriesCache) prefetch(h handle) uint32 {
	entryIndex := h.entryIndex()
	if at := int(entryIndex / slabSize); at < len(t.slabs) && t.slabs[at] != nil {
		return t.slabs[at].entries[entryIndex%slabSize].epoch ^
			t.slabs[at].replicas[int(entryIndex%slabSize)*t.rf].shortTSDBEpoch
	}
	return 0
}

func (s *slab) replicasOf(entryIndex uint32, rf int) []replica {
	from := int(entryIndex%slabSize) * rf
	return s.replicas[from : from+rf : from+rf]
}

// add creates an entry in the series cache and returns its ID, or 0 if the cache has no room. The
// caller must hold the write lock.
func (t *seriesCache) add(partition uint16, minute uint32) handle {
	if t.lastEntryEpoch == ^uint32(0) {
		t.reset()
	}
	if t.closed || !t.makeRoom(minute) {
		return 0
	}

	at := t.partial[len(t.partial)-1]
	s := t.slabs[at]
	slot := uint32(bits.TrailingZeros64(^s.used))
	if s.used |= 1 << slot; s.used == fullSlab {
		t.partial = t.partial[:len(t.partial)-1]
	}
	t.used++
	t.lastEntryEpoch++

	e := &s.entries[slot]
	e.epoch, e.partition = t.lastEntryEpoch, partition
	e.seen.Store(minute)
	return makeHandle(at*slabSize+slot, e.epoch)
}

// makeRoom ensures that the series cache has room for one more series. It returns false if the
// cache is full and may not allocate more memory.
//
// Cache entries are allocated in fixed-size groups called slabs. On success, the last slab listed
// in t.partial has a free entry.
func (t *seriesCache) makeRoom(minute uint32) bool {
	if t.used >= t.sweepAt {
		t.dropExpired(0, len(t.slabs), minute, tenantcache.UnseenMinutes)
		t.sweepAt = max(minSweep, 2*t.used)
	}

	for n := len(t.partial); n > 0; n-- {
		at := t.partial[n-1]
		if t.slabs[at] != nil {
			return true
		}
		t.partial, t.holes = t.partial[:n-1], append(t.holes, at)
	}
	if t.account.Full() {
		return false
	}

	at := uint32(len(t.slabs))
	if n := len(t.holes); n > 0 {
		at, t.holes = t.holes[n-1], t.holes[:n-1]
	} else {
		t.slabs = append(t.slabs, nil)
	}
	t.slabs[at] = &slab{replicas: make([]replica, slabSize*t.rf)}
	t.partial = append(t.partial, at)
	t.charge(t.slabBytes())
	return true
}

// drop removes the series with the given index from the cache. If its slab (group of entries)
// becomes empty, the slab is freed. The caller must hold the write lock.
func (t *seriesCache) drop(entryIndex uint32) {
	at, slot := entryIndex/slabSize, entryIndex%slabSize
	s := t.slabs[at]
	if s.used == fullSlab {
		t.partial = append(t.partial, at)
	}
	clear(s.replicasOf(entryIndex, t.rf))
	s.entries[slot] = entry{}
	t.used--
	if s.used &^= 1 << slot; s.used == 0 {
		t.slabs[at] = nil
		t.charge(-t.slabBytes())
	}
}

// dropExpired evicts the series that have received no write for more than maxAge minutes, and
// returns how many it evicted. It scans only one part of the cache, t.slabs[from:to]. The "minute"
// argument is the current time in minutes. The caller must hold the write lock.
func (t *seriesCache) dropExpired(from, to int, minute uint32, maxAge int32) (dropped int) {
	for at := from; at < min(to, len(t.slabs)); at++ {
		s := t.slabs[at]
		if s == nil {
			continue
		}
		for slot := range s.entries {
			if e := &s.entries[slot]; e.epoch != 0 && tenantcache.Expired(e.seen.Load(), minute, maxAge) {
				t.drop(uint32(at*slabSize + slot))
				dropped++
			}
		}
	}
	return dropped
}

func (t *seriesCache) charge(n int64) {
	t.bytes += n
	t.account.Add(n)
}

func (t *seriesCache) slabBytes() int64 {
	return slabOverheadBytes + slabSize*int64(entryBytes+replicaBytes*t.rf)
}

// reset empties the series cache and invalidates all series references (handles) that it has
// returned. The caller must hold the write lock.
func (t *seriesCache) reset() {
	t.charge(int64(len(t.tsdbEpochs))*tsdbEpochBytes - t.bytes)
	t.slabs, t.partial, t.holes = nil, nil, nil
	t.used, t.lastEntryEpoch = 0, 0
	t.epoch = rand.Uint64() | 1
}

// Clear implements tenantcache.Cache.
func (t *seriesCache) Clear() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.reset()
}

// Close implements tenantcache.Cache.
func (t *seriesCache) Close() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.closed = true
	t.tsdbEpochs = nil
	t.reset()
}

// Len implements tenantcache.Cache.
func (t *seriesCache) Len() int {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.used
}

// Evict implements tenantcache.Cache.
func (t *seriesCache) Evict(minute uint32) (dropped int) {
	for from, more := 0, true; more; from += slabsPerEviction {
		t.mu.Lock()
		dropped += t.dropExpired(from, from+slabsPerEviction, minute, tenantcache.EvictMinutes)
		more = from+slabsPerEviction < len(t.slabs)
		t.mu.Unlock()
	}
	return dropped
}
