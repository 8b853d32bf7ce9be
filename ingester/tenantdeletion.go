package ingester

import (
	"context"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/duramendb/duramen/chunkstore/bucket"
	"github.com/duramendb/duramen/chunkstore/tenantdeletion"
	"github.com/duramendb/duramen/internal/fsutil"
)

// A tenant is deleted by a mark in the bucket. From then on this ingester refuses its reads and writes, and ships what it holds,
// so that the deletion can be taken back without loss. When the compactor has deleted all blocks it finishes the mark, and the
// ingester deletes the tenant's folder, unless that was made later, for a new tenant of the same name.

const (
	// marksInterval is how often the marks are read while there are none. Each time lists them and checks the bucket's identity.
	marksInterval = time.Minute
	// pendingInterval is how often they are read while there are some, so that an undeletion shows soon.
	pendingInterval = 15 * time.Second

	// deletedPrefix begins the names of tenants' folders that are being deleted. No tenant can have such a name.
	deletedPrefix = "~deleted~"
)

// deletionMarker is a file that says that the tenant is marked for deletion, for a start without the bucket.
func deletionMarker(dir string) string { return filepath.Join(dir, "doomed") }

// createdAtFile holds when the folder of a tenant was made, in milliseconds since the Unix epoch.
func createdAtFile(dir string) string { return filepath.Join(dir, "since") }

// tenantDeletions knows the marks. Safe for concurrent use.
type tenantDeletions struct {
	watch *tenantdeletion.MarkCache // nil: there is no bucket

	// marks are those in the bucket, nil until they were read; pending is by tenant that is refused. No map is ever changed.
	marks, pending atomic.Pointer[map[string]tenantdeletion.Mark]

	mu sync.Mutex // held while the marks are read
}

func newTenantDeletions(bkt bucket.Bucket) *tenantDeletions {
	d := &tenantDeletions{}
	if bkt != nil {
		d.watch = tenantdeletion.NewMarkCache(bkt)
	}
	d.pending.Store(&map[string]tenantdeletion.Mark{})
	return d
}

// refuse returns an error of kind Gone for a tenant that is to be deleted.
func (d *tenantDeletions) refuse(tenantID string) error {
	if m, ok := (*d.pending.Load())[tenantID]; ok {
		return tenantdeletion.Gone(tenantID, time.Unix(m.DeletionTime, 0))
	}
	return nil
}

// finishedAt returns when the deletion of an earlier tenant of the name was finished, 0 when there was none.
func (d *tenantDeletions) finishedAt(tenantID string) int64 {
	marks := d.marks.Load()
	if marks == nil {
		return 0
	}
	m := (*marks)[tenantID]
	return m.FinishedAt()
}

// predatesDeletion reports whether the folder of a tenant was made before its name was deleted. That of a new tenant of the
// name says so only once it is open.
func (d *tenantDeletions) predatesDeletion(t *tenantDB) bool {
	at := d.finishedAt(t.id)
	t.mu.Lock()
	defer t.mu.Unlock()
	return at != 0 && t.state != tenantOpening && fsutil.Exists(t.dir) && createdAt(t.dir) <= at
}

// CheckTenantDeletions has the marks read now.
func (i *Ingester) CheckTenantDeletions() { wake(i.deletionWake) }

// loadDeletionMarkers refuses tenants that are marked on disk, until the marks in the bucket were read.
func (i *Ingester) loadDeletionMarkers() {
	pending := map[string]tenantdeletion.Mark{}
	for _, t := range i.tenants.all() {
		if fsutil.Exists(deletionMarker(t.dir)) {
			pending[t.id] = tenantdeletion.Mark{DeletionTime: i.now().Unix()}
		}
	}
	i.tenantDeletions.pending.Store(&pending)
}

// tenantDeletionLoop follows the marks. While the bucket is unavailable nothing changes.
func (i *Ingester) tenantDeletionLoop(ctx context.Context) error {
	if i.tenantDeletions.watch == nil {
		return nil
	}
	for {
		if err := i.readDeletionMarks(ctx); err != nil && ctx.Err() == nil {
			i.log.Error("tenant deletion marks not read, all tenants stay as they are", "err", err)
		}
		i.removeDeletedTenants()
		i.flushDeletedTenants(ctx)
		pause := marksInterval
		if len(*i.tenantDeletions.pending.Load()) > 0 {
			pause = pendingInterval
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(pause):
		case <-i.deletionWake:
		}
	}
}

// mayShip returns an error when the tenant was deleted, or the marks cannot be read for the first time: its blocks must not go
// into the bucket.
func (i *Ingester) mayShip(ctx context.Context, t *tenantDB) error {
	if i.tenantDeletions.watch == nil {
		return nil
	}
	if i.tenantDeletions.marks.Load() == nil {
		if err := i.readDeletionMarks(ctx); err != nil {
			return err
		}
	}
	if i.tenantDeletions.predatesDeletion(t) {
		return tenantdeletion.Gone(t.id, time.UnixMilli(i.tenantDeletions.finishedAt(t.id)))
	}
	return nil
}

