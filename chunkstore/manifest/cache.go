package manifest

import (
	"container/list"
	"context"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/duramendb/duramen/tenant"
)

const (
	// entryBytes is the approximate memory of one entry of a cached manifest, such as a level 1 block.
	entryBytes = 250
	// defaultCacheBytes is the default of OwnerOptions.CacheBytes.
	defaultCacheBytes = 256 << 20

	// tenantWeight is the number of entries that each cached tenant counts against the manifest
	// cache's size limit, in addition to its actual entries. It bounds memory use if requests name
	// many tenants that do not exist.
	tenantWeight = 4
)

// tenantCache holds the states of the recently used tenants, within a memory limit. It is safe for concurrent use.
type tenantCache struct {
	maxWeight int

	mu      sync.Mutex
	tenants map[string]*tenantState
	recent  *list.List // Holds *tenantState values, most recently used first.
	weight  int
}

func newTenantCache(maxBytes int64) *tenantCache {
	return &tenantCache{maxWeight: int(maxBytes / entryBytes), tenants: map[string]*tenantState{}, recent: list.New()}
}

// all returns the cached states by tenant ID. The caller owns the map.
func (t *tenantCache) all() map[string]*tenantState {
	t.mu.Lock()
	defer t.mu.Unlock()
	return maps.Clone(t.tenants)
}

// loaded returns the in-memory cache entry for a tenant's manifest, or nil if there is none. Unlike
// acquire, it never creates an entry.
func (t *tenantCache) loaded(tenantID string) *tenantState {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.tenants[tenantID]
}

// acquire returns the in-memory cache entry for a tenant's manifest, creating the entry if necessary.
// The entry is not evicted until the caller passes it to release.
func (t *tenantCache) acquire(tenantID string) (*tenantState, error) {
	if err := tenant.ValidateID(tenantID); err != nil {
		return nil, err
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	c, ok := t.tenants[tenantID]
	if !ok {
		c = &tenantState{tenant: tenantID, lockCh: make(chan struct{}, 1)}
		c.element = t.recent.PushFront(c)
		t.tenants[tenantID] = c
	}
	c.users++
	t.recent.MoveToFront(c.element)
	return c, nil
}

// release is the counterpart of acquire: it signals that the caller has finished using the tenant's
// cached manifest. It also updates the size of the manifest cache. If the cache is over its limit,
// release evicts the least recently used tenants that are not in use.
func (t *tenantCache) release(c *tenantState) {
	t.mu.Lock()
	defer t.mu.Unlock()
	c.users--
	if c.current.Load() != nil {
		c.summary.Store(nil)
	}
	m := c.currentOrSummary()
	if m == nil && c.users == 0 {
		t.evict(c)
		return
	}

	if m != nil {
		weight := tenantWeight + len(m.Blocks) + len(m.Rollups) + len(m.Removed) + len(m.Deletions) + len(m.Lost)
		t.weight += weight - c.weight
		c.weight = weight
	}

	for e := t.recent.Back(); e != nil && t.weight > t.maxWeight; {
		old := e.Value.(*tenantState) //nolint:forcetypeassert // the list holds nothing else
		e = e.Prev()
		if old.users == 0 {
			t.evict(old)
		}
	}
}

// evict drops an unused tenant's manifest from memory. The caller must hold t.mu.
func (t *tenantCache) evict(c *tenantState) {
	t.weight -= c.weight
	t.recent.Remove(c.element)
	delete(t.tenants, c.tenant)
}

// tenantState holds the cached copy of one tenant's manifest, and the changes to that manifest that are
// waiting to be written.
type tenantState struct {
	tenant string

	// lockCh is the tenant lock, which serializes bucket requests for the tenant's manifest. It is
	// a channel so that waiting can be cancelled by a context.
	lockCh chan struct{}
	// current is the cached manifest, or nil if none is loaded. Writes require the tenant lock.
	current atomic.Pointer[Manifest]
	// summary is a value from OfferSummary, or nil.
	summary atomic.Pointer[Manifest]
	// confirmed is when current was last known to be the newest version, according to Owner.now.
	// The zero time means unconfirmed. It is guarded by the tenant lock.
	confirmed time.Time
	// listed is the bucket metadata of the object from which the cached manifest was read, or the
	// zero value if unknown. It is guarded by the tenant lock.
	listed Version
	// lost is set while the bucket lacks the history that this process has read. Writes require the tenant lock.
	lost atomic.Pointer[lostHistory]
	// announced is the highest version that other processes reported since the last refresh.
	announced atomic.Uint64
	// probes counts the lookups of the newest version since the last lookup that used a listing.
	probes atomic.Int64
	// refreshesBegun counts the refreshes that have started. lastRefresh is the number of the last
	// refresh that succeeded.
	refreshesBegun, lastRefresh atomic.Uint64

	queue queue

	// Guarded by tenantCache.mu. users counts the calls that are using this state, element is its entry
	// in tenantCache.recent, and weight is its contribution to tenantCache.weight.
	users   int
	element *list.Element
	weight  int
}

// lock acquires the lock on one tenant's cached manifest. It returns the context's error if ctx is done
// first.
func (c *tenantState) lock(ctx context.Context) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	select {
	case c.lockCh <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (c *tenantState) unlock() { <-c.lockCh }
