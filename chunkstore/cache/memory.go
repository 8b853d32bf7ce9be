package cache

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/prometheus/client_golang/prometheus"
)

// entryOverhead is the memory in bytes that a cache entry uses in addition to its value. It covers
// the entry, its map slot and the record of an evicted key, measured with 16-byte keys.
const entryOverhead = 256

// protectedPercent is the percentage of the cache size available to entries that were accessed more
// than once. New entries compete for the remainder, so a large scan does not evict frequently used
// entries.
const protectedPercent = 80

// Memory is a size-limited in-memory cache with segmented LRU eviction. Entries that were accessed
// only once are evicted first, followed by the least recently used entries. If a recently evicted
// key is added again, it counts as accessed more than once.
//
// Values are shared between callers and must not be modified. Memory is safe for concurrent use and
// starts no goroutines.
type Memory[K comparable, V any] struct {
	name     string
	budget   int64
	size     func(V) int64
	metrics  *memoryMetrics
	onRemove func(V) // if not nil, called with mu held for each removed value

	mu      sync.Mutex
	entries map[K]*entry[K, V]
	loads   map[K]*load[V]
	// probation holds the entries accessed once, and protected holds the entries accessed
	// repeatedly. Both lists start with the most recently used entry.
	probation, protected list[K, V]
	evicted              evictedKeys[K]
}

// load is an in-flight load of a value, shared by concurrent Get calls. Its fields are set before
// done is closed.
type load[V any] struct {
	done  chan struct{}
	value V
	err   error
	// abandoned is true if the load failed after the loading caller's context was canceled. Waiters
	// then retry instead of sharing the error.
	abandoned bool
}

// errLoadPanicked is returned to callers that were waiting for another goroutine to load a cache
// entry, if that goroutine panicked.
var errLoadPanicked = errors.New("another request panicked while loading the same cache entry")

// NewMemory returns an empty cache. The "name" argument becomes the "cache" label of its metrics.
//
// The "budget" argument is the capacity in bytes. Each entry counts as size(value), which must be
// the value's heap size, plus a fixed overhead. With a budget of 0, nothing is cached, but
// concurrent loads of a key are still deduplicated.
func NewMemory[K comparable, V any](
	name string, budget int64, size func(V) int64, reg prometheus.Registerer,
) *Memory[K, V] {
	m := &Memory[K, V]{
		name: name, budget: budget, size: size, metrics: newMemoryMetrics(name, reg),
		entries: map[K]*entry[K, V]{}, loads: map[K]*load[V]{},
	}
	m.probation.init()
	m.protected.init()
	m.metrics.limit.Set(float64(budget))
	return m
}

// Get returns the cached value for key, or calls load and caches the result. Errors and values
// larger than the budget are not cached.
//
// Concurrent calls for the same key wait for one load and share its value or error. If the context
// of the loading caller is canceled, a waiter loads the value with its own context. A waiter whose
// ctx is canceled returns immediately.
//
// Get is on the hot path. A hit takes one lock and does not allocate.
func (m *Memory[K, V]) Get(ctx context.Context, key K, load func(context.Context) (V, error)) (V, error) {
	for {
		v, l, own := m.join(key)
		switch {
		case l == nil:
			return v, nil
		case own:
			return m.load(ctx, key, l, load)
		}

		select {
		case <-l.done:
		case <-ctx.Done():
			var zero V
			return zero, fmt.Errorf("interrupted while waiting for a concurrent query to load the same data (%s): %w",
				m.name, ctx.Err())
		}
		if !l.abandoned {
			return l.value, l.err
		}
		if err := ctx.Err(); err != nil {
			var zero V
			return zero, err
		}
	}
}

// Peek returns the cached value for key without loading it or waiting for a load. A hit counts as
// an access for the eviction policy.
func (m *Memory[K, V]) Peek(key K) (v V, ok bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.lookup(key, true)
}

// Contains reports whether key is cached. It does not count as an access.
func (m *Memory[K, V]) Contains(key K) bool {
	_, ok := m.find(key)
	return ok
}

// find returns the cached value for key, if any. Unlike Peek, it does not mark the entry as
// recently used.
func (m *Memory[K, V]) find(key K) (v V, ok bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.lookup(key, false)
}

// lookup returns the cached value for key, and records an access if recordAccess is true. The
// caller must hold mu.
func (m *Memory[K, V]) lookup(key K, recordAccess bool) (v V, ok bool) {
	e, ok := m.entries[key]
	if !ok {
		return v, false
	}
	if recordAccess {
		m.metrics.hits.Inc()
		m.touch(e)
	}
	return e.value, true
}

// put adds v to the cache. The cache must not already contain key.
func (m *Memory[K, V]) put(key K, v V) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.add(key, v)
}

// evictOne evicts the next entry in eviction order. It returns false if the cache is empty.
func (m *Memory[K, V]) evictOne() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.evict()
}

// Discard removes key from the cache, for example because its value is corrupt. The result of a
// load in progress for key is not cached either.
func (m *Memory[K, V]) Discard(key K) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.loads, key)
	if e, ok := m.entries[key]; ok {
		m.drop(e)
	}
}

// UpdateSize recalculates the size of a cached value that has grown, and evicts entries to stay
// within the budget.
func (m *Memory[K, V]) UpdateSize(key K) {
	m.mu.Lock()
	defer m.mu.Unlock()
	e, ok := m.entries[key]
	if !ok {
		return
	}

	n := m.size(e.value) + entryOverhead
	if n == e.bytes {
		return
	}
	l := e.list
	l.remove(e)
	e.bytes = n
	l.push(e)
	m.trim(0)
	m.setGauges()
}

// Bytes returns the current size of the cache, including the per-entry overhead.
func (m *Memory[K, V]) Bytes() int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.probation.bytes + m.protected.bytes
}

