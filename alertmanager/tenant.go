package alertmanager

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/duramendb/duramen/alertmanager/state"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

// Tenant is the Alertmanager of one tenant on one ruler. It serves the requests, and connects four
// parts. Each part uses only the parts before it, and reaches the others through replicaOwner.
// A Tenant is safe for concurrent use.
type Tenant struct {
	replica
	storage    storage
	replicator replicator
	sender     sender

	// These two fields are guarded by Manager.mu. used is true if the tenant was opened since the last
	// attempt to unload it.
	users int
	used  bool

	// These fields are guarded by mu.
	rejectedAt time.Time
	testing    bool // true while a test notification is being sent
	nextTest   time.Time
	lanes      [laneCount]lane
}

func newTenant(m *Manager, id string) *Tenant {
	t := &Tenant{replica: replica{m: m, id: id, loaded: make(chan struct{}), holdUntil: time.Now().Add(holdTime)}}
	t.owner, t.memory = t, t.NewCharge(memaccount.Alertmanager)

	r := &t.replica
	t.storage = storage{replica: r, bucket: newDevice(), disk: newDevice()}
	t.replicator = replicator{replica: r, storage: &t.storage, session: rand.Uint64() | 1}
	t.sender = sender{replica: r, storage: &t.storage, replicator: &t.replicator}
	t.storage.saveJob = job{replica: r, run: t.storage.saveChanges}
	t.replicator.pushJob = job{replica: r, run: t.replicator.push}
	t.sender.flushJob = job{replica: r, run: t.sender.flush}
	return t
}

// load merges the bucket, the local copy and the other replicas. A failure does not stop notifications.
func (t *Tenant) load(ctx context.Context) {
	defer close(t.loaded)
	t.storage.loadCopies(ctx, t.replicator.push)
	t.replicator.sync(ctx)
}

// Refresh merges the changes that other replicas have accepted, as far as they can be reached. It returns the
// errors of Manager.Open.
func (t *Tenant) Refresh(ctx context.Context) error {
	t.replicator.catchUp(ctx)
	t.mu.Lock()
	complete := t.store.Complete()
	t.mu.Unlock()
	if !complete {
		t.storage.refreshFromBucket(ctx)
	}
	return t.checkNotDeleting()
}

func (t *Tenant) onChange(c state.Change) {
	t.sender.follow(c)
	t.storage.follow(c)
}

func (t *Tenant) onAccept(c state.Change) {
	t.storage.unsaved = t.storage.unsaved || c.NeedsSaving()
	t.replicator.pushJob.schedule(0)
}

func (t *Tenant) start(work func(context.Context)) {
	t.m.mu.Lock()
	defer t.m.mu.Unlock()
	if !t.m.stopped && t.m.tenants[t.id] == t {
		t.m.startLocked(t, work)
	}
}

// Close releases a tenant that Manager.Open has returned.
func (t *Tenant) Close() {
	t.m.mu.Lock()
	t.users--
	crowded := t.users == 0 && len(t.m.tenants) > maxCachedTenants
	t.used = t.used && !crowded
	t.m.mu.Unlock()

	if crowded {
		t.mu.Lock()
		defer t.mu.Unlock()
		if t.isEmpty() {
			t.unload()
		}
	}
}

// isEmpty reports whether unloading the tenant would lose nothing. The caller must hold t.mu.
func (t *Tenant) isEmpty() bool {
	return t.store.Bytes() == 0 && !t.storage.onDisk && !t.storage.corrupt
}

// unload removes the tenant from the Manager, unless it is in use or was recently. The caller must hold t.mu.
func (t *Tenant) unload() {
	t.m.mu.Lock()
	unused := t.users == 0 && !t.used && t.m.tenants[t.id] == t && !t.storage.bucket.busy() && !t.storage.disk.busy()
	t.used = false
	if unused {
		delete(t.m.tenants, t.id)
	}
	t.m.mu.Unlock()

	if unused {
		t.stopJobs()
		t.sender.deactivate()
		t.memory.Release()
	}
}

// stop waits for the operations on the disk and the bucket, and stops the timers.
func (t *Tenant) stop(ctx context.Context) {
	t.storage.disk.await(ctx)
	t.storage.bucket.await(ctx)

	t.mu.Lock()
	defer t.mu.Unlock()
	t.stopJobs()
}

// stopJobs stops the timers. The caller must hold t.mu.
func (t *Tenant) stopJobs() {
	t.sender.flushJob.stop()
	t.replicator.pushJob.stop()
	t.storage.saveJob.stop()
}
