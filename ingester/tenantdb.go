package ingester

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/prometheus/tsdb"

	"github.com/duramendb/duramen/ingester/recovery"
	"github.com/duramendb/duramen/ingester/shipper"
	"github.com/duramendb/duramen/ingester/tsdbmetrics"
	"github.com/duramendb/duramen/ingester/tsdbquery"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/internal/perminute"
	"github.com/duramendb/duramen/internal/tracing"
)

type tenantState uint8

const (
	tenantClosed tenantState = iota
	tenantOpening
	tenantOpen
	tenantReopening // neither written nor read until the logs are replayed: a write failed, or the head has to be emptied
	tenantClosing
)

var tenantStateNames = [...]string{"closed", "opening", "open", "reopening", "closing"}

func (s tenantState) String() string { return tenantStateNames[s] }

const (
	// openRetry is how long a failed open stands before a request may try again.
	openRetry = 5 * time.Second
	// reopenBackoffMax bounds the pause between attempts to reopen after a failed write.
	reopenBackoffMax = 30 * time.Second
)

// tenantDB is a tenant. Its TSDB is opened on demand, closed when it idles and reopened after a failed write. Each open begins an
// instance with an epoch of its own.
type tenantDB struct {
	id, dir     string
	ing         *Ingester
	metadata    metadataStore
	rate        perminute.Counter // of samples that senders write
	ruleRate    perminute.Counter // of results of rules
	retentionAt atomic.Int64      // when a closed tenant is opened to delete old blocks, ms; 0: never
	// shippedUpTo is the last result of oldestUnshipped: everythingShipped for a new tenant, 0 for one that was found on disk, and 0
	// from a failed write until the next open.
	shippedUpTo atomic.Int64
	blocks      *shipper.LocalBlocks // what is known of its blocks; only opens, of which there is one at a time, set it
	inventory   inventoryFile
	// unsynced is set when a sync of the logs failed, until an open wrote their newest segments anew.
	unsynced atomic.Bool

	mu       sync.Mutex
	changed  chan struct{} // closed when what follows changes; nil while nobody waits for that
	state    tenantState
	instance *tsdbInstance // set while open
	handles  int           // users of instance; it is closed when there are none
	openErr  error         // why the last open failed
	retryAt  time.Time     // no request tries to open before
	stopped  bool          // the ingester stops: no new handle, no new open
}

// tsdbInstance is a tenant's TSDB from an open to its close. Its users hold a handle.
type tsdbInstance struct {
	tenant    *tenantDB
	db        *tsdb.DB
	tsdbEpoch uint64
	queriers  *tsdbquery.Opener
	blocks    *shipper.LocalBlocks
	report    recovery.Report
	// blocksAtOpen are the blocks in the inventory record that the open has found. It knows which of them
	// were shipped before the manifest has been read.
	blocksAtOpen []inventoryBlock
	logID        string // see inventoryRecord.LogID

	// ending is cancelled by end when the TSDB has to close, so that uploads release their handles and writes can go on.
	ending context.Context //nolint:containedctx // it is the instance's own
	end    context.CancelFunc

	// lastAppend is when a push last stored something, in milliseconds since the Unix epoch; at first when it was opened.
	lastAppend atomic.Int64
	lastFlush  atomic.Int64
	storedCounts
	// maxTime is the largest timestamp stored in order. The head's own maximum moves by truncation, too.
	maxTime atomic.Int64
	// lossUnrecorded is set while a loss is known neither to the manifest nor to other replicas.
	lossUnrecorded atomic.Bool
	// oooPending is set when something was stored out of order since the last out-of-order cut.
	oooPending        atomic.Bool
	compactionWanted  atomic.Bool
	compactionRetryAt atomic.Int64

	// compactLock is held through a cut and while limits change. compacting says that it is a cut.
	compactLock chan struct{}
	compacting  atomic.Bool
	// shipLock is held while blocks are shipped. Both locks are channels because waiting for them ends with the context.
	shipLock chan struct{}

	// appendMu is held from AppenderV2 to Commit: two appenders at a time could make Commit drop what Append took.
	appendMu        sync.Mutex
	broken          error // a write failed: nothing more is written in this instance
	push            pusher
	counters        *tsdbmetrics.Metrics
	limitsEpoch     uint64
	hasExemplarRing bool  // the exemplar ring is allocated
	minValidTime    int64 // below this everything is out of order; the head's own value can fall
	lowestSinceCut  int64 // the smallest timestamp stored in order since a cut last held appendMu
	// logsRecorded is set while the inventory record demands the logs.
	logsRecorded bool
	// lastFarFuture is when a sample far ahead of the clock was last accepted because the clock is untrusted.
	lastFarFuture time.Time
}