// Purge removes all entries.
func (m *Memory[K, V]) Purge() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, e := range m.entries {
		m.drop(e)
	}
	m.evicted = evictedKeys[K]{}
}

// join looks up key, and lets concurrent callers share the work of loading a missing value. It
// returns:
//   - (value, nil, false) on a cache hit.
//   - (zero, l, false) if another caller is already loading the value. l is that load.
//   - (zero, l, true) if this caller must load the value and complete l.
func (m *Memory[K, V]) join(key K) (v V, l *load[V], own bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if v, ok := m.lookup(key, true); ok {
		return v, nil, false
	}

	m.metrics.misses.Inc()
	if l, ok := m.loads[key]; ok {
		return v, l, false
	}
	l = &load[V]{done: make(chan struct{}), err: errLoadPanicked}
	m.loads[key] = l
	return v, l, true
}

// load calls fn to produce the value for key, and caches the value on success. It then wakes the
// other goroutines that are waiting for the same key.
func (m *Memory[K, V]) load(ctx context.Context, key K, l *load[V], fn func(context.Context) (V, error)) (V, error) {
	defer func() {
		l.abandoned = l.err != nil && ctx.Err() != nil
		m.mu.Lock()
		defer m.mu.Unlock()
		if m.loads[key] == l {
			delete(m.loads, key)
			if l.err == nil {
				m.add(key, l.value)
			}
		}
		close(l.done)
	}()
	l.value, l.err = fn(ctx)
	return l.value, l.err
}

// add caches v and evicts entries to make room. The caller must hold mu, and key must not be in the
// cache.
func (m *Memory[K, V]) add(key K, v V) {
	n := m.size(v) + entryOverhead
	if n > m.budget {
		return
	}

	m.trim(n)
	e := &entry[K, V]{key: key, value: v, bytes: n}
	m.entries[key] = e
	m.probation.push(e)
	if m.evicted.take(key) {
		m.touch(e)
	}
	m.setGauges()
}

// trim evicts entries until n more bytes fit. n must not exceed the budget, and the caller must
// hold mu.
func (m *Memory[K, V]) trim(n int64) {
	for m.probation.bytes+m.protected.bytes+n > m.budget {
		m.evict()
	}
}

// evict removes the next entry in eviction order. It returns false if the cache is empty. The
// caller must hold mu.
func (m *Memory[K, V]) evict() bool {
	victim := cmp.Or(m.probation.last(), m.protected.last())
	if victim == nil {
		return false
	}

	m.evicted.add(victim.key, len(m.entries)/2)
	m.drop(victim)
	m.metrics.evicted.Inc()
	return true
}

// touch records a repeated access to e by moving it to the front of the LRU list of frequently used
// entries. If that list becomes too large, its oldest entries move to the list that is evicted
// first. The caller must hold mu.
func (m *Memory[K, V]) touch(e *entry[K, V]) {
	e.list.remove(e)
	m.protected.push(e)
	for limit := m.budget / 100 * protectedPercent; m.protected.bytes > limit; {
		oldest := m.protected.last()
		if oldest == e {
			return // e alone exceeds the protected limit.
		}
		m.protected.remove(oldest)
		m.probation.push(oldest)
	}
}

func (m *Memory[K, V]) drop(e *entry[K, V]) {
	e.list.remove(e)
	delete(m.entries, e.key)
	if m.onRemove != nil {
		m.onRemove(e.value)
	}
	m.setGauges()
}

func (m *Memory[K, V]) setGauges() {
	m.metrics.used.Set(float64(m.probation.bytes + m.protected.bytes))
}

// entry is a cached value and its node in an LRU list.
type entry[K comparable, V any] struct {
	key        K
	value      V
	bytes      int64
	list       *list[K, V]
	prev, next *entry[K, V]
}

// list is a circular doubly linked list of entries with a sentinel root. push and remove do not
// allocate.
type list[K comparable, V any] struct {
	root  entry[K, V]
	bytes int64
}

func (l *list[K, V]) init() { l.root.prev, l.root.next = &l.root, &l.root }

// push inserts e at the front of l. e must not be in any list.
func (l *list[K, V]) push(e *entry[K, V]) {
	e.list, e.prev, e.next = l, &l.root, l.root.next
	e.prev.next, e.next.prev = e, e
	l.bytes += e.bytes
}

// remove unlinks e, which must be in l.
func (l *list[K, V]) remove(e *entry[K, V]) {
	e.prev.next, e.next.prev = e.next, e.prev
	e.list, e.prev, e.next = nil, nil, nil
	l.bytes -= e.bytes
}

// last returns the least recently used entry, or nil if l is empty.
func (l *list[K, V]) last() *entry[K, V] {
	if l.root.prev == &l.root {
		return nil
	}
	return l.root.prev
}

// evictedKeys is a bounded set of recently evicted keys. It keeps two generations and drops the
// older one when the recent one is full. The caller must synchronize access.
type evictedKeys[K comparable] struct{ recent, older map[K]struct{} }

// add remembers that key was evicted from the cache. To bound memory use, keys are kept in two
// generations of up to "limit" keys each. When the newer generation is full, the older one is
// discarded.
func (e *evictedKeys[K]) add(key K, limit int) {
	if e.recent == nil || len(e.recent) >= max(limit, 1) {
		e.older, e.recent = e.recent, map[K]struct{}{}
	}
	e.recent[key] = struct{}{}
}

// take removes key from the set of recently evicted cache keys and reports whether it was present.
func (e *evictedKeys[K]) take(key K) bool {
	_, recently := e.recent[key]
	_, before := e.older[key]
	delete(e.recent, key)
	delete(e.older, key)
	return recently || before
}
