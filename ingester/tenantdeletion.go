package ingester

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/tenantdeletion"
	"github.com/duramendb/duramen/internal/fsutil"
)

// A deletion mark in the bucket starts the deletion of a tenant. The ingester then rejects the
// tenant's writes and queries. It still uploads the tenant's samples, so that the deletion can be
// canceled without data loss. After the compactor has deleted all blocks, it marks the deletion as
// finished. The ingester then removes the tenant's directory, unless the directory was created
// later for a new tenant with the same ID.

const (
	// marksInterval is how often the ingester checks the bucket for tenants that are marked for
	// deletion, while no deletion is pending. Each check lists the deletion marks and verifies the
	// bucket's ID.
	marksInterval = time.Minute
	// pendingInterval is how often the ingester rereads the tenant deletion marks in the bucket
	// while a deletion is pending. It is short so that canceling a deletion takes effect quickly.
	pendingInterval = 15 * time.Second
	// removalWait is how long the requests of a deleted tenant can delay the deletion loop. It covers the
	// time in which a canceled request sends its error.
	removalWait = 3 * time.Second

	// deletedPrefix starts the name of a tenant directory that is being removed. No valid tenant ID
	// has this prefix.
	deletedPrefix = "~deleted~"
)

// deletionMarker returns the path of the file that marks the tenant in dir for deletion. It lets
// the ingester reject the tenant after a restart while the bucket is unavailable.
func deletionMarker(dir string) string { return filepath.Join(dir, "doomed") }

// createdAtFile returns the path of the file that holds the creation time of the tenant's
// directory, in milliseconds since the Unix epoch.
func createdAtFile(dir string) string { return filepath.Join(dir, "since") }

// tenantDeletions reads from the bucket which tenants are being deleted, and applies these
// deletions on this ingester. It is safe for concurrent use.
type tenantDeletions struct {
	ing   *Ingester
	cache *tenantdeletion.MarkCache // nil if there is no bucket
	wake  chan struct{}             // wakes run before its next tick

	// marks holds the marks in the bucket, and is nil until they have been read. pending holds the
	// marks of the tenants whose requests are rejected. Both maps are replaced, never modified.
	marks, pending atomic.Pointer[map[string]tenantdeletion.Mark]

	mu sync.Mutex // serializes reads of the marks
}

func newTenantDeletions(ing *Ingester, bkt bucket.Bucket) *tenantDeletions {
	d := &tenantDeletions{ing: ing, wake: make(chan struct{}, 1)}
	if bkt != nil {
		d.cache = tenantdeletion.NewMarkCache(bkt)
	}
	d.pending.Store(&map[string]tenantdeletion.Mark{})
	return d
}

// DeletingTenants returns the tenants that are marked for deletion, in any order.
func (i *Ingester) DeletingTenants() (ids []string) {
	for id := range *i.tenantDeletions.pending.Load() {
		ids = append(ids, id)
	}
	return ids
}

// checkNotDeleted returns an errkind.Gone error (HTTP 410) if the tenant is marked for deletion.
func (d *tenantDeletions) checkNotDeleted(tenantID string) error {
	if m, ok := (*d.pending.Load())[tenantID]; ok {
		return tenantdeletion.Gone(tenantID, time.Unix(m.DeletionTime, 0))
	}
	return nil
}

// finishedAt returns the time at which the deletion of a tenant finished, in milliseconds, or 0 if
// there is no finished deletion.
func (d *tenantDeletions) finishedAt(tenantID string) int64 {
	marks := d.marks.Load()
	if marks == nil {
		return 0
	}
	m := (*marks)[tenantID]
	return m.FinishedAt()
}

// predatesDeletion reports whether a tenant's directory is left over from a deleted tenant with the
// same ID. That is the case if the directory was created before the tenant deletion finished.
func (d *tenantDeletions) predatesDeletion(t *tenantDB) bool {
	at := d.finishedAt(t.id)
	t.mu.Lock()
	defer t.mu.Unlock()
	// While the TSDB is being opened, a new directory may not have a recorded creation time yet.
	return at != 0 && t.state != tenantOpening && fsutil.Exists(t.dir) && createdAt(t.dir) <= at
}

