package alertmanager

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/duramendb/duramen/chunkstore/bucket"
	"github.com/duramendb/duramen/chunkstore/objectset"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/memaccount"
	"github.com/duramendb/duramen/ruler/alertmanager/state"
	"github.com/duramendb/duramen/tenant"
)

const (
	objectPrefix   = "~duramen/alertmanager/"
	maxObjectBytes = 1 << 30

	// saveDelay lets one save cover several changes. It is shorter than rankDelay, so that the other side of
	// a partition finds a notification in the bucket.
	saveDelay = 2 * time.Second
	// byteTime is the CPU time in which one byte of a state is read, merged and written. saveSpacing is the
	// time between two saves as a multiple of their CPU time.
	byteTime    = 50 * time.Nanosecond
	saveSpacing = 50
	// saveCopies is the memory of a save as a multiple of the state.
	saveCopies = 3
	// verifyDelay is the time after which a replica checks that another replica has saved a setting.
	verifyDelay = time.Minute
	retryDelay  = 15 * time.Second

	// waitTimeout bounds an access to the bucket that a notification or a client waits for.
	waitTimeout = 5 * time.Second
	saveTimeout = time.Minute
)

var (
	errCorrupt = errors.New("the stored state is corrupt, so the configuration and silences may be missing; " +
		"restore a backup, or upload the configuration again")
	errNotLoaded = errkind.New(errkind.Unavailable,
		"the configuration and the silences cannot be loaded, because the bucket is unavailable")
)

// storage is the part of a Tenant that concerns the bucket and the local disk.
type storage struct {
	// unsaved is true if the bucket lacks a change that this replica has accepted.
	unsaved bool
	// corrupt is true if an object is unreadable, and no other copy has replaced it.
	corrupt bool
	// verifyAt is when the bucket must be compared with the store, or zero.
	verifyAt        time.Time
	savedAt, readAt time.Time

	onDisk, diskOutdated bool
	// seenCopy is State.SavedAt of the last object that this replica has merged or written.
	seenCopy time.Time
}

// listObjects returns the tenants in the bucket of which this ruler is a replica, and whether it succeeded.
func (m *Manager) listObjects(ctx context.Context) (ids []string, ok bool) {
	ctx, cancel := context.WithTimeout(ctx, saveTimeout)
	defer cancel()
	ids, err := access(ctx, m.bucket, func() (ids []string, _ error) {
		err := m.objects.Bucket.List(ctx, objectPrefix, true, func(o bucket.Object) error {
			id, _, _ := strings.Cut(strings.TrimPrefix(o.Key, objectPrefix), "/")
			if tenant.ValidateID(id) == nil && m.peers.Placement(id).IsReplica() {
				ids = append(ids, id)
			}
			return nil
		})
		return ids, err
	})
	if err != nil {
		m.bucketFailed("", err)
	}
	return slices.Compact(ids), err == nil
}

// load merges the bucket, the local copy and the other replicas. A failure does not stop notifications.
func (t *Tenant) load(ctx context.Context) {
	defer close(t.loaded)
	readCtx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	stored, bucketErr := access(readCtx, t.bucket, func() (bucketCopy, error) { return t.readBucket(readCtx) })
	if bucketErr != nil {
		t.m.bucketFailed(t.id, bucketErr)
		t.sync(ctx) // The other replicas show whether the local copy is outdated.
	}

	_ = t.accessFile(ctx, t.readFile) // accessFile reports the error.

	t.mu.Lock()
	if bucketErr != nil || t.corrupt || t.store.HasNewerSettings(&stored.store) {
		t.verifyAt = time.Now()
		t.scheduleSave(saveDelay)
	}
	t.mu.Unlock()
	t.sync(ctx)
}

// snapshot returns the state for the bucket or the disk. The caller must hold t.mu.
func (t *Tenant) snapshot() state.State {
	s := t.store.Snapshot()
	s.SavedAt = state.After(t.seenCopy, t.m.now())
	return s
}

// withoutOutdated removes the alerts and the log from a stored copy if the store already has all that they can
// add. They would bring back records that have been pruned. The caller must hold t.mu.
func (t *Tenant) withoutOutdated(s state.State) state.State {
	old := t.store.Complete() && t.store.Sequence() > 0 && t.m.now().Sub(s.SavedAt) > state.MaxLateness
	if old || s.SavedAt.Equal(t.seenCopy) {
		s.Alerts, s.Log = nil, nil
	}
	return s
}

// bucketCopy is the result of reading a tenant's objects.
type bucketCopy struct {
	store     state.Store
	listing   objectset.Listing
	deletedAt int64
}