// acquire returns the tenant's present instance and takes a handle on it; release gives it back. It opens the TSDB when it
// is closed and waits for that, until ctx ends. An error is of kind Unavailable unless the TSDB cannot be opened.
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
		case t.state == tenantReopening:
			return nil, unavailable(errReopening, time.Second)
		case t.state == tenantClosed:
			if wait := t.retryAt.Sub(t.ing.now()); t.openErr != nil && wait > 0 {
				return nil, unavailable(fmt.Errorf("tenant cannot be opened: %w", t.openErr), wait)
			}
			t.state = tenantOpening
			t.ing.tenants.spawn(t.open)
		}
		_, span := tracing.Start(ctx, "ingester.wait_for_tenant") // its log is replayed
		err := t.await(ctx, func() bool { return t.state != tenantOpening && t.state != tenantClosing })
		span.End()
		if err != nil {
			return nil, errkind.Wrap(errkind.Unavailable, fmt.Errorf("wait for tenant to open: %w", err))
		}
	}
}

// tryAcquire takes a handle only when the TSDB is open.
func (t *tenantDB) tryAcquire() *tsdbInstance {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.stopped || t.state != tenantOpen {
		return nil
	}
	t.handles++
	return t.instance
}

// release gives a handle back. Call it once for each acquire.
func (l *tsdbInstance) release() {
	t := l.tenant
	t.mu.Lock()
	defer t.mu.Unlock()
	t.handles--
	t.wakeWaiting()
}

// await returns when condition holds, or with an error when ctx ends before. The caller holds mu, which is free meanwhile.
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

// wakeWaiting has all calls of await look again. The caller holds mu.
func (t *tenantDB) wakeWaiting() {
	if t.changed != nil {
		close(t.changed)
		t.changed = nil
	}
}

func (t *tenantDB) endTransition(s tenantState, l *tsdbInstance, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.state, t.instance, t.openErr = s, l, err
	if err != nil {
		t.retryAt = t.ing.now().Add(openRetry)
	}
	t.wakeWaiting()
	if l != nil && t.unsynced.Load() { // a sync failed while there was no instance to end
		t.restart(l, func(context.Context) error { return l.close() })
	}
}

// open is the work behind tenantOpening.
func (t *tenantDB) open(ctx context.Context) {
	// An open TSDB holds its descriptors for hours, so it must not take the last ones.
	var l *tsdbInstance
	err := fsutil.RequireDescriptors()
	if err == nil {
		l, err = t.openTSDB(ctx)
	}
	if err != nil {
		t.ing.log.Error("tenant not opened", "tenant", t.id, "err", err)
		t.endTransition(tenantClosed, nil, err)
		return
	}
	t.endTransition(tenantOpen, l, nil)
	wake(t.ing.shipWake) // to learn which of its blocks are listed
}

