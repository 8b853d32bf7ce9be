package ingester

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/duramendb/duramen/ingester/deletions"
	"github.com/duramendb/duramen/ingester/disk/wal"
	"github.com/duramendb/duramen/ingester/metadata"
	"github.com/duramendb/duramen/ingester/shipper"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/internal/perminute"
	"github.com/duramendb/duramen/internal/tracing"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// tenantState is the lifecycle state of a tenant's TSDB.
type tenantState uint8

const (
	tenantClosed tenantState = iota
	tenantOpening
	tenantOpen
	tenantReopening // rejects writes and queries; follows a failed write, a head reset, a seal or a limit change
	tenantClosing
)

var tenantStateNames = [...]string{"closed", "opening", "open", "reopening", "closing"}

func (s tenantState) String() string { return tenantStateNames[s] }

const (
	// openRetryDelay is the time after a failed open during which requests fail without another
	// attempt.
	openRetryDelay = 5 * time.Second
	// reopenBackoffMax is the maximum delay between attempts to reopen a TSDB after a failed write.
	reopenBackoffMax = 30 * time.Second
)

// tenantDB manages the TSDB of one tenant. It opens the TSDB on demand, closes it when the tenant
// is idle, and reopens it after a failed write. Each open creates a new tsdbInstance and
// invalidates all earlier storage.SeriesRef values.
type tenantDB struct {
	id, dir  string
	ing      *Ingester
	metadata *metadata.Families
	rate     perminute.Counter // samples from remote-write clients
	ruleRate perminute.Counter // samples from rule evaluations
	rejected rejectedSeries
	// reopenAt is the time at which the closed tenant is opened to upload samples or to delete expired blocks, in
	// milliseconds, or 0 for never.
	reopenAt    atomic.Int64
	descriptors descriptorClaim
	parked      atomic.Pointer[parkedState] // set from park until the next open
	// shipRequests counts the rounds of shipLoop that have not finished for this tenant.
	shipRequests atomic.Int64
	// compactionRequests counts the rounds of housekeeping whose head compaction has not finished.
	compactionRequests atomic.Int64
	// shippedUpTo caches the last result of oldestUnshipped. It is everythingShipped for a new
	// tenant. It is 0 for a tenant with a WAL on disk, and after a failed write, until the TSDB is
	// open.
	shippedUpTo atomic.Int64
	blocks      *shipper.LocalBlocks // set by the first open; opens never run concurrently
	deletions   *deletions.Tracker   // set like blocks
	inventory   tenantInventory
	// sealing is set from beginSeal until the first attempt to reopen the TSDB has ended. mu guards changes.
	sealing atomic.Bool
	// unsynced is set after a failed WAL sync, until an open has rewritten the newest segments.
	unsynced        atomic.Bool
	startTimestamps startTimestampSwitch
	// empty is the tenant's coverage while the ingester has none of its samples, and nil otherwise. It
	// is set when the idle TSDB closes, and cleared by the next write. A read that reopens the TSDB does
	// not clear it. Only tenantSet.setEmpty may change it.
	empty atomic.Pointer[ingesterapi.Coverage]

	mu       sync.Mutex
	changed  chan struct{} // closed when the fields below change; nil without waiters
	state    tenantState
	instance *tsdbInstance // set while the TSDB is open
	handles  int           // number of users of instance; it must be 0 to close the TSDB
	openErr  error         // error of the last open
	retryAt  time.Time     // earliest time at which a request may retry the open
	stopped  bool          // true if no new handles or opens are allowed
}

// acquire returns the tenant's TSDB and keeps it open until the caller calls release. If the TSDB
// is closed, acquire opens it and waits until it is open or ctx is canceled. Errors are classified
// as errkind.Unavailable.
func (t *tenantDB) acquire(ctx context.Context) (*tsdbInstance, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for {
		switch {
		case t.stopped:
			return nil, unavailable(errStopping, 0)
		case t.state == tenantOpen:
			t.handles++
			return t.instance, nil
		case t.state == tenantReopening && t.sealing.Load():
			wait, cancel := context.WithTimeout(ctx, sealWait)
			err := t.awaitSeal(wait)
			cancel()
			if err != nil {
				return nil, unavailable(errReopening, time.Second)
			}
			continue
		case t.state == tenantReopening && t.startTimestamps.switching.Load():
			return nil, unavailable(errSwitchingST, time.Second)
		case t.state == tenantReopening:
			return nil, unavailable(errReopening, time.Second)
		case t.state == tenantClosed:
			if wait := t.retryAt.Sub(t.ing.now()); t.openErr != nil && wait > 0 {
				return nil, unavailable(fmt.Errorf("open tenant: %w", t.openErr), wait)
			}
			t.state = tenantOpening
			t.ing.tenants.spawn(t.open)
		}

		_, span := tracing.Start(ctx, "ingester.wait_for_tenant") // The wait is usually a WAL replay.
		err := t.await(ctx, func() bool { return t.state != tenantOpening && t.state != tenantClosing })
		span.End()
		if err != nil {
			return nil, errkind.Wrap(errkind.Unavailable,
				fmt.Errorf("stopped waiting for the tenant's TSDB to open: %w", err))
		}
	}
}

