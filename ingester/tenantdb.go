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
	"golang.org/x/time/rate"

	"github.com/duramendb/duramen/ingester/activeseries"
	"github.com/duramendb/duramen/ingester/deletions"
	"github.com/duramendb/duramen/ingester/metadata"
	"github.com/duramendb/duramen/ingester/origins"
	"github.com/duramendb/duramen/ingester/recovery"
	"github.com/duramendb/duramen/ingester/serieslimit"
	"github.com/duramendb/duramen/ingester/shipper"
	"github.com/duramendb/duramen/ingester/tsdbmetrics"
	"github.com/duramendb/duramen/ingester/tsdbquery"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/internal/perminute"
	"github.com/duramendb/duramen/internal/tracing"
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
	// retentionAt is the time at which the closed tenant is opened to delete expired blocks, in
	// milliseconds, or 0 for never.
	retentionAt atomic.Int64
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
	inventory   inventoryFile
	// sealing is set from beginSeal until the first attempt to reopen the TSDB has ended. mu guards changes.
	sealing atomic.Bool
	// unsynced is set after a failed WAL sync, until an open has rewritten the newest segments.
	unsynced atomic.Bool
	// switchingST is set while the TSDB is reopened to apply the limit start_timestamps, until the
	// first attempt has ended.
	switchingST atomic.Bool
	// disableSTFailedAt is when flushStartTimestamps last failed, in milliseconds.
	disableSTFailedAt atomic.Int64
	// empty is the tenant's coverage while the ingester has none of its samples, and nil otherwise. It
	// is set when the idle TSDB closes, and cleared by the next write. A read that reopens the TSDB does
	// not clear it. Only tenantSet.setEmpty may change it.
	empty atomic.Pointer[ingesterapi.Coverage]
	// blockLimitLog throttles logBlockLimit, and deferredLog throttles recordDeferred.
	blockLimitLog, deferredLog rate.Sometimes

	mu       sync.Mutex
	changed  chan struct{} // closed when the fields below change; nil without waiters
	state    tenantState
	instance *tsdbInstance // set while the TSDB is open
	handles  int           // number of users of instance; it must be 0 to close the TSDB
	openErr  error         // error of the last open
	retryAt  time.Time     // earliest time at which a request may retry the open
	stopped  bool          // true if no new handles or opens are allowed
}

// tsdbInstance is a tenant's TSDB between one open and the following close. It is reference
// counted. Callers must obtain it from tenantDB.acquire or tenantDB.tryAcquire and release it after
// use.
type tsdbInstance struct {
	tenant    *tenantDB
	db        *tsdb.DB
	tsdbEpoch uint64
	queriers  *tsdbquery.Opener
	reads     openReads
	blocks    *shipper.LocalBlocks
	report    recovery.Report
	active    activeseries.Tracker // has its own lock
	// manifestRead and checkedDeletion keep learnDeletionsBefore from repeating its bucket requests.
	manifestRead    atomic.Bool
	checkedDeletion atomic.Int64
	// blocksAtOpen holds the blocks that the inventory (the list of expected files) contained when
	// the TSDB was opened. It shows which blocks were already uploaded, until the manifest has been
	// read.
	blocksAtOpen []inventoryBlock
	logID        string // see inventoryRecord.LogID
	storesST     bool   // result of needsStartTimestamps when the TSDB was opened

	// closing is canceled by beginClose when the TSDB must close. That aborts uploads, so that they
	// release their handles and writes can resume.
	closing    context.Context //nolint:containedctx // It has the lifetime of the instance.
	beginClose context.CancelFunc

	// lastAppend is the time of the last successful push, in milliseconds since the Unix epoch.
	// Initially, it is the time of the open.
	lastAppend atomic.Int64
	lastFlush  atomic.Int64
	storedCounts
	// maxTime is the highest timestamp that was appended in order. The head's own maximum time is
	// not suitable, because truncation also raises it.
	maxTime atomic.Int64
	// lossUnrecorded is set while lost samples are neither recorded in the manifest nor covered by
	// other replicas.
	lossUnrecorded atomic.Bool
	// oooPending is set if samples were appended out of order since the last out-of-order
	// compaction.
	oooPending        atomic.Bool
	compactionWanted  atomic.Bool
	compactionRetryAt atomic.Int64

	// compactLock is held during a head compaction and while limits are applied. compacting is set
	// only during a head compaction.
	compactLock chan struct{}
	compacting  atomic.Bool
	progress    *compactionProgress
	// oooReplayed is true while the head holds out-of-order samples from a replay. compactLock guards it.
	oooReplayed bool
	oooPause    *oooPause
	onGC        *gcCallback
	// chunkFileAtOpen is the result of newestChunkFile after the replay.
	chunkFileAtOpen string
	// shipLock is held while blocks are uploaded. Both locks are channels, so that a canceled
	// context can end the wait.
	shipLock chan struct{}

	streamFilesFailing atomic.Bool // see CheckStreamFiles

	// appendMu is held from AppenderV2 until Commit, and guards the fields below. With two
	// concurrent appenders, Commit could drop samples that Append has accepted.
	appendMu    sync.Mutex
	broken      error // error of a failed write; the instance then accepts no more writes
	push        pusher
	writers     *writerWatch
	origins     *origins.History
	backfill    backfillRanges
	histograms  histogramBuffers
	counters    *tsdbmetrics.Metrics
	limiter     *serieslimit.Limiter
	limitsEpoch uint64
	exemplars   exemplarBuffer
	// minValidTime is the minimum timestamp for in-order samples. Unlike the head's own value, it
	// never decreases.
	minValidTime int64
	// lowestSinceCompaction is the lowest in-order timestamp since a head compaction last held
	// appendMu.
	lowestSinceCompaction int64
	// logsRecorded is true while the inventory (the list of expected files) includes the WAL.
	logsRecorded bool
	// lastFarFuture is the last time that a far-future sample was accepted because the clock was
	// untrusted.
	lastFarFuture time.Time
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
		case t.state == tenantReopening && t.switchingST.Load():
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
	// An open TSDB holds its file descriptors for hours, so it must not use up the last ones.
	var inst *tsdbInstance
	err := fsutil.RequireDescriptors()
	if err == nil {
		inst, err = t.openTSDB(ctx)
	}
	if err != nil {
		t.ing.log.Error("opening the TSDB of a tenant failed", "tenant", t.id, "err", err)
		t.endTransition(tenantClosed, nil, err)
		return
	}
	t.endTransition(tenantOpen, inst, nil)
	wake(t.ing.shipWake) // The shipper finds out which local blocks the manifest lists.
}

