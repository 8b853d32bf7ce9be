package ingester

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/ingester/metadata"
	"github.com/duramendb/duramen/tenant"
)

// tenantLimitRetry is the retry delay for a write that Config.MaxTenants rejects. It is long because
// only an operator can make room.
const tenantLimitRetry = 30 * time.Second

// tenantSet holds all tenants that have a directory on this ingester or have received a write. It
// is safe for concurrent use.
type tenantSet struct {
	ing *Ingester

	// ctx is canceled when the ingester stops. work tracks the goroutines that open and reopen
	// TSDBs, and stop waits for them.
	ctx    context.Context //nolint:containedctx // It has the lifetime of the ingester, not of a request.
	cancel context.CancelFunc
	work   sync.WaitGroup

	// replays is a semaphore that limits concurrent reopens. A failed sync reopens all writing
	// tenants at once.
	replays chan struct{}

	unavailableErr atomic.Pointer[error] // returned for all requests; nil while the ingester is serving

	mu      sync.Mutex
	byID    map[string]*tenantDB
	stopped bool
	// listed holds the keys of byID, once more for each change of tenantDB.empty, and is only appended
	// to. If generation is 0, listSince must rebuild it. See ingesterapi.TenantListVersion.
	listed     []string
	generation uint64
}

func newTenantSet(ing *Ingester) *tenantSet {
	ctx, cancel := context.WithCancel(context.Background())
	return &tenantSet{
		ing: ing, ctx: ctx, cancel: cancel, byID: map[string]*tenantDB{}, replays: make(chan struct{}, openConcurrency),
	}
}

// spawn runs f in a new goroutine. The stop method waits for that goroutine to finish. The caller
// must hold a tenant's lock, and must have checked that this tenant is not stopped.
func (s *tenantSet) spawn(f func(ctx context.Context)) { s.work.Go(func() { f(s.ctx) }) }

func (s *tenantSet) get(id string) *tenantDB {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.byID[id]
}

// getOrCreate returns the tenant with the given ID, and adds it to the set if it is new. The
// tenant's directory is not created until its TSDB is first opened. If a new tenant would exceed
// Config.MaxTenants, getOrCreate returns an errkind.Unavailable error that wraps errTenantLimit.
func (s *tenantSet) getOrCreate(id string) (*tenantDB, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if t, ok := s.byID[id]; ok {
		return t, nil
	}
	if s.stopped {
		return nil, unavailable(errStopping, 0)
	}

	// The ID becomes a directory name, so it is validated again to prevent path traversal.
	if err := tenant.ValidateID(id); err != nil {
		return nil, err
	}
	if limit := s.ing.cfg.MaxTenants; limit > 0 && len(s.byID) >= limit {
		return nil, unavailable(fmt.Errorf("%w: the ingester has %d tenants, and ingester.max_tenants is %d; the "+
			"operator can raise this limit", errTenantLimit, len(s.byID), limit), tenantLimitRetry)
	}
	return s.addLocked(id), nil
}

func (s *tenantSet) count() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.byID)
}

func (s *tenantSet) addLocked(id string) *tenantDB {
	t := &tenantDB{id: id, dir: filepath.Join(s.ing.opts.Dir, id), ing: s.ing}
	t.descriptors.tenant, t.inventory.tenant, t.startTimestamps.tenant = t, t, t
	t.metadata = metadata.NewFamilies(s.ing.opts.Accounts, id)
	t.inventory.path = filepath.Join(s.ing.opts.InventoryDir, id+inventorySuffix)
	t.shippedUpTo.Store(everythingShipped)
	s.byID[id] = t
	s.listed = append(s.listed, id)
	return t
}

func (s *tenantSet) all() []*tenantDB {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.byID))
}

// openInstances iterates over the TSDBs of all open tenants. It keeps each TSDB from being closed
// until the loop body returns.
func (s *tenantSet) openInstances() iter.Seq[*tsdbInstance] {
	return func(yield func(*tsdbInstance) bool) {
		for _, t := range s.all() {
			inst := t.tryAcquire()
			if inst == nil {
				continue
			}
			more := yield(inst)
			inst.release()
			if !more {
				return
			}
		}
	}
}