// IsDeleting reports whether the tenant is marked for deletion.
func (i *Ingester) IsDeleting(id string) bool { return i.tenantDeletions.checkNotDeleted(id) != nil }

// CheckTenantDeletions makes the ingester check the bucket now for tenants that are marked for
// deletion. The check runs in the background.
func (i *Ingester) CheckTenantDeletions() { wake(i.tenantDeletions.wake) }

// loadMarkers runs at startup and finds the tenants that were being deleted before the
// restart. Such a tenant has a marker file in its local directory. The ingester rejects requests
// for these tenants until it has read their current deletion status from the bucket.
func (d *tenantDeletions) loadMarkers() {
	pending := map[string]tenantdeletion.Mark{}
	for _, t := range d.ing.tenants.all() {
		if fsutil.Exists(deletionMarker(t.dir)) {
			pending[t.id] = tenantdeletion.Mark{DeletionTime: d.ing.now().Unix()}
		}
	}
	d.pending.Store(&pending)
}

// run periodically checks the bucket for tenants that are marked for deletion, and
// applies these deletions on this ingester. While the bucket is unavailable, the result of the last
// successful check stays in effect.
func (d *tenantDeletions) run(ctx context.Context) error {
	if d.cache == nil {
		return nil
	}
	for {
		if err := d.readMarks(ctx); err != nil && ctx.Err() == nil {
			d.ing.log.Error("reading tenant deletion marks failed, keeping the last known list of deleted tenants",
				"err", err)
		}
		d.removeFinished()
		d.flushPending(ctx)

		interval := marksInterval
		if len(*d.pending.Load()) > 0 {
			interval = pendingInterval
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(interval):
		case <-d.wake:
		}
	}
}

// checkUploadAllowed returns an error if the tenant's blocks must not be uploaded because the
// tenant was deleted. It also fails if the ingester has not yet been able to read the list of
// deleted tenants from the bucket.
func (d *tenantDeletions) checkUploadAllowed(ctx context.Context, t *tenantDB) error {
	if d.cache == nil {
		return nil
	}
	if d.marks.Load() == nil {
		if err := d.readMarks(ctx); err != nil {
			return err
		}
	}
	if d.predatesDeletion(t) {
		return tenantdeletion.Gone(t.id, time.UnixMilli(d.finishedAt(t.id)))
	}
	return nil
}

// readMarks reads from the bucket which tenants are marked for deletion. The ingester then
// rejects their requests. The marks are also saved on local disk, so that they still apply after a
// restart during a bucket outage.
func (d *tenantDeletions) readMarks(ctx context.Context) error {
	d.mu.Lock()
	defer d.mu.Unlock()

	marks, err := d.cache.Refresh(ctx)
	if err != nil {
		return err
	}

	before := *d.pending.Load()
	d.marks.Store(&marks)
	pending := maps.Clone(marks)
	maps.DeleteFunc(pending, func(_ string, m tenantdeletion.Mark) bool { return m.Finished() })
	for _, t := range d.ing.tenants.all() {
		if m, marked := marks[t.id]; marked && d.predatesDeletion(t) {
			pending[t.id] = m // The tenant stays pending until its directory is removed.
		}
		_, marked := pending[t.id]
		if err := setDeletionMarker(t.dir, marked); err != nil {
			d.ing.log.Error("updating tenant deletion marker on disk failed", "tenant", t.id, "marked", marked,
				"err", err)
			if !marked {
				pending[t.id] = before[t.id] // The next read of the marks retries.
			}
		}
	}

	for id, m := range pending {
		if _, known := before[id]; !known {
			d.ing.log.Warn("tenant marked for deletion, rejecting its writes and queries", "tenant", id,
				"requested_at", time.Unix(m.DeletionTime, 0).UTC())
		}
	}
	for id := range before {
		if _, still := pending[id]; !still {
			d.ing.log.Info("tenant no longer marked for deletion, accepting its writes and queries", "tenant", id)
		}
	}
	d.pending.Store(&pending)
	return nil
}

// setDeletionMarker creates or removes the local file that marks the tenant in dir for deletion. It does
// nothing if the tenant has no directory on this ingester.
func setDeletionMarker(dir string, marked bool) error {
	name := deletionMarker(dir)
	switch {
	case marked == fsutil.Exists(name) || !fsutil.Exists(dir):
		return nil
	case marked:
		return fsutil.WriteFile(name, nil)
	default:
		return fsutil.Remove(name)
	}
}