// readDeletionMarks reads the marks and refuses the tenants that have one. Their folders say so, too, for a start without the
// bucket.
func (i *Ingester) readDeletionMarks(ctx context.Context) error {
	d := i.tenantDeletions
	d.mu.Lock()
	defer d.mu.Unlock()
	marks, err := d.watch.Refresh(ctx)
	if err != nil {
		return err
	}
	before := *d.pending.Load()
	d.marks.Store(&marks)
	pending := maps.Clone(marks)
	maps.DeleteFunc(pending, func(_ string, m tenantdeletion.Mark) bool { return m.Finished() })
	for _, t := range i.tenants.all() {
		if m, marked := marks[t.id]; marked && d.predatesDeletion(t) {
			pending[t.id] = m // until its folder is gone
		}
		_, marked := pending[t.id]
		if err := t.setDeletionMarker(marked); err != nil {
			i.log.Error("tenant deletion mark not changed on disk", "tenant", t.id, "marked", marked, "err", err)
			if !marked {
				pending[t.id] = before[t.id] // tried again at the next look
			}
		}
	}
	for id, m := range pending {
		if _, known := before[id]; !known {
			i.log.Warn("tenant marked for deletion: its writes and queries are refused", "tenant", id,
				"requested_at", time.Unix(m.DeletionTime, 0).UTC())
		}
	}
	for id := range before {
		if _, still := pending[id]; !still {
			i.log.Info("tenant no longer marked for deletion: its writes and queries are accepted", "tenant", id)
		}
	}
	d.pending.Store(&pending)
	return nil
}

// setDeletionMarker has the tenant's folder say whether the tenant is marked. One that does not exist says nothing.
func (t *tenantDB) setDeletionMarker(marked bool) error {
	name := deletionMarker(t.dir)
	switch {
	case marked == fsutil.Exists(name) || !fsutil.Exists(t.dir):
		return nil
	case marked:
		return fsutil.WriteFile(name, nil)
	default:
		return fsutil.Remove(name)
	}
}

// flushDeletedTenants ships what pending tenants hold, so that an undeletion finds all of it in the bucket.
func (i *Ingester) flushDeletedTenants(ctx context.Context) {
	for id := range *i.tenantDeletions.pending.Load() {
		t := i.tenants.get(id)
		if t == nil || i.tenantDeletions.predatesDeletion(t) || ctx.Err() != nil || t.refreshShippedUpTo() == everythingShipped {
			continue
		}
		if _, err := i.Flush(ctx, id, true); err != nil && ctx.Err() == nil {
			i.log.Warn("tenant marked for deletion not shipped yet", "tenant", id, "err", err)
		}
	}
}

// removeDeletedTenants deletes the folders of tenants that were deleted, unless they were made later.
func (i *Ingester) removeDeletedTenants() {
	for _, t := range i.tenants.all() {
		if !i.tenantDeletions.predatesDeletion(t) {
			continue
		}
		if err := i.tenants.remove(t); err != nil {
			i.log.Error("directory of a deleted tenant not removed", "tenant", t.id, "err", err)
			continue
		}
		i.log.Info("directory of a deleted tenant removed", "tenant", t.id)
		wake(i.deletionWake) // a tenant of the name may begin anew
	}
}

// remove waits for the users of a tenant, closes it and deletes its folder durably.
func (s *tenants) remove(t *tenantDB) error {
	t.mu.Lock()
	if t.instance != nil {
		t.instance.end() // a ship that waits for the bucket must not keep it
	}
	t.mu.Unlock()
	if err := t.stop(); err != nil {
		s.ing.log.Warn("deleted tenant closed with errors", "tenant", t.id, "err", err)
	}
	to := filepath.Join(s.ing.cfg.Dir, deletedPrefix+t.id)
	err := errors.Join(fsutil.Remove(t.inventory.path), os.RemoveAll(to)) // A deletion is no loss.
	if err == nil {
		err = os.Rename(t.dir, to)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := fsutil.SyncDir(s.ing.cfg.Dir); err != nil {
		return err
	}
	s.mu.Lock()
	delete(s.byID, t.id)
	s.mu.Unlock()
	return os.RemoveAll(to)
}

// createFolder makes the folder of a tenant and writes down when, unless it holds something: a crash may have left it empty. A
// folder without that time counts as older than any deletion.
func (t *tenantDB) createFolder() error {
	entries, err := os.ReadDir(t.dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return e.Name()[0] != '.' }) { // as files are that were not finished
		return nil
	}
	if err := os.MkdirAll(t.dir, 0o777); err != nil {
		return err
	}
	at := max(t.ing.now().UnixMilli(), t.ing.tenantDeletions.finishedAt(t.id)+1) // whatever the clocks say
	return fsutil.WriteJSON(createdAtFile(t.dir), at)
}

// createdAt returns when a tenant's folder was made, 0 when that is unknown.
func createdAt(dir string) (at int64) {
	if fsutil.ReadJSON(createdAtFile(dir), &at) != nil {
		return 0
	}
	return at
}
