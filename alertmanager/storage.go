package alertmanager

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/duramendb/duramen/alertmanager/state"
	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/objectset"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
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

// storage keeps the copies of a replica in the bucket and on the local disk. replica.mu guards its fields.
type storage struct {
	*replica

	bucket, disk device
	fileRead     bool // guarded by disk instead
	saveJob      job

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

// loadCopies merges the bucket and the local copy. If the bucket fails, it calls syncReplicas in between.
func (st *storage) loadCopies(ctx context.Context, syncReplicas func(context.Context)) {
	readCtx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	stored, bucketErr := access(readCtx, st.bucket, func() (bucketCopy, error) { return st.readBucket(readCtx) })
	if bucketErr != nil {
		st.m.bucketFailed(st.id, bucketErr)
		syncReplicas(ctx) // The other replicas show whether the local copy is outdated.
	}

	_ = st.accessFile(ctx, st.readFile) // accessFile reports the error.

	st.mu.Lock()
	defer st.mu.Unlock()
	if bucketErr != nil || st.corrupt || st.store.HasNewerSettings(&stored.store) {
		st.verifyAt = time.Now()
		st.scheduleSave(saveDelay)
	}
}

// checkLoaded returns an error if stored records may be missing. The caller must hold st.mu.
func (st *storage) checkLoaded() error {
	switch {
	case st.store.Complete():
		return nil
	case st.corrupt:
		return errkind.Wrap(errkind.Corrupt, errCorrupt)
	}
	return errNotLoaded
}

// mergeUnverified adds records that the bucket may lack. The caller must hold st.mu.
func (st *storage) mergeUnverified(s state.State) {
	if c := st.merge(s); (c.Config || len(c.Silences) > 0) && st.verifyAt.IsZero() {
		st.verifyAt = time.Now().Add(verifyDelay) // The replica that accepted the change may fail to save it.
	}
}

// noteDeletion applies the tenant's deletion mark. finishedAt is in Unix milliseconds, or 0.
func (st *storage) noteDeletion(inProgress bool, finishedAt int64) {
	st.mu.Lock()
	defer st.mu.Unlock()
	if st.deleting && !inProgress {
		st.holdUntil = time.Now().Add(holdTime)
		st.scheduleSave(0)
	}
	st.deleting = inProgress
	st.merge(state.State{DeletedAt: finishedAt})
}

// snapshot returns the state for the bucket or the disk. The caller must hold st.mu.
func (st *storage) snapshot() state.State {
	s := st.store.Snapshot()
	s.SavedAt = state.After(st.seenCopy, st.m.now())
	return s
}

// withoutOutdated removes the alerts and the log from a stored copy if the store already has all that they can
// add. They would bring back records that have been pruned. The caller must hold st.mu.
func (st *storage) withoutOutdated(s state.State) state.State {
	old := st.store.Complete() && st.store.Sequence() > 0 && st.m.now().Sub(s.SavedAt) > state.MaxLateness
	if old || s.SavedAt.Equal(st.seenCopy) {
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
func (st *storage) readBucket(ctx context.Context) (c bucketCopy, err error) {
	c.deletedAt, err = st.m.objects.LastDeletion(ctx, st.id)
	if deleting := errors.Is(err, objectset.ErrTenantDeleted); deleting || err == nil {
		st.noteDeletion(deleting, c.deletedAt)
	}
	if err != nil {
		return c, err
	}
	var savedAt time.Time
	c.listing, err = st.m.objects.ReadComplete(ctx, st.id, func(s state.State) error {
		s.DeletedAt = c.deletedAt // A deletion removes all objects, so an older one comes from a restored backup.
		st.mu.Lock()
		s, savedAt = st.withoutOutdated(s), s.SavedAt
		st.mu.Unlock()
		c.store.Merge(s, st.m.now())
		return nil
	})
	if err != nil {
		return c, err
	}

	stored, now := c.store.Snapshot(), st.m.now()
	stored.Complete = stored.Complete || !c.listing.Skipped()
	clockErr, maxAlerts := st.m.opts.ClockCheck(now), st.m.limits.For(st.id).AlertmanagerMaxAlerts
	st.mu.Lock()
	defer st.mu.Unlock()
	st.merge(stored)
	st.seenCopy = savedAt
	st.owner.prune(now, clockErr, maxAlerts)
	st.corrupt = !st.store.Complete() && st.store.Config() == nil
	return c, nil
}

// refreshFromBucket is a brief attempt to read the bucket. It gives up early, because a duplicate is
// better than a late notification.
func (st *storage) refreshFromBucket(ctx context.Context) {
	st.mu.Lock()
	recent := time.Since(st.readAt) < paceFactor*st.saveCost()
	if !recent {
		st.readAt = time.Now()
	}
	st.mu.Unlock()
	if recent {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, PeerTimeout)
	defer cancel()
	if _, err := access(ctx, st.bucket, func() (bucketCopy, error) { return st.readBucket(ctx) }); err != nil {
		st.m.bucketFailed(st.id, err)
	}
}

// saveCost estimates the CPU time of a save. The caller must hold st.mu.
func (st *storage) saveCost() time.Duration { return time.Duration(st.store.Bytes()) * byteTime }

// worthSaving reports whether the state has more than alerts without receivers. The caller must hold st.mu.
func (st *storage) worthSaving() bool {
	return st.store.Config() != nil || st.store.Silences.Len() > 0 || st.m.fallback.Operator && st.store.Bytes() > 0
}

// follow schedules a save after a change of the store. The caller must hold st.mu.
func (st *storage) follow(c state.Change) {
	if c.NeedsSaving() {
		st.diskOutdated = true
		st.scheduleSave(saveDelay)
	}
}

// scheduleSave requests a save. A large state waits for longer than delay. The caller must hold st.mu.
func (st *storage) scheduleSave(delay time.Duration) {
	st.saveJob.schedule(max(delay, time.Until(st.savedAt.Add(max(saveDelay, saveSpacing*st.saveCost())))))
}

// saveChanges brings the local copy and the bucket up to date. It schedules a retry if that fails.
func (st *storage) saveChanges(ctx context.Context) {
	st.updateDisk(ctx)
	st.updateBucket(ctx)
}

func (st *storage) updateDisk(ctx context.Context) {
	st.mu.Lock()
	st.savedAt = time.Now()
	needed := st.diskOutdated
	st.mu.Unlock()
	if needed {
		_ = st.accessFile(ctx, st.writeFile) // accessFile reports the error.
	}
}

func (st *storage) updateBucket(ctx context.Context) {
	st.mu.Lock()
	needed := st.unsaved && st.worthSaving() || !st.verifyAt.IsZero() && time.Until(st.verifyAt) <= 0
	if !needed && !st.verifyAt.IsZero() {
		st.scheduleSave(time.Until(st.verifyAt))
	}
	st.mu.Unlock()
	if needed {
		_ = st.saveToBucket(ctx) // saveToBucket reports the error.
	}
}

// saveToBucket merges the tenant's objects, and replaces them if they lack a change. After a failure, it logs the
// error and schedules a retry.
func (st *storage) saveToBucket(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, saveTimeout)
	defer cancel()
	err = st.bucket.do(ctx, func() error { return st.replaceObjects(ctx) })
	if err != nil {
		st.m.bucketFailed(st.id, err)
	}

	st.mu.Lock()
	defer st.mu.Unlock()
	switch {
	case err == nil, st.deleting:
		st.setFault(faultStorage, nil)
		return err
	case errors.Is(err, errCorrupt):
		st.setFault(faultStorage, err)
	case st.worthSaving(): // Tenants see the text, so it omits the cause.
		st.setFault(faultStorage, errors.New("recent changes are not stored in the bucket yet"))
	}
	st.verifyAt = time.Now()
	st.scheduleSave(retryDelay)
	return err
}

func (st *storage) replaceObjects(ctx context.Context) error {
	charge := st.NewCharge(memaccount.Requests)
	defer charge.Release()
	st.mu.Lock()
	charge.Force(saveCopies * st.store.Bytes()) // Acknowledged changes must be saved.
	st.mu.Unlock()
	stored, err := st.readBucket(ctx)
	if err != nil {
		return err
	}

	st.mu.Lock()
	corrupt, snapshot, size := st.corrupt, st.snapshot(), st.store.Bytes()
	needed := st.worthSaving() && (st.unsaved || st.store.HasNewerSettings(&stored.store))
	st.unsaved, st.verifyAt = false, time.Time{}
	st.mu.Unlock()
	switch {
	case corrupt:
		return errCorrupt // A write would delete the evidence.
	case !needed:
		return nil
	case size > maxObjectBytes: // The next read would treat the object as corrupt.
		snapshot.Alerts, snapshot.Log = nil, nil
	}

	snapshot.Complete = true // The new object supersedes any unreadable one.
	err = st.m.objects.Replace(ctx, st.id, stored.listing, snapshot, stored.deletedAt)
	st.mu.Lock()
	defer st.mu.Unlock()
	if err != nil {
		st.unsaved = true
		return err
	}
	st.seenCopy = snapshot.SavedAt
	st.merge(state.State{Complete: true})
	return nil
}