// readBucket merges the tenant's objects into the store.
func (t *Tenant) readBucket(ctx context.Context) (c bucketCopy, err error) {
	c.deletedAt, err = t.m.objects.LastDeletion(ctx, t.id)
	if deleting := errors.Is(err, objectset.ErrTenantDeleted); deleting || err == nil {
		t.noteDeletion(deleting, c.deletedAt)
	}
	if err != nil {
		return c, err
	}
	var savedAt time.Time
	c.listing, err = t.m.objects.ReadComplete(ctx, t.id, func(s state.State) error {
		s.DeletedAt = c.deletedAt // A deletion removes all objects, so an older one comes from a restored backup.
		t.mu.Lock()
		s, savedAt = t.withoutOutdated(s), s.SavedAt
		t.mu.Unlock()
		c.store.Merge(s, t.m.now())
		return nil
	})
	if err != nil {
		return c, err
	}

	stored, now := c.store.Snapshot(), t.m.now()
	stored.Complete = stored.Complete || !c.listing.Skipped()
	clockErr, maxAlerts := t.m.opts.ClockCheck(now), t.m.limits.AlertmanagerMaxAlerts(t.id)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.merge(stored)
	t.seenCopy = savedAt
	t.prune(now, clockErr, maxAlerts)
	t.corrupt = !t.store.Complete() && t.store.Config() == nil
	return c, nil
}

// refreshFromBucket is a brief attempt to read the bucket. It gives up early, because a duplicate is
// better than a late notification.
func (t *Tenant) refreshFromBucket(ctx context.Context) {
	t.mu.Lock()
	recent := time.Since(t.readAt) < paceFactor*t.saveCost()
	if !recent {
		t.readAt = time.Now()
	}
	t.mu.Unlock()
	if recent {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, PeerTimeout)
	defer cancel()
	if _, err := access(ctx, t.bucket, func() (bucketCopy, error) { return t.readBucket(ctx) }); err != nil {
		t.m.bucketFailed(t.id, err)
	}
}

// saveCost estimates the CPU time of a save. The caller must hold t.mu.
func (t *Tenant) saveCost() time.Duration { return time.Duration(t.store.Bytes()) * byteTime }

// worthSaving reports whether the state has more than alerts without receivers. The caller must hold t.mu.
func (t *Tenant) worthSaving() bool {
	return t.store.Config() != nil || t.store.Silences.Len() > 0 || t.m.fallback.Operator && t.store.Bytes() > 0
}

// scheduleSave requests a save. A large state waits for longer than delay. The caller must hold t.mu.
func (t *Tenant) scheduleSave(delay time.Duration) {
	t.schedule(&t.saveJob, max(delay, time.Until(t.savedAt.Add(max(saveDelay, saveSpacing*t.saveCost())))))
}

// saveChanges brings the local copy and the bucket up to date. It schedules a retry if that fails.
func (t *Tenant) saveChanges(ctx context.Context) {
	t.updateDisk(ctx)
	t.updateBucket(ctx)
}

func (t *Tenant) updateDisk(ctx context.Context) {
	t.mu.Lock()
	t.savedAt = time.Now()
	needed := t.diskOutdated
	t.mu.Unlock()
	if needed {
		_ = t.accessFile(ctx, t.writeFile) // accessFile reports the error.
	}
}

func (t *Tenant) updateBucket(ctx context.Context) {
	t.mu.Lock()
	needed := t.unsaved && t.worthSaving() || !t.verifyAt.IsZero() && time.Until(t.verifyAt) <= 0
	if !needed && !t.verifyAt.IsZero() {
		t.scheduleSave(time.Until(t.verifyAt))
	}
	t.mu.Unlock()
	if needed {
		_ = t.saveToBucket(ctx) // saveToBucket reports the error.
	}
}

// saveToBucket merges the tenant's objects, and replaces them if they lack a change. After a failure, it logs the
// error and schedules a retry.
func (t *Tenant) saveToBucket(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, saveTimeout)
	defer cancel()
	err = t.bucket.do(ctx, func() error { return t.replaceObjects(ctx) })
	if err != nil {
		t.m.bucketFailed(t.id, err)
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case err == nil, t.deleting:
		t.setFault(faultStorage, nil)
		return err
	case errors.Is(err, errCorrupt):
		t.setFault(faultStorage, err)
	case t.worthSaving(): // Tenants see the text, so it omits the cause.
		t.setFault(faultStorage, errors.New("recent changes are not stored in the bucket yet"))
	}
	t.verifyAt = time.Now()
	t.scheduleSave(retryDelay)
	return err
}

func (t *Tenant) replaceObjects(ctx context.Context) error {
	charge := t.NewCharge(memaccount.Requests)
	defer charge.Release()
	t.mu.Lock()
	charge.Force(saveCopies * t.store.Bytes()) // Acknowledged changes must be saved.
	t.mu.Unlock()
	stored, err := t.readBucket(ctx)
	if err != nil {
		return err
	}

	t.mu.Lock()
	corrupt, snapshot, size := t.corrupt, t.snapshot(), t.store.Bytes()
	needed := t.worthSaving() && (t.unsaved || t.store.HasNewerSettings(&stored.store))
	t.unsaved, t.verifyAt = false, time.Time{}
	t.mu.Unlock()
	switch {
	case corrupt:
		return errCorrupt // A write would delete the evidence.
	case !needed:
		return nil
	case size > maxObjectBytes: // The next read would treat the object as corrupt.
		snapshot.Alerts, snapshot.Log = nil, nil
	}

	snapshot.Complete = true // The new object supersedes any unreadable one.
	err = t.m.objects.Replace(ctx, t.id, stored.listing, snapshot, stored.deletedAt)
	t.mu.Lock()
	defer t.mu.Unlock()
	if err != nil {
		t.unsaved = true
		return err
	}
	t.seenCopy = snapshot.SavedAt
	t.merge(state.State{Complete: true})
	return nil
}