// tryAcquire returns the tenant's TSDB and keeps it open until the caller calls release. If the
// TSDB is not open, it returns nil instead of opening it.
func (t *tenantDB) tryAcquire() *tsdbInstance {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.stopped || t.state != tenantOpen {
		return nil
	}
	t.handles++
	return t.instance
}

// release ends one use of the TSDB, which can be closed once it has no users. It must be called
// exactly once for each successful acquire or tryAcquire.
func (inst *tsdbInstance) release() {
	t := inst.tenant
	t.mu.Lock()
	defer t.mu.Unlock()
	t.handles--
	t.broadcast()
}

// await blocks until condition returns true, or returns an error if ctx is canceled first. The
// caller must hold mu, which await releases while it waits.
func (t *tenantDB) await(ctx context.Context, condition func() bool) error {
	for !condition() {
		if t.changed == nil {
			t.changed = make(chan struct{})
		}
		changed := t.changed
		t.mu.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
		}
		t.mu.Lock()
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
	}
	return nil
}

// broadcast makes all callers of await check their condition again. The caller must hold mu.
func (t *tenantDB) broadcast() {
	if t.changed != nil {
		close(t.changed)
		t.changed = nil
	}
}

// endTransition is called when an attempt to open or close the tenant's TSDB has finished. It sets
// the tenant's new state and wakes all goroutines that are waiting for it.
func (t *tenantDB) endTransition(s tenantState, inst *tsdbInstance, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.state, t.instance, t.openErr = s, inst, err
	t.sealing.Store(false)
	if s == tenantClosed {
		t.ing.descriptors.release(&t.descriptors)
	} else {
		t.parked.Store(nil)
	}
	if err != nil {
		t.retryAt = t.ing.now().Add(openRetryDelay)
	}
	t.broadcast()

	if inst != nil && t.unsynced.Load() { // A sync failed while there was no instance to restart.
		t.restart(inst, func(context.Context) error { return inst.close() })
	}
}

// open opens the tenant's TSDB. It runs in the background, and changes the tenant's state from
// tenantOpening to tenantOpen, or to tenantClosed on failure.
func (t *tenantDB) open(ctx context.Context) {
	if err := t.ing.descriptors.claim(&t.descriptors); err != nil {
		t.ing.raise(health.TenantWaits, t.id, 0, err.Error())
		if t.shippedUpTo.Load() != everythingShipped {
			t.reopenAt.Store(t.ing.now().Add(guestTurn).UnixMilli())
		}
		t.endTransition(tenantClosed, nil, err)
		return
	}
	inst, err := t.openTSDB(ctx)
	if err != nil {
		t.ing.log.Error("opening the TSDB of a tenant failed", "tenant", t.id, "err", err)
		t.endTransition(tenantClosed, nil, err)
		return
	}
	t.endTransition(tenantOpen, inst, nil)
	t.ing.maintenance.shipQueue.add(t) // The shipper finds out which local blocks the manifest lists.
}

// fail reopens the TSDB after a failed WAL write or sync. The new instance recovers its state by
// WAL replay.
func (t *tenantDB) fail(inst *tsdbInstance, cause error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.restart(inst, func(context.Context) error { return inst.close() }) {
		t.ing.log.Error("WAL write failed, reopening tenant's TSDB", "tenant", t.id, "err", cause)
		t.ing.metrics.reopens.Inc()
	}
}

// restart starts a goroutine that waits until the tenant's TSDB is no longer in use, closes it by
// calling closeOld, and opens it again. If the TSDB is already closed or closing, restart does
// nothing and returns false. The caller must hold t.mu.
func (t *tenantDB) restart(inst *tsdbInstance, closeOld func(context.Context) error) bool {
	if t.instance != inst || t.state != tenantOpen || t.stopped {
		return false
	}

	t.state = tenantReopening
	// The cached value may predate acknowledged samples, and cannot be refreshed until the TSDB is
	// open again.
	t.shippedUpTo.Store(0)
	inst.beginClose()
	t.ing.tenants.spawn(func(ctx context.Context) {
		inst.interruptUsers()
		t.reopen(ctx, closeOld)
	})
	return true
}

// waitReopened blocks while the tenant's TSDB is being reopened, or until ctx is canceled. The
// caller must have released the TSDB, because reopening waits for all users.
func (t *tenantDB) waitReopened(ctx context.Context) {
	t.mu.Lock()
	defer t.mu.Unlock()
	_ = t.await(ctx, func() bool { return t.state != tenantReopening }) // The next acquire reports any error.
}

