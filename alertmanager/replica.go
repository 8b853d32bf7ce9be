package alertmanager

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/duramendb/duramen/alertmanager/amconfig"
	"github.com/duramendb/duramen/alertmanager/state"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/perminute"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

const (
	// guaranteedBytes is the memory that a few alerts and their index get even if the account is full. The
	// tenant must receive the alert that reports the full account.
	guaranteedBytes = 256 << 10
	// guaranteedWorkBytes is the same for parsing a stored configuration, and for one delivery.
	guaranteedWorkBytes = 2 << 20
)

// replica is this ruler's copy of a tenant's state in memory. All changes of the store pass applied.
type replica struct {
	m      *Manager
	id     string
	owner  replicaOwner
	loaded chan struct{}     // closed after the first attempt to load
	faults atomic.Uint32     // set of the faults that have an error in errs
	failed perminute.Counter // failed deliveries and rejected alerts

	// mu also guards the state of the other parts of the Tenant. Another ruler must see either the mark of
	// a delivery or its result, so the sender changes its marks and the store in one step.
	mu       sync.Mutex
	store    state.Store
	memory   memaccount.Charge // covers the store
	accepted uint64            // counts the changes that originated on this replica
	deleting bool
	errs     [faultCount]error
	// holdUntil is the end of the last hold on the monotonic clock.
	holdUntil time.Time
}

// replicaOwner is the Tenant, as its parts see it. All methods but start require replica.mu.
type replicaOwner interface {
	// onChange follows each change of the store, and onAccept then follows if it originated on this replica.
	onChange(state.Change)
	onAccept(state.Change)
	// prune removes old records.
	prune(now time.Time, clockErr error, maxAlerts int)
	// start runs work in a goroutine, unless the tenant was unloaded or the Manager is stopping.
	start(work func(context.Context))
}

// ID returns the tenant ID.
func (r *replica) ID() string { return r.id }

// Now returns the time on the replica.
func (r *replica) Now() time.Time { return r.m.now() }

// NewCharge returns an empty charge to the tenant's account.
func (r *replica) NewCharge(use memaccount.Use) memaccount.Charge {
	if r.id == tenant.System && use != memaccount.Requests {
		return memaccount.Charge{} // The built-in alerts must be sent even if memory is scarce.
	}
	return r.m.opts.Accounts.NewCharge(r.id, use)
}

// resize is like Charge.Resize, but always succeeds up to a guaranteed size.
func resize(c *memaccount.Charge, n, guaranteed int64) error {
	if n > guaranteed {
		return c.Resize(n)
	}
	c.Force(n)
	return nil
}

// MaySee reports whether the tenant may see the details of a configuration. The operator's routes and
// errors can name other tenants and internal hosts.
func (r *replica) MaySee(config *amconfig.Config) bool {
	return !config.Operator || r.id == tenant.System
}

func (r *replica) awaitLoad(ctx context.Context) error {
	select {
	case <-r.loaded:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (r *replica) checkNotDeleting() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.deleting {
		return errkind.New(errkind.Gone, "tenant %s is being deleted", r.id)
	}
	return nil
}

// hasReceivers reports whether any configuration applies to the tenant. The caller must hold r.mu.
func (r *replica) hasReceivers() bool { return r.store.Config().Exists() || r.m.fallback.Operator }

// hold returns the end of the last hold on the wall clock. The caller must hold r.mu.
func (r *replica) hold() time.Time { return r.m.now().Add(time.Until(r.holdUntil)) }

// merge adds the records of another copy. The caller must hold r.mu.
func (r *replica) merge(s state.State) state.Change {
	return r.applied(r.store.Merge(s, r.m.now()))
}

// accept adds records that originate on this replica, which must therefore pass them to the other
// replicas and to the bucket. The caller must hold r.mu.
func (r *replica) accept(s state.State) {
	s.DeletedAt = r.store.DeletedAt()
	r.accepted++
	r.owner.onAccept(r.merge(s))
}

// applied updates all that depends on the store, and returns c. The caller must hold r.mu.
func (r *replica) applied(c state.Change) state.Change {
	r.memory.Force(r.store.Bytes())
	r.owner.onChange(c)
	return c
}
