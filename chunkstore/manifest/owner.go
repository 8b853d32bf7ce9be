package manifest

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/wallclock"
	"github.com/duramendb/duramen/tenant"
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

	cache *tenantCache
	polls pollSchedule

	// listErr is the error of the last failed tenant listing. listFailures counts consecutive
	// failures.
	listMu       sync.Mutex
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
	if c := o.cache.loaded(tenantID); c != nil {
		for old := c.announced.Load(); old < version && !c.announced.CompareAndSwap(old, version); {
			old = c.announced.Load()
		}
	}
}

// NewestVersion returns the highest known version number of the tenant's manifest. This includes
// versions that other processes wrote, as recorded by NoteVersion. It returns 0 if this process has not
// cached the tenant's manifest.
func (o *Owner) NewestVersion(tenantID string) uint64 {
	c := o.cache.loaded(tenantID)
	if c == nil {
		return 0
	}
	newest := c.announced.Load()
	if m := c.currentOrSummary(); m != nil {
		newest = max(newest, m.Version)
	}
	return newest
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
		cache:      newTenantCache(cmp.Or(opts.CacheBytes, defaultCacheBytes)),
		polls:      pollSchedule{states: map[string]*pollState{}},
		clockCheck: opts.ClockCheck,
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
	c, err := o.cache.acquire(tenantID)
	if err != nil {
		return nil, err
	}
	defer o.cache.release(c)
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
	if c := o.cache.loaded(tenantID); c != nil {
		return c.current.Load()
	}
	return nil
}

// Refresh reads the tenant's newest manifest from the bucket. If nothing has changed, this usually
// costs one small request. Concurrent calls share requests.
//
// Refresh returns the same errors as [Owner.Current]. If it finds a corrupt manifest, later calls
// to Owner.Current fail too.
func (o *Owner) Refresh(ctx context.Context, tenantID string) (*Manifest, error) {
	c, err := o.cache.acquire(tenantID)
	if err != nil {
		return nil, err
	}
	defer o.cache.release(c)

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

	o.listMu.Lock()
	defer o.listMu.Unlock()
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
	o.listMu.Lock()
	defer o.listMu.Unlock()
	if o.listFailures < 2 {
		return o.checkLostHistories()
	}
	return o.listErr
}