// reopen closes the tenant's TSDB and opens it again. It retries until the TSDB opens or the
// ingester stops. It runs in the background, and the tenant's state is tenantReopening in the
// meantime.
func (t *tenantDB) reopen(ctx context.Context, closeOld func(context.Context) error) {
	t.mu.Lock()
	_ = t.await(context.Background(), func() bool { return t.handles == 0 })
	t.mu.Unlock()

	if err := closeOld(ctx); err != nil {
		t.ing.log.Warn("failed to close a tenant's TSDB before reopening it", "tenant", t.id, "err", err)
	}

	for backoff := time.Second; ; backoff = min(2*backoff, reopenBackoffMax) {
		t.ing.tenants.replays <- struct{}{}
		inst, err := t.openTSDB(ctx)
		<-t.ing.tenants.replays
		t.startTimestamps.switching.Store(false)
		if err == nil {
			t.ing.log.Info("TSDB of tenant reopened", "tenant", t.id)
			t.endTransition(tenantOpen, inst, nil)
			t.ing.maintenance.shipQueue.add(t) // As in open, let the shipper read the manifest.
			return
		}

		t.ing.log.Error("reopening the TSDB of a tenant failed", "tenant", t.id, "err", err)
		t.mu.Lock()
		t.sealing.Store(false)
		t.broadcast()
		t.mu.Unlock()
		select {
		case <-time.After(backoff):
		case <-ctx.Done():
			t.endTransition(tenantClosed, nil, err)
			return
		}
	}
}

// closeIdle closes an idle tenant's TSDB and deletes its WAL, so that the next startup need not
// open it. It does nothing if a request is using the TSDB, or if the idle callback returns false.
func (t *tenantDB) closeIdle(inst *tsdbInstance, idle func() bool) error {
	t.mu.Lock()
	if t.instance != inst || t.state != tenantOpen || t.handles > 0 || t.stopped || !idle() {
		t.mu.Unlock()
		return nil
	}
	t.state = tenantClosing
	t.mu.Unlock()

	t.metadata.Reset()
	empty := inst.emptyCoverage()
	err := inst.closeClean()
	if err == nil {
		err = t.discardWAL()
	}
	if err == nil {
		err = os.RemoveAll(discardedDir(t.dir))
	}
	// No write can acquire the TSDB before endTransition, so every later write clears the mark.
	if err != nil {
		empty = nil
	}
	t.ing.tenants.setEmpty(t, empty)

	t.shippedUpTo.Store(everythingShipped)
	t.endTransition(tenantClosed, nil, nil)
	return err
}

// stopUsers permanently rejects new requests, and cancels reads and uploads. It then waits for requests
// in progress and for any attempt to open the TSDB. It fails only if ctx is canceled first.
func (t *tenantDB) stopUsers(ctx context.Context) error {
	t.mu.Lock()
	t.stopped = true
	inst := t.instance
	t.mu.Unlock()
	if inst != nil {
		inst.interruptUsers()
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	return t.await(ctx, func() bool {
		return t.handles == 0 && (t.state == tenantOpen || t.state == tenantClosed)
	})
}

// stop closes the tenant's TSDB permanently. stopUsers must have succeeded. Samples that are not in a
// block remain in the WAL.
func (t *tenantDB) stop() error {
	t.mu.Lock()
	inst := t.instance
	t.mu.Unlock()

	if inst == nil {
		return nil
	}
	defer t.endTransition(tenantClosed, nil, nil)
	return inst.closeClean()
}

// rescueHead saves a tenant's in-memory samples after the WAL files of its open TSDB were deleted.
// It compacts the head into blocks, and reopens the TSDB so that writes go to a new WAL. If the
// compaction fails, the samples are reported as lost when the TSDB is next opened.
func (t *tenantDB) rescueHead(inst *tsdbInstance) {
	t.mu.Lock()
	defer t.mu.Unlock()
	closeOld := func(ctx context.Context) error {
		return errors.Join(os.MkdirAll(filepath.Join(t.dir, wal.DirName), 0o777), inst.flushAndClose(ctx))
	}
	if t.restart(inst, closeOld) {
		t.ing.log.Error(
			"WAL removed while in use, writing the in-memory samples to blocks and reopening the tenant's TSDB",
			"tenant", t.id)
		t.ing.metrics.reopens.Inc()
	}
}

// awaitSeal waits until the TSDB is open again, or until ctx is done. The caller must hold mu.
func (t *tenantDB) awaitSeal(ctx context.Context) error {
	return t.await(ctx, func() bool { return !t.sealing.Load() || t.stopped })
}

func (t *tenantDB) currentState() tenantState {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.state
}
