package alertmanager

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/memaccount"
	"github.com/duramendb/duramen/internal/perminute"
	"github.com/duramendb/duramen/ruler/alertmanager/amconfig"
	"github.com/duramendb/duramen/ruler/alertmanager/plan"
	"github.com/duramendb/duramen/ruler/alertmanager/state"
	"github.com/duramendb/duramen/tenant"
)

const (
	// guaranteedBytes is the memory that a few alerts and their index get even if the account is full. The
	// tenant must receive the alert that reports the full account.
	guaranteedBytes = 256 << 10
	// guaranteedWorkBytes is the same for parsing a stored configuration, and for one delivery.
	guaranteedWorkBytes = 2 << 20
)

// Tenant is the Alertmanager of one tenant on one replica. It is safe for concurrent use.
type Tenant struct {
	m  *Manager
	id string
	// session identifies this copy of the state, to which the sequence numbers of the store refer.
	session      uint64
	loaded       chan struct{} // closed after the first attempt to load
	bucket, disk device
	fileRead     bool              // guarded by disk
	faults       atomic.Uint32     // set of the faults that have an error in errs
	failed       perminute.Counter // failed deliveries and rejected alerts

	// These two fields are guarded by Manager.mu. used is true if the tenant was opened since the last
	// attempt to unload it.
	users int
	used  bool

	mu         sync.Mutex
	store      state.Store
	memory     memaccount.Charge // covers the store
	active     *activity         // nil while the tenant is idle
	deleting   bool
	errs       [faultCount]error
	rejectedAt time.Time
	testing    bool // true while a test notification is being sent
	nextTest   time.Time
	lanes      [laneCount]lane
	background pacer

	flushJob, pushJob, saveJob job

	replication
	storage
}

// activity holds what a tenant needs only while it has alerts or requests.
type activity struct {
	sending

	planner *plan.Planner
	// source is the record of the planner's configuration, or nil for the fallback. outdated is true if the
	// stored record must be parsed.
	source   *state.Config
	outdated bool
	memory   memaccount.Charge // covers the planner and its configuration
}

func newTenant(m *Manager, id string) *Tenant {
	t := &Tenant{
		m: m, id: id, session: rand.Uint64() | 1, loaded: make(chan struct{}), bucket: newDevice(), disk: newDevice(),
	}
	t.flushJob.run = (*Tenant).flush
	t.pushJob.run = (*Tenant).push
	t.saveJob.run = (*Tenant).saveChanges
	t.memory = t.NewCharge(memaccount.Alertmanager)
	t.holdUntil = time.Now().Add(holdTime)
	return t
}

// ID returns the tenant ID.
func (t *Tenant) ID() string { return t.id }

// Now returns the time on the replica.
func (t *Tenant) Now() time.Time { return t.m.now() }

// NewCharge returns an empty charge to the tenant's account.
func (t *Tenant) NewCharge(use memaccount.Use) memaccount.Charge {
	if t.id == tenant.System && use != memaccount.Requests {
		return memaccount.Charge{} // The built-in alerts must be sent even if memory is scarce.
	}
	return t.m.opts.Accounts.NewCharge(t.id, use)
}

