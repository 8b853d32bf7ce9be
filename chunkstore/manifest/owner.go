package manifest

import (
	"cmp"
	"container/list"
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/duramendb/duramen/chunkstore/bucket"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/wallclock"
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

// Owner reads, caches and updates the manifests of all tenants in one bucket. A manifest is a
// versioned list of a tenant's blocks. Several Owners, even in different processes, can safely
// share a bucket, because only one writer can create each version.
//
// Owner is safe for concurrent use. It starts no goroutines.
type Owner struct {
	bkt     bucket.Bucket
	now     func() time.Time
	log     *slog.Logger
	metrics *metrics

	maxWeight int

	mu      sync.Mutex
	tenants map[string]*tenantState
	recent  *list.List // Holds *tenantState values, most recently used first.
	weight  int
	// pollStates holds the manifest polling schedule of each tenant. Its entries are kept even if a
	// manifest is evicted from the cache.
	pollStates map[string]*pollState

	// listErr is the error of the last failed tenant listing. listFailures counts consecutive
	// failures.
	listErr      error
	listFailures int

	onChange   []func(tenantID string, version uint64) // Set before first use.
	clockCheck wallclock.Check
}

// OwnerOptions holds the optional arguments of an Owner.
type OwnerOptions struct {
	// CacheBytes limits the memory of all cached manifests. Above the limit, the least recently used
	// tenants are evicted and must be loaded again. 0 means 256 MiB.
	CacheBytes int64
	// ClockCheck detects clock skew. While the clock is skewed, the Owner does not delete old
	// manifest versions, and does not start the grace period of a tenant deletion.
	ClockCheck wallclock.Check
}

// OnChange registers fn to be called whenever this Owner has written a new version of a tenant's
// manifest, or has read one with a new upload. Several callbacks can be registered. fn must not block or
// call the Owner. OnChange must be called before the Owner is used.
func (o *Owner) OnChange(fn func(tenantID string, version uint64)) {
	o.onChange = append(o.onChange, fn)
}

func (o *Owner) notifyChange(m *Manifest) {
	for _, fn := range o.onChange {
		fn(m.Tenant, m.Version)
	}
}

// NoteVersion records that another process has updated a tenant's manifest to the given version number.
// Later calls to NewestVersion return at least that number. NoteVersion does nothing if the manifest is
// not cached.
func (o *Owner) NoteVersion(tenantID string, version uint64) {
	if c := o.loaded(tenantID); c != nil {
		for old := c.announced.Load(); old < version && !c.announced.CompareAndSwap(old, version); {
			old = c.announced.Load()
		}
	}
}

// NewestVersion returns the highest known version number of the tenant's manifest. This includes
// versions that other processes wrote, as recorded by NoteVersion. It returns 0 if this process has not
// cached the tenant's manifest.
func (o *Owner) NewestVersion(tenantID string) uint64 {
	c := o.loaded(tenantID)
	if c == nil {
		return 0
	}
	newest := c.announced.Load()
	if m := c.currentOrSummary(); m != nil {
		newest = max(newest, m.Version)
	}
	return newest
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

	// Guarded by Owner.mu. users counts the calls that are using this state, element is its entry
	// in Owner.recent, and weight is its contribution to Owner.weight.
	users   int
	element *list.Element
	weight  int
}

// NewOwner returns an Owner, which reads, caches and updates the tenants' manifests in bkt. The cache
// starts empty. The "now" function is the clock for recorded timestamps and for the age of cache
// entries.
func NewOwner(bkt bucket.Bucket, now func() time.Time, log *slog.Logger, reg prometheus.Registerer) *Owner {
	return NewOwnerWithOptions(OwnerOptions{}, bkt, now, log, reg)
}

// NewOwnerWithOptions is like NewOwner, but applies opts.
func NewOwnerWithOptions(
	opts OwnerOptions, bkt bucket.Bucket, now func() time.Time, log *slog.Logger, reg prometheus.Registerer,
) *Owner {
	return &Owner{
		bkt:        bkt,
		now:        now,
		log:        log,
		metrics:    newMetrics(reg),
		maxWeight:  int(cmp.Or(opts.CacheBytes, defaultCacheBytes) / entryBytes),
		clockCheck: opts.ClockCheck,
		tenants:    map[string]*tenantState{},
		pollStates: map[string]*pollState{},
		recent:     list.New(),
	}
}

// Current returns a tenant's manifest from the cache, or from the bucket if it is not cached. Use
// Refresh to see changes made by other processes. A tenant without a manifest has version 0 and no
// blocks.
//
// Current returns an errkind.Corrupt error if the manifest cannot be decoded, and an
// errkind.Unavailable error if the bucket fails. Errors are not cached, so the next call tries
// again.
func (o *Owner) Current(ctx context.Context, tenantID string) (*Manifest, error) {
	c, err := o.acquire(tenantID)
	if err != nil {
		return nil, err
	}
	defer o.release(c)
	if m := c.current.Load(); m != nil {
		return m, nil
	}
	return o.withLock(ctx, c, "load", func() (*Manifest, error) {
		if m := c.current.Load(); m != nil {
			return m, nil
		}
		return o.load(ctx, c)
	})
}

// withLock calls fn while holding the lock on one tenant's manifest. The operation argument is the
// verb that error messages start with.
func (o *Owner) withLock(
	ctx context.Context, c *tenantState, operation string, fn func() (*Manifest, error),
) (*Manifest, error) {
	if err := c.lock(ctx); err != nil {
		return nil, fmt.Errorf("failed to %s the manifest (block list) of tenant %s in bucket %s: stopped waiting "+
			"for an earlier operation to finish: %w", operation, c.tenant, o.bkt.Name(), err)
	}
	defer c.unlock()
	m, err := fn()
	if err != nil {
		return nil, fmt.Errorf("%s manifest of tenant %s: %w", operation, c.tenant, err)
	}
	return m, nil
}

// Known returns the cached copy of the tenant's manifest, or nil if there is none. It never waits for
// object storage.
func (o *Owner) Known(tenantID string) *Manifest {
	if c := o.loaded(tenantID); c != nil {
		return c.current.Load()
	}
	return nil
}

// loaded returns the in-memory cache entry for a tenant's manifest, or nil if there is none. Unlike
// acquire, it never creates an entry.
func (o *Owner) loaded(tenantID string) *tenantState {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.tenants[tenantID]
}

// Refresh reads the tenant's newest manifest from the bucket. If nothing has changed, this usually
// costs one small request. Concurrent calls share requests.
//
// Refresh returns the same errors as [Owner.Current]. If it finds a corrupt manifest, later calls
// to Owner.Current fail too.
func (o *Owner) Refresh(ctx context.Context, tenantID string) (*Manifest, error) {
	c, err := o.acquire(tenantID)
	if err != nil {
		return nil, err
	}
	defer o.release(c)

	before := c.refreshesBegun.Load()
	return o.withLock(ctx, c, "refresh", func() (*Manifest, error) {
		if m := c.current.Load(); m != nil && c.lastRefresh.Load() > before {
			return m, nil // Another refresh started after this call and has succeeded.
		}
		n, announced := c.refreshesBegun.Add(1), c.announced.Load()
		m, err := o.findNewest(ctx, c)
		if err == nil {
			c.lastRefresh.Store(n)
			// A version that was announced before the refresh has either been found or does not
			// exist in this bucket.
			c.announced.CompareAndSwap(announced, 0)
		}
		return m, err
	})
}

// Tenants returns the sorted IDs of all tenants that have objects in the bucket. It lists the top
// level of the bucket once.
func (o *Owner) Tenants(ctx context.Context) ([]string, error) {
	var tenants []string
	err := o.bkt.List(ctx, "", false, func(e bucket.Object) error {
		id, isFolder := strings.CutSuffix(e.Key, "/")
		if isFolder && tenant.ValidateID(id) == nil {
			tenants = append(tenants, id)
		}
		return nil
	})

	o.mu.Lock()
	defer o.mu.Unlock()
	if err == nil {
		o.listErr, o.listFailures = nil, 0
		return tenants, nil
	}

	err = fmt.Errorf("list tenants: %w", errkind.Transient(err))
	if ctx.Err() == nil {
		o.listErr, o.listFailures = err, o.listFailures+1
	}
	return nil, err
}

// Check is a health check that fails if the last two attempts to list the tenants in the bucket
// have failed. While tenants cannot be listed, no blocks are compacted, expired or imported. Check
// also fails after a manifest was lost (see HistoryLost). It does not access the bucket.
func (o *Owner) Check() error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.listFailures < 2 {
		return o.checkLostHistories()
	}
	return o.listErr
}