// start finds the tenants on disk. It opens the TSDB of each tenant that has a WAL to replay, or
// whose directory lacks expected files. A TSDB that fails to open does not fail the startup. The
// error is logged, and the next request for that tenant retries the open.
func (s *tenantSet) start(ctx context.Context) error {
	if err := os.MkdirAll(s.ing.opts.Dir, 0o777); err != nil {
		return fmt.Errorf("create ingester directory: %w", err)
	}
	entries, err := os.ReadDir(s.ing.opts.Dir)
	if err != nil {
		return fmt.Errorf("list tenants: %w", err)
	}

	for _, e := range entries {
		if strings.HasPrefix(e.Name(), deletedPrefix) { // A crash has interrupted the removal.
			err = errors.Join(err, os.RemoveAll(filepath.Join(s.ing.opts.Dir, e.Name())))
		}
	}
	if err != nil {
		return fmt.Errorf("failed to remove directories of deleted tenants: %w", err)
	}

	recorded, err := inventoryTenants(s.ing.opts.InventoryDir)
	if err != nil {
		return err
	}
	if err := s.ing.inventory.checkCount(len(recorded)); err != nil {
		return err
	}
	ids := slices.Compact(slices.Sorted(slices.Values(append(tenantDirs(entries), recorded...))))
	if err := s.ing.firstUse.load(s.ing.log); err != nil {
		return err
	}

	// The largest tenants are opened first, so that they keep their file descriptors, and do not delay the end.
	var tenants []*tenantDB
	logBytes := map[*tenantDB]int64{}
	for _, id := range ids {
		s.mu.Lock()
		t := s.addLocked(id)
		s.mu.Unlock()
		record, _ := t.inventory.read() // The open reports any error.
		tenants, logBytes[t] = append(tenants, t), record.logBytes()
	}
	slices.SortStableFunc(tenants, func(a, b *tenantDB) int { return cmp.Compare(logBytes[b], logBytes[a]) })

	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(openConcurrency)
	for _, t := range tenants {
		if isIdle(t.dir) && t.inventory.matchesDir() {
			t.reopenAt.Store(s.ing.now().Add(firstRetentionCheck).UnixMilli())
			continue
		}
		t.shippedUpTo.Store(0)
		g.Go(func() error {
			inst, err := t.acquire(ctx)
			if err == nil {
				inst.uploader.recordLossAtStart(ctx)
				inst.release()
			}
			return ctx.Err()
		})
	}
	return g.Wait()
}

// tenantDirs returns the names of the entries that are tenant directories. The root of a volume may
// contain other directories.
func tenantDirs(entries []fs.DirEntry) (ids []string) {
	for _, e := range entries {
		if e.IsDir() && tenant.ValidateID(e.Name()) == nil {
			ids = append(ids, e.Name())
		}
	}
	return ids
}

// stop closes all tenants, and waits for the goroutines that open them.
func (s *tenantSet) stop() error {
	s.mu.Lock()
	s.stopped = true
	s.mu.Unlock()
	s.cancel()

	all := s.all()
	errs := make([]error, len(all))
	var closing sync.WaitGroup
	slots := make(chan struct{}, 4)
	for n, t := range all {
		closing.Go(func() {
			if errs[n] = t.stopUsers(context.Background()); errs[n] != nil {
				return
			}
			slots <- struct{}{}
			defer func() { <-slots }()
			errs[n] = t.stop()
		})
	}
	closing.Wait()

	s.work.Wait()
	s.ing.inventory.count(0)
	return errors.Join(errs...)
}

// checkServing returns an error of kind Unavailable while the ingester is starting or stopping.
func (s *tenantSet) checkServing() error {
	if err := s.unavailableErr.Load(); err != nil {
		return *err
	}
	return nil
}

// setUnavailable makes all requests fail with the given reason.
func (s *tenantSet) setUnavailable(reason error) {
	err := unavailable(reason, time.Second)
	s.unavailableErr.Store(&err)
}

// forRead returns the tenant for a read request, or nil if the tenant is unknown. It returns
// an error if the ingester is not serving or the tenant is marked for deletion.
func (s *tenantSet) forRead(tenantID string) (*tenantDB, error) {
	if err := s.checkServing(); err != nil {
		return nil, err
	}
	if err := s.ing.tenantDeletions.checkNotDeleted(tenantID); err != nil {
		return nil, err
	}
	return s.get(tenantID), nil
}

// acquireForRead acquires a handle on a tenant's TSDB, and opens the TSDB if necessary. It returns
// nil for an unknown tenant. The caller must release the handle.
func (s *tenantSet) acquireForRead(ctx context.Context, tenantID string) (*tsdbInstance, error) {
	t, err := s.forRead(tenantID)
	if err != nil || t == nil {
		return nil, err
	}
	return t.acquire(ctx)
}