// flushPending uploads the in-memory samples of tenants that are marked for deletion. An
// operator may still cancel such a deletion, and the bucket must then have all of the tenant's
// data.
func (d *tenantDeletions) flushPending(ctx context.Context) {
	for id := range *d.pending.Load() {
		t := d.ing.tenants.get(id)
		if t == nil || d.predatesDeletion(t) || ctx.Err() != nil ||
			t.refreshShippedUpTo() == everythingShipped {
			continue
		}
		if inst := t.tryAcquire(); inst != nil {
			inst.reads.cancel(0, "tenant deletion")
			reading := inst.reads.hasOlder(0)
			inst.release()
			if reading {
				continue // New reads are rejected, so a later round flushes the tenant without waiting.
			}
		}
		if _, err := d.ing.Flush(ctx, id, true); err != nil && ctx.Err() == nil {
			d.ing.log.Warn("failed to upload the in-memory samples of a tenant that is marked for deletion",
				"tenant", id, "err", err)
		}
	}
}

// removeFinished removes the local directories of tenants whose deletion has finished. It
// keeps a directory that was created after the deletion, because that belongs to a new tenant with
// the same ID.
func (d *tenantDeletions) removeFinished() {
	for _, t := range d.ing.tenants.all() {
		if !d.predatesDeletion(t) {
			continue
		}
		if err := d.ing.tenants.remove(t); err != nil {
			d.ing.log.Error("removing directory of deleted tenant failed", "tenant", t.id, "err", err)
			continue
		}
		d.ing.log.Info("removed directory of deleted tenant", "tenant", t.id)
		wake(d.wake) // Read the marks again, so that a new tenant with this ID is accepted.
	}
}

// remove closes a tenant's TSDB, and durably removes its directory. It fails if the tenant's requests do
// not end within removalWait. The caller must then retry.
func (s *tenantSet) remove(t *tenantDB) error {
	ctx, cancel := context.WithTimeout(context.Background(), removalWait)
	defer cancel()
	if err := t.stopUsers(ctx); err != nil {
		return fmt.Errorf("wait for running requests: %w", err)
	}

	t.metadata.Reset()
	if err := t.stop(); err != nil {
		s.ing.log.Warn("closing the TSDB of a deleted tenant failed", "tenant", t.id, "err", err)
	}

	to := filepath.Join(s.ing.opts.Dir, deletedPrefix+t.id)
	// Remove the inventory record first, so that the deletion is not reported as data loss.
	err := errors.Join(t.inventory.remove(), os.RemoveAll(to))
	if err == nil {
		err = os.Rename(t.dir, to)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := fsutil.SyncDir(s.ing.opts.Dir); err != nil {
		return err
	}

	s.mu.Lock()
	delete(s.byID, t.id)
	s.listed, s.generation = nil, 0
	s.mu.Unlock()
	err = os.RemoveAll(to)
	s.ing.inventory.count(0) // A full disk may have room now.
	return err
}

// createDir creates the tenant's data directory and records its creation time. It does nothing if
// the directory already has files.
//
// A deleted tenant's ID can be reused. The creation time shows whether a directory belongs to the
// deleted tenant or to the new one. A directory without a creation time counts as the deleted
// tenant's.
func (d *tenantDeletions) createDir(t *tenantDB) error {
	// A crash may leave an empty directory, which is treated as new.
	entries, err := os.ReadDir(t.dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	// Names with a leading dot are unfinished temporary files.
	if slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return e.Name()[0] != '.' }) {
		return nil
	}

	if err := os.MkdirAll(t.dir, 0o777); err != nil {
		return err
	}
	// The time must be after the last deletion, even if the clocks disagree.
	at := max(d.ing.now().UnixMilli(), d.finishedAt(t.id)+1)
	return fsutil.WriteJSON(createdAtFile(t.dir), at)
}

// createdAt returns the creation time of a tenant's directory in milliseconds, or 0 if it is
// unknown.
func createdAt(dir string) (at int64) {
	if fsutil.ReadJSON(createdAtFile(dir), &at) != nil {
		return 0
	}
	return at
}