// acquire returns the in-memory cache entry for a tenant's manifest, creating the entry if necessary.
// The entry is not evicted until the caller passes it to release.
func (o *Owner) acquire(tenantID string) (*tenantState, error) {
	if err := tenant.ValidateID(tenantID); err != nil {
		return nil, err
	}

	o.mu.Lock()
	defer o.mu.Unlock()
	c, ok := o.tenants[tenantID]
	if !ok {
		c = &tenantState{tenant: tenantID, lockCh: make(chan struct{}, 1)}
		c.element = o.recent.PushFront(c)
		o.tenants[tenantID] = c
	}
	c.users++
	o.recent.MoveToFront(c.element)
	return c, nil
}

// release is the counterpart of acquire: it signals that the caller has finished using the tenant's
// cached manifest. It also updates the size of the manifest cache. If the cache is over its limit,
// release evicts the least recently used tenants that are not in use.
func (o *Owner) release(c *tenantState) {
	o.mu.Lock()
	defer o.mu.Unlock()
	c.users--
	if c.current.Load() != nil {
		c.summary.Store(nil)
	}
	m := c.currentOrSummary()
	if m == nil && c.users == 0 {
		o.evict(c)
		return
	}

	if m != nil {
		weight := tenantWeight + len(m.Blocks) + len(m.Rollups) + len(m.Removed) + len(m.Deletions) + len(m.Lost)
		o.weight += weight - c.weight
		c.weight = weight
	}

	for e := o.recent.Back(); e != nil && o.weight > o.maxWeight; {
		old := e.Value.(*tenantState) //nolint:forcetypeassert // the list holds nothing else
		e = e.Prev()
		if old.users == 0 {
			o.evict(old)
		}
	}
}

// evict drops an unused tenant's manifest from memory. The caller must hold o.mu.
func (o *Owner) evict(c *tenantState) {
	o.weight -= c.weight
	o.recent.Remove(c.element)
	delete(o.tenants, c.tenant)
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