func (t *tenantDB) openTSDB(ctx context.Context) (*tsdbInstance, error) {
	ing, limits := t.ing, t.ing.limits
	if err := t.createFolder(); err != nil {
		return nil, fmt.Errorf("open tenant %s: %w", t.id, err)
	}
	if err := beginLogs(t.dir); err != nil {
		return nil, err
	}
	if t.blocks == nil {
		blocks, err := shipper.OpenLocalBlocks(t.dir, ing.now, ing.cfg.ClockCheck, ing.cfg.BlockRetention)
		if err != nil {
			return nil, fmt.Errorf("open tenant %s: %w", t.id, err)
		}
		if err := blocks.Corruption(); err != nil {
			ing.log.Warn("record of deleted local blocks lost: older samples are read from the bucket", "tenant", t.id,
				"err", err)
		}
		t.blocks = blocks
	}
	walID, err := logID(t.dir)
	if err != nil {
		return nil, fmt.Errorf("open tenant %s: %w", t.id, err)
	}
	recordedBlocks, err := t.checkInventory(walID)
	if err != nil {
		return nil, fmt.Errorf("check inventory of tenant %s: %w", t.id, err)
	}
	gate, unsynced := &seriesGate{tenant: t.id, limits: limits}, t.unsynced.Swap(false)
	if unsynced {
		ing.wal.Forget(t.dir) // before the open, for a sync that fails meanwhile counts
	}
	epoch, exemplars := limits.Epoch(t.id), limits.MaxExemplars(t.id)
	queriers := &tsdbquery.Opener{}
	options := ing.cfg.tsdbOptions(limits.OutOfOrderWindow(t.id), exemplars, t.blocks.Deletable, gate)
	options.BlockChunkQuerierFunc = queriers.OpenBlock
	opened, err := recovery.Open(ctx, recovery.Options{
		Dir: t.dir, Log: ing.log.With("tenant", t.id), SyncFailed: unsynced, TSDB: options,
	})
	if err != nil {
		if unsynced {
			t.unsynced.Store(true)
		}
		return nil, fmt.Errorf("open tenant %s: %w", t.id, err)
	}
	// Cuts are ours: they need a barrier, and a thousand tenants must not cut at the same full hour.
	opened.DB.DisableCompactions()
	counters, err := tsdbmetrics.New(opened.Registry)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open tenant %s: %w", t.id, err), opened.DB.Close())
	}
	gate.head.Store(opened.DB.Head())
	t.blocks.SetQuarantined(opened.Report.Quarantined)
	l := &tsdbInstance{
		tenant: t, db: opened.DB, tsdbEpoch: opened.Epoch, report: opened.Report, blocks: t.blocks,
		queriers: queriers, blocksAtOpen: recordedBlocks, logID: walID,
		counters: counters, limitsEpoch: epoch, hasExemplarRing: opened.Exemplars && exemplars > 0,
		minValidTime: math.MinInt64, lowestSinceCut: math.MaxInt64,
		compactLock: make(chan struct{}, 1), shipLock: make(chan struct{}, 1),
	}
	l.ending, l.end = context.WithCancel(context.Background())
	l.lastAppend.Store(ing.now().UnixMilli())
	l.maxTime.Store(opened.DB.Head().MaxTime())
	l.oooPending.Store(opened.DB.Head().MaxOOOTime() != math.MinInt64)
	for _, b := range opened.DB.Blocks() {
		if m := b.Meta(); !m.Compaction.FromOutOfOrder() {
			l.minValidTime = max(l.minValidTime, m.MaxTime)
		}
	}
	l.push.instance = l
	if err := errors.Join(l.reportLoss(), l.recordOpen()); err != nil {
		t.inventory.unfollow()
		l.end()
		return nil, errors.Join(fmt.Errorf("open tenant %s: %w", t.id, err), opened.DB.Close())
	}
	ing.metrics.openTenants.Inc()
	if l.report.Damaged() {
		ing.metrics.damagedTenants.Inc()
	}
	return l, nil
}

// fail ends the present instance because a write or a sync failed, and another begins by replay.
func (t *tenantDB) fail(l *tsdbInstance, cause error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.restart(l, func(context.Context) error { return l.close() }) {
		t.ing.log.Error("write failed, reopening tenant", "tenant", t.id, "err", cause)
		t.ing.metrics.reopens.Inc()
	}
}

