package resultcache

import (
	"container/list"
	"sync"

	"github.com/prometheus/client_golang/prometheus"
)

// Key identifies the range queries that can reuse each other's cached steps. All times are in
// milliseconds.
type Key struct {
	Tenant, Query string
	// Only holds the matchers that restrict the client to a part of the tenant. It is empty for a
	// client that may read all series.
	Only string
	// Phase is the query's start time modulo Step. Queries with equal Step and Phase are evaluated
	// at the same timestamps.
	Step, Phase, Lookback int64
	// Length is the bit length of the number of steps. It keeps the result of a short range from
	// replacing the result of a long range.
	Length int
}

// Cache is an in-memory cache of range query results with a size limit in bytes. When it is full,
// it evicts the least recently used result of the tenant that uses the most memory, so that one
// tenant cannot displace all other tenants. It is safe for concurrent use.
type Cache struct {
	maxBytes int64
	evicted  prometheus.Counter

	mu      sync.Mutex
	bytes   int64
	tenants map[string]*tenantCache
}

// tenantCache holds the cached results of one tenant, with the most recently used result first.
type tenantCache struct {
	bytes    int64
	elements map[Key]*list.Element
	order    list.List
}

type entry struct {
	key    Key
	result *Result
	bytes  int64
}

// New returns an empty cache that holds at most maxBytes. It increments evicted for each result
// that it evicts.
func New(maxBytes int64, evicted prometheus.Counter) *Cache {
	return &Cache{maxBytes: maxBytes, evicted: evicted, tenants: map[string]*tenantCache{}}
}

// Get returns the cached result for key and marks it as recently used. It returns nil if there is
// none.
func (c *Cache) Get(key Key) *Result {
	c.mu.Lock()
	defer c.mu.Unlock()
	t := c.tenants[key.Tenant]
	if t == nil || t.elements[key] == nil {
		return nil
	}
	t.order.MoveToFront(t.elements[key])
	return t.elements[key].Value.(*entry).result //nolint:forcetypeassert // The list holds only entries.
}

// Put caches the query result a under key, and removes any earlier result for that key. One result
// may use at most 10% of the cache. If a result is larger, Put omits its pre-encoded JSON. If it is
// still too large, it is not cached.
func (c *Cache) Put(key Key, a *Result) {
	e := &entry{key, a, a.bytes() + 2*int64(len(key.Query)+len(key.Only))}
	if e.bytes > c.maxBytes/10 && a.Texts != nil {
		without := *a
		without.Texts = nil
		c.Put(key, &without)
		return
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	t := c.tenants[key.Tenant]
	if t != nil && t.elements[key] != nil {
		c.drop(t, t.elements[key])
	}
	if e.bytes > c.maxBytes/10 {
		return
	}

	if t = c.tenants[key.Tenant]; t == nil {
		t = &tenantCache{elements: map[Key]*list.Element{}}
		c.tenants[key.Tenant] = t
	}
	t.elements[key] = t.order.PushFront(e)
	t.bytes, c.bytes = t.bytes+e.bytes, c.bytes+e.bytes

	for c.bytes > c.maxBytes {
		largest := t
		for _, other := range c.tenants {
			if other.bytes > largest.bytes {
				largest = other
			}
		}
		c.drop(largest, largest.order.Back())
		c.evicted.Inc()
	}
}

// drop removes one result of a tenant. The caller must hold c.mu.
func (c *Cache) drop(t *tenantCache, at *list.Element) {
	e := t.order.Remove(at).(*entry) //nolint:forcetypeassert // The list holds only entries.
	delete(t.elements, e.key)
	t.bytes, c.bytes = t.bytes-e.bytes, c.bytes-e.bytes
	if len(t.elements) == 0 {
		delete(c.tenants, e.key.Tenant)
	}
}