// resize is like Charge.Resize, but always succeeds up to a guaranteed size.
func resize(c *memaccount.Charge, n, guaranteed int64) error {
	if n > guaranteed {
		return c.Resize(n)
	}
	c.Force(n)
	return nil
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
func (t *Tenant) isEmpty() bool { return t.store.Bytes() == 0 && !t.onDisk && !t.corrupt }

// unload removes the tenant from the Manager, unless it is in use or was recently. The caller must hold t.mu.
func (t *Tenant) unload() {
	t.m.mu.Lock()
	unused := t.users == 0 && !t.used && t.m.tenants[t.id] == t && !t.bucket.busy() && !t.disk.busy()
	t.used = false
	if unused {
		delete(t.m.tenants, t.id)
	}
	t.m.mu.Unlock()

	if unused {
		t.stopJobs()
		t.deactivate()
		t.memory.Release()
	}
}

func (t *Tenant) awaitLoad(ctx context.Context) error {
	select {
	case <-t.loaded:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (t *Tenant) checkNotDeleting() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.deleting {
		return errkind.New(errkind.Gone, "tenant %s is being deleted", t.id)
	}
	return nil
}

// hasReceivers reports whether any configuration applies to the tenant. The caller must hold t.mu.
func (t *Tenant) hasReceivers() bool { return t.store.Config().Exists() || t.m.fallback.Operator }

// merge adds the records of another copy. The caller must hold t.mu.
func (t *Tenant) merge(s state.State) state.Change {
	return t.applied(t.store.Merge(s, t.m.now()))
}

// accept adds records that originate on this replica, which must therefore pass them to the other
// replicas and to the bucket. The caller must hold t.mu.
func (t *Tenant) accept(s state.State) {
	s.DeletedAt = t.store.DeletedAt()
	t.accepted++
	if t.merge(s).NeedsSaving() {
		t.unsaved = true
	}
	t.schedule(&t.pushJob, 0)
}

// applied updates all that depends on the store, and returns c. The caller must hold t.mu.
func (t *Tenant) applied(c state.Change) state.Change {
	t.memory.Force(t.store.Bytes())
	if a := t.active; a != nil {
		a.outdated = a.outdated || c.Config || c.Reset
		if c.Reset {
			a.planner, a.source = nil, nil
		} else if a.planner != nil {
			a.planner.Apply(c)
		}
	}
	if c.NeedsSaving() {
		t.diskOutdated = true
		t.scheduleSave(saveDelay)
	}
	if c.NeedsSaving() || len(c.Revived) > 0 {
		t.schedule(&t.flushJob, 0)
	}
	return c
}

// planner returns the planner for the current configuration. If the stored configuration cannot be parsed,
// the previous one stays in force. The caller must hold t.mu.
func (t *Tenant) planner() *plan.Planner {
	if t.active == nil {
		t.active = &activity{sending: newSending(), outdated: true, memory: t.NewCharge(memaccount.Notifications)}
	}
	a := t.active
	if !a.outdated {
		return a.planner
	}
	a.outdated = false

	config, source, err := t.parseConfig()
	t.setFault(faultConfig, err)
	if err != nil && a.planner != nil {
		return a.planner
	}
	a.source = source
	a.planner = plan.New(cmp.Or(config, t.m.fallback), &t.store, func(n int64) error {
		return resize(&a.memory, a.configBytes()+n, a.configBytes()+guaranteedBytes)
	})
	a.memory.Force(a.configBytes() + a.planner.Bytes())
	a.retryNow()
	return a.planner
}

// parseConfig returns the tenant's own configuration and its record, or nil.
func (t *Tenant) parseConfig() (*amconfig.Config, *state.Config, error) {
	source := t.store.Config()
	if !source.Exists() {
		return nil, nil, nil
	}
	charge := t.NewCharge(memaccount.Notifications)
	defer charge.Release()
	config, err := amconfig.Parse(source.Definition, func(n int64) error {
		return resize(&charge, n, guaranteedWorkBytes)
	})
	if err != nil {
		return nil, nil, fmt.Errorf("the stored configuration is not in force: %w", err)
	}
	return config, source, nil
}

func (a *activity) configBytes() int64 {
	if a.source == nil {
		return 0
	}
	return a.planner.Config().Bytes
}

// deactivate frees the planner. The caller must hold t.mu, and no delivery may be in progress.
func (t *Tenant) deactivate() {
	if t.active != nil {
		t.active.memory.Release()
		t.active = nil
	}
	t.setFault(faultDelivery, nil)
	t.setFault(faultRouting, nil)
}

// stop waits for the operations on the disk and the bucket, and stops the timers.
func (t *Tenant) stop(ctx context.Context) {
	t.disk.await(ctx)
	t.bucket.await(ctx)

	t.mu.Lock()
	defer t.mu.Unlock()
	t.stopJobs()
}