// restart has the TSDB closed by closeOld once all handles are released, and opened again. It returns at once, false when the
// instance is over already. The caller holds mu.
func (t *tenantDB) restart(l *tsdbInstance, closeOld func(context.Context) error) bool {
	if t.instance != l || t.state != tenantOpen || t.stopped {
		return false
	}
	t.state = tenantReopening
	t.shippedUpTo.Store(0) // the last look may be older than what was acknowledged since, and nobody can look now
	l.end()
	t.ing.tenants.spawn(func(ctx context.Context) { t.reopen(ctx, closeOld) })
	return true
}

// waitReopened returns when the tenant is not being reopened, or ctx ends. The caller has no handle.
func (t *tenantDB) waitReopened(ctx context.Context) {
	t.mu.Lock()
	defer t.mu.Unlock()
	_ = t.await(ctx, func() bool { return t.state != tenantReopening }) // the next acquire says what is wrong
}

// reopen is the work behind tenantReopening. It tries until it succeeds or the ingester stops.
func (t *tenantDB) reopen(ctx context.Context, closeOld func(context.Context) error) {
	t.mu.Lock()
	_ = t.await(context.Background(), func() bool { return t.handles == 0 })
	t.mu.Unlock()
	if err := closeOld(ctx); err != nil {
		t.ing.log.Warn("tenant closed with errors before reopening", "tenant", t.id, "err", err)
	}
	for pause := time.Second; ; pause = min(2*pause, reopenBackoffMax) {
		t.ing.tenants.replays <- struct{}{}
		l, err := t.openTSDB(ctx)
		<-t.ing.tenants.replays
		if err == nil {
			t.ing.log.Info("tenant reopened", "tenant", t.id)
			t.endTransition(tenantOpen, l, nil)
			wake(t.ing.shipWake) // as after open
			return
		}
		t.ing.log.Error("tenant not reopened", "tenant", t.id, "err", err)
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			t.endTransition(tenantClosed, nil, err)
			return
		}
	}
}

// closeIdle closes the TSDB when idle says so and nobody uses it. Nothing of it needs the next start's replay.
func (t *tenantDB) closeIdle(l *tsdbInstance, idle func() bool) error {
	t.mu.Lock()
	if t.instance != l || t.state != tenantOpen || t.handles > 0 || t.stopped || !idle() {
		t.mu.Unlock()
		return nil
	}
	t.state = tenantClosing
	t.mu.Unlock()
	t.metadata.forget()
	err := l.closeClean()
	if err == nil {
		err = t.discardLogs()
	}
	if err == nil {
		err = os.RemoveAll(discardedDir(t.dir))
	}
	t.shippedUpTo.Store(everythingShipped)
	t.endTransition(tenantClosed, nil, nil)
	return err
}

// stop ends the tenant's part in the process: it waits for what is under way and for all handles, then closes the TSDB.
// The logs keep what is not in a block.
func (t *tenantDB) stop() error {
	t.mu.Lock()
	t.stopped = true
	_ = t.await(context.Background(), func() bool {
		return t.handles == 0 && (t.state == tenantOpen || t.state == tenantClosed)
	})
	l := t.instance
	t.mu.Unlock()
	if l == nil {
		return nil
	}
	defer t.endTransition(tenantClosed, nil, nil)
	return l.closeClean()
}

func (l *tsdbInstance) close() error {
	l.tenant.inventory.unfollow()
	l.end()
	l.tenant.ing.metrics.openTenants.Dec()
	if l.report.Damaged() {
		l.tenant.ing.metrics.damagedTenants.Dec()
	}
	return l.db.Close()
}

// closeClean closes the TSDB and records that nothing is to be repaired, if so.
func (l *tsdbInstance) closeClean() error {
	record, recordErr := l.finalRecord()
	err := l.close()
	if err == nil && l.broken == nil && !l.tenant.unsynced.Load() {
		err = recovery.MarkClean(l.tenant.dir)
		if recordErr == nil {
			recordErr = fsutil.WriteJSON(l.tenant.inventory.path, record)
		}
	}
	l.tenant.logRefreshFailure(recordErr)
	if err != nil {
		return fmt.Errorf("close tenant %s: %w", l.tenant.id, err)
	}
	return nil
}