// openTSDB prepares the tenant's directory, checks it for lost data, and opens the TSDB.
func (t *tenantDB) openTSDB(ctx context.Context) (*tsdbInstance, error) {
	ing, limits := t.ing, t.ing.limits
	if err := t.createDir(); err != nil {
		return nil, fmt.Errorf("open tenant %s: %w", t.id, err)
	}
	if err := createWALDir(t.dir); err != nil {
		return nil, err
	}

	if t.blocks == nil {
		blocks, err := shipper.OpenLocalBlocks(t.dir, ing.now, ing.opts.ClockCheck, ing.cfg.LocalRetentionPeriod)
		if err != nil {
			return nil, fmt.Errorf("open the TSDB of tenant %s: %w", t.id, err)
		}
		if err := blocks.Corruption(); err != nil {
			ing.log.Warn(
				"file that tracks deleted local blocks is corrupt; queries will read older samples from the bucket "+
					"instead of this ingester",
				"tenant", t.id, "err", err)
		}
		t.blocks = blocks
	}

	if err := t.openDeletions(); err != nil {
		return nil, err
	}

	walID, err := logID(t.dir)
	if err != nil {
		return nil, fmt.Errorf("open the TSDB of tenant %s: %w", t.id, err)
	}
	recorded, err := t.checkInventory(walID)
	if err != nil {
		return nil, fmt.Errorf("failed to check the directory of tenant %s for missing files: %w", t.id, err)
	}

	limiter := serieslimit.New(t.id, limits, ing.now)
	unsynced := t.unsynced.Swap(false)
	if unsynced {
		// Clear the error before the open, so that a sync that fails during the open is not
		// forgotten.
		ing.wal.Forget(t.dir)
	}

	epoch, exemplars := limits.Epoch(t.id), limits.MaxExemplars(t.id)
	queriers := &tsdbquery.Opener{}
	storesST := t.needsStartTimestamps()
	progress := &compactionProgress{}
	gate := &seriesGate{SeriesLifecycleCallback: limiter}
	onGC := &gcCallback{SeriesLifecycleCallback: gate, progress: progress}
	options := ing.cfg.tsdbOptions(limits.OutOfOrderTimeWindow(t.id), exemplars, t.blocks.Deletable, onGC, storesST)
	options.BlockChunkQuerierFunc = queriers.OpenBlock
	pause := &oooPause{}
	options.NewCompactorFunc = newCompactorFunc(pause, progress)
	if maxSeries, _ := limits.ConfiguredSeriesLimits(t.id); maxSeries > 0 && maxSeries <= smallTenantSeries {
		options.StripeSize = smallStripeSize
	}
	opened, err := recovery.Open(ctx, recovery.Options{
		Dir: t.dir, Log: ing.log.With("tenant", t.id), SyncFailed: unsynced, TSDB: options,
		Snapshot: recorded.Snapshot,
	})
	if err != nil {
		if unsynced {
			t.unsynced.Store(true)
		}
		return nil, fmt.Errorf("open tenant %s: %w", t.id, err)
	}
	if recorded.Snapshot != "" {
		t.reportSnapshot(opened)
	}

	// The ingester schedules head compactions itself. They must be coordinated with appends, and a
	// thousand tenants must not compact at the same time.
	opened.DB.DisableCompactions()
	counters, err := tsdbmetrics.New(opened.Registry)
	if err == nil {
		err = limiter.Start(ctx, opened.DB.Head())
	}
	var chunkFile string
	if err == nil {
		chunkFile, err = newestChunkFile(t.dir)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open tenant %s: %w", t.id, err), opened.DB.Close())
	}

	t.blocks.SetQuarantined(opened.Report.Quarantined)

	inst := &tsdbInstance{
		tenant: t, db: opened.DB, tsdbEpoch: opened.Epoch, report: opened.Report, blocks: t.blocks,
		queriers: queriers, blocksAtOpen: recorded.Blocks, logID: walID, storesST: storesST,
		counters: counters, limitsEpoch: epoch,
		minValidTime: math.MinInt64, lowestSinceCompaction: math.MaxInt64, oooPause: pause,
		onGC: onGC, progress: progress, chunkFileAtOpen: chunkFile, limiter: limiter,
		compactLock: make(chan struct{}, 1), shipLock: make(chan struct{}, 1),
	}

	inst.closing, inst.beginClose = context.WithCancel(context.Background())
	inst.lastAppend.Store(ing.now().UnixMilli())
	inst.maxTime.Store(opened.DB.Head().MaxTime())
	inst.oooReplayed = opened.DB.Head().MaxOOOTime() != math.MinInt64
	inst.oooPending.Store(inst.oooReplayed)
	for _, b := range opened.DB.Blocks() {
		if m := b.Meta(); !m.Compaction.FromOutOfOrder() {
			inst.minValidTime = max(inst.minValidTime, m.MaxTime)
		}
	}
	inst.push.instance = inst
	inst.writers = newWriterWatch(inst)
	gate.push = &inst.push

	err = errors.Join(inst.openExemplarBuffer(ctx, opened.MaxExemplars), inst.reportLoss(), inst.recordOpen())
	if err != nil {
		inst.exemplars.charge.Release()
		t.inventory.detach()
		inst.beginClose()
		return nil, errors.Join(fmt.Errorf("open tenant %s: %w", t.id, err), opened.DB.Close())
	}

	inst.openOrigins()
	t.trackStartTimestamps(storesST && limits.StartTimestamps(t.id))
	ing.oldBlocks.recount(inst)
	ing.metrics.openTenants.Inc()
	if inst.report.HasCorruption() {
		ing.metrics.corruptTenants.Inc()
	}
	return inst, nil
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
		t.switchingST.Store(false)
		if err == nil {
			t.ing.log.Info("TSDB of tenant reopened", "tenant", t.id)
			t.endTransition(tenantOpen, inst, nil)
			wake(t.ing.shipWake) // As in open, let the shipper read the manifest.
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

// close closes the TSDB without marking the shutdown as clean, so the next open checks the WAL and
// the blocks as it does after a crash.
func (inst *tsdbInstance) close() error {
	inst.tenant.inventory.detach()
	inst.beginClose()
	inst.tenant.ing.oldBlocks.set(inst, oldBlocks{})
	inst.writers.detector.Close()
	inst.origins.Close()
	inst.exemplars.charge.Release()
	inst.tenant.ing.metrics.openTenants.Dec()
	if inst.report.HasCorruption() {
		inst.tenant.ing.metrics.corruptTenants.Dec()
	}
	return recovery.Close(inst.db)
}

// closeClean closes the TSDB and records on disk that the shutdown was clean, which speeds up the
// next start. It also saves a list of the tenant's files, so that missing files can be detected
// later. Both records are skipped if a write or sync has failed.
func (inst *tsdbInstance) closeClean() error {
	record, recordErr := inst.finalRecord()
	err := inst.close()
	if err == nil && inst.broken == nil && !inst.tenant.unsynced.Load() {
		err = recovery.MarkClean(inst.tenant.dir)
		if recordErr == nil {
			record.Snapshot = inst.writeSnapshot()
			recordErr = fsutil.WriteJSON(inst.tenant.inventory.path, record)
		}
	}

	inst.tenant.logRefreshFailure(recordErr)
	if err != nil {
		return fmt.Errorf("close the TSDB of tenant %s: %w", inst.tenant.id, err)
	}
	return nil
}
