package tsdbquery

import (
	"context"
	"sync"
	"time"

	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/index"

	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

const (
	// A cache may hold baseCacheBytes, and cacheBytesPerSeries for each series of the head. That is about a tenth of
	// the memory of the series themselves.
	baseCacheBytes, cacheBytesPerSeries = 256 << 10, 256
	// entryBytes is the memory of an entry without its key and its references, and refBytes that of a reference.
	entryBytes, refBytes = 160, 8
	// maxIdle is the time for which an unused entry is kept at least. It is kept for at most twice as long.
	maxIdle = 10 * time.Minute
)

// headState tells whether a cached selection still describes the head.
type headState struct {
	// newest is the highest reference of a series. The head never reuses a reference, and it creates its series
	// one at a time, so each series up to newest is in the index or has left the head for good.
	newest storage.SeriesRef
	// minTime changes with each truncation. The rows of the removed series would only waste time.
	minTime int64
}

// selection holds the rows of a selector. It is immutable.
type selection struct {
	refs []storage.SeriesRef
	head headState
}

type cacheEntry struct {
	selection
	used bool // since the last expiry
}

func entrySize(key string, s selection) int64 {
	return int64(entryBytes + len(key) + refBytes*cap(s.refs))
}

// selectionCache holds the recent selections of one TSDB. It holds no labels or samples, so only new series can
// outdate an entry. It is safe for concurrent use.
type selectionCache struct {
	accounts *memaccount.Accounts
	tenantID string

	mu        sync.Mutex
	entries   map[string]*cacheEntry
	charge    memaccount.Charge
	newest    storage.SeriesRef
	series    uint64 // in the head
	expiredAt time.Time
	closed    bool
}

// stateOf returns the current state of the head. All calls together visit each series once.
func (c *selectionCache) stateOf(ctx context.Context, head *source) (headState, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	name, value := index.AllPostingsKey()
	all, err := head.Postings(ctx, name, value)
	if err != nil {
		return headState{}, err
	}
	for ok := all.Seek(c.newest + 1); ok; ok = all.Next() {
		c.newest = all.At()
	}
	c.series = head.head.NumSeries()
	return headState{c.newest, head.head.MinTime()}, all.Err()
}

func (c *selectionCache) get(key string) (selection, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	e, ok := c.entries[key]
	if !ok {
		return selection{}, false
	}
	e.used = true
	return e.selection, true
}

// limit returns the bytes that the cache may hold now. The caller must hold c.mu.
func (c *selectionCache) limit() int64 {
	if c.closed {
		return 0
	}
	wanted := baseCacheBytes + cacheBytesPerSeries*int64(c.series) //nolint:gosec // The series are in memory.
	return min(wanted, c.charge.Bytes()+min(wanted, c.accounts.Available(c.tenantID, memaccount.Selections)))
}

// maxRefs returns the number of references above which a selection is not cached, because it would displace too much.
func (c *selectionCache) maxRefs() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return int(c.limit() / 2 / refBytes)
}

// put adds or replaces an entry. It evicts random entries, so that a cycle of too many selectors still has hits.
func (c *selectionCache) put(key string, s selection) {
	c.mu.Lock()
	defer c.mu.Unlock()
	limit, size, others := c.limit(), entrySize(key, s), c.charge.Bytes()-c.remove(key)
	if size > limit {
		c.charge.Force(others)
		return
	}
	for victim := range c.entries {
		if others+size <= limit {
			break
		}
		others -= c.remove(victim)
	}
	if c.entries == nil {
		c.entries = map[string]*cacheEntry{}
	}
	c.entries[key] = &cacheEntry{s, true}
	c.charge.Force(others + size)
}

// remove deletes an entry if it exists, and returns its size. The caller must hold c.mu, and update the charge.
func (c *selectionCache) remove(key string) int64 {
	e, ok := c.entries[key]
	if !ok {
		return 0
	}
	delete(c.entries, key)
	return entrySize(key, e.selection)
}

// expire removes the entries that have been idle for maxIdle.
func (c *selectionCache) expire(now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if now.Sub(c.expiredAt).Abs() < maxIdle {
		return
	}
	kept, bytes := map[string]*cacheEntry{}, int64(0) // A map does not shrink.
	for key, e := range c.entries {
		if e.used {
			e.used, kept[key] = false, e
			bytes += entrySize(key, e.selection)
		}
	}
	c.entries, c.expiredAt = kept, now
	c.charge.Force(bytes)
}

func (c *selectionCache) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.entries, c.closed = nil, true
	c.charge.Release()
}
