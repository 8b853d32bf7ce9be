package ingester

import (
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

	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/tenant"
)

// tenants holds all tenants of which this ingester has a folder or got a write.
type tenants struct {
	ing *Ingester

	// ctx ends when the ingester stops; work holds the goroutines that open and reopen TSDBs, and stop waits for them.
	ctx    context.Context //nolint:containedctx // the instance of the goroutines, not of a request
	cancel context.CancelFunc
	work   sync.WaitGroup

	replays chan struct{} // held while a tenant is opened again: a failed sync closes all that write at once

	firstUse int64 // when the folder was first used, ms; set by start

	// toObserve and refreshFailing belong to observeTenants.
	toObserve      []*tenantDB
	refreshFailing bool

	mu      sync.Mutex
	byID    map[string]*tenantDB
	stopped bool
}

func newTenants(ing *Ingester) *tenants {
	ctx, cancel := context.WithCancel(context.Background())
	return &tenants{ing: ing, ctx: ctx, cancel: cancel, byID: map[string]*tenantDB{}, replays: make(chan struct{}, openConcurrency)}
}

// spawn runs f until it returns; stop waits for it. The caller holds a tenant's lock and knows that it is not stopped.
func (s *tenants) spawn(f func(ctx context.Context)) { s.work.Go(func() { f(s.ctx) }) }

func (s *tenants) get(id string) *tenantDB {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.byID[id]
}

// getOrCreate returns the tenant. Its folder is made when it is opened.
func (s *tenants) getOrCreate(id string) (*tenantDB, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if t, ok := s.byID[id]; ok {
		return t, nil
	}
	if s.stopped {
		return nil, unavailable(errStopping, 0)
	}
	// The ID becomes a folder: whoever forgot to check it must not write elsewhere.
	if err := tenant.ValidateID(id); err != nil {
		return nil, err
	}
	return s.addLocked(id), nil
}

func (s *tenants) addLocked(id string) *tenantDB {
	t := &tenantDB{id: id, dir: filepath.Join(s.ing.cfg.Dir, id), ing: s.ing}
	t.inventory.path = filepath.Join(s.ing.cfg.InventoryDir, id+inventorySuffix)
	t.shippedUpTo.Store(everythingShipped)
	s.byID[id] = t
	return t
}

func (s *tenants) all() []*tenantDB {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.byID))
}

// open yields the instances of all tenants that are open. Each has a handle until its turn is over.
func (s *tenants) open() iter.Seq[*tsdbInstance] {
	return func(yield func(*tsdbInstance) bool) {
		for _, t := range s.all() {
			l := t.tryAcquire()
			if l == nil {
				continue
			}
			more := yield(l)
			l.release()
			if !more {
				return
			}
		}
	}
}

// start learns which tenants have a folder and opens those that hold data not yet in a block. A tenant that cannot be
// opened is logged and tried again when it is asked for: it must not keep the others from starting.
func (s *tenants) start(ctx context.Context) error {
	if err := os.MkdirAll(s.ing.cfg.Dir, 0o777); err != nil {
		return fmt.Errorf("create folder of the tenants: %w", err)
	}
	entries, err := os.ReadDir(s.ing.cfg.Dir)
	if err != nil {
		return fmt.Errorf("list tenants: %w", err)
	}
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), deletedPrefix) { // a crash has left it
			err = errors.Join(err, os.RemoveAll(filepath.Join(s.ing.cfg.Dir, e.Name())))
		}
	}
	if err != nil {
		return fmt.Errorf("delete folders of deleted tenants: %w", err)
	}
	recorded, err := inventoryTenants(s.ing.cfg.InventoryDir)
	if err != nil {
		return err
	}
	ids := slices.Compact(slices.Sorted(slices.Values(append(tenantFolders(entries), recorded...))))
	if s.firstUse, err = s.readFirstUse(); err != nil {
		return err
	}
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(openConcurrency)
	for _, id := range ids {
		s.mu.Lock()
		t := s.addLocked(id)
		s.mu.Unlock()
		if isIdle(t.dir) && t.matchesInventory() {
			t.retentionAt.Store(s.ing.now().Add(firstRetentionCheck).UnixMilli())
			continue
		}
		t.shippedUpTo.Store(0)
		g.Go(func() error {
			l, err := t.acquire(ctx)
			if err == nil {
				s.ing.recordLossAtStart(ctx, l)
				l.release()
			}
			return ctx.Err()
		})
	}
	return g.Wait()
}

// tenantFolders returns the folders of tenants: the top of a volume has others.
func tenantFolders(entries []fs.DirEntry) (ids []string) {
	for _, e := range entries {
		if e.IsDir() && tenant.ValidateID(e.Name()) == nil {
			ids = append(ids, e.Name())
		}
	}
	return ids
}

func (s *tenants) stop() error {
	s.mu.Lock()
	s.stopped = true
	s.mu.Unlock()
	s.cancel()
	all := s.all()
	errs := make([]error, len(all))
	var closing errgroup.Group
	closing.SetLimit(4)
	for n, t := range all {
		closing.Go(func() error {
			errs[n] = t.stop()
			return nil
		})
	}
	_ = closing.Wait()
	s.work.Wait()
	return errors.Join(errs...)
}

// firstUseFileName is where the folder of all tenants keeps when it was first used.
const firstUseFileName = "born.json"

// readFirstUse returns when the folder was first used, in milliseconds since the Unix epoch, and notes it on first use. What
// this ingester accepted since is here or was deleted with a floor of its own; what it accepted on a disk that it had before is
// not, so this time is the floor of tenants without a folder. One whose file is damaged counts as new: then the bucket is asked for
// more than it has to be.
func (s *tenants) readFirstUse() (int64, error) {
	var state struct {
		BornMs int64 `json:"born_ms"`
	}
	path := filepath.Join(s.ing.cfg.Dir, firstUseFileName)
	err := fsutil.ReadJSON(path, &state)
	switch {
	case err == nil && state.BornMs != 0:
		return state.BornMs, nil
	case err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, fsutil.ErrDamaged):
		return 0, fmt.Errorf("since when this disk is used: %w", err)
	case !errors.Is(err, fs.ErrNotExist):
		s.ing.log.Warn("time of this disk's first use was damaged, rewritten with the current time", "file", path, "err", err)
	}
	state.BornMs = s.ing.now().UnixMilli()
	return state.BornMs, fsutil.WriteJSON(path, state)
}
