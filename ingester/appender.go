package ingester

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/prometheus/config"
	"github.com/prometheus/prometheus/tsdb"

	"github.com/duramendb/duramen/ingester/disk/recovery"
	"github.com/duramendb/duramen/ingester/head/activeseries"
	"github.com/duramendb/duramen/ingester/head/samplesums"
	"github.com/duramendb/duramen/ingester/head/serieslimit"
	"github.com/duramendb/duramen/ingester/head/tsdbmetrics"
	"github.com/duramendb/duramen/ingester/origins"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/tracing"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// appender owns all writes to the head of one TSDB. Its other users, such as the head compactor, call its methods
// and never take its lock.
type appender struct {
	inst   *tsdbInstance
	tenant *tenantDB
	db     *tsdb.DB

	// lastAppend is the time of the last successful push, in milliseconds since the Unix epoch.
	// Initially, it is the time of the open, unless the tenant was parked.
	lastAppend atomic.Int64
	// maxTime is the highest timestamp that was appended in order. The head's own maximum time is
	// not suitable, because truncation also raises it.
	maxTime atomic.Int64
	// stride is the longest new time range of a recent commit, in milliseconds. strideAt is maxTime after it.
	stride   atomic.Int64
	strideAt int64
	// newestRejected is the highest timestamp that a series limit has rejected. shortOfMemoryAt is the last time
	// at which the cause was the ingester's memory.
	newestRejected, shortOfMemoryAt atomic.Int64
	// oooPending is set if samples were appended out of order since the last out-of-order
	// compaction.
	oooPending         atomic.Bool
	storedCounts       storedCounts
	sums               *samplesums.Recorder // nil on a single node
	streamFilesFailing atomic.Bool          // see CheckStreamFiles

	// mu is held from AppenderV2 until Commit, and guards the fields below. With two concurrent
	// TSDB appenders, Commit could drop samples that Append has accepted.
	mu          sync.Mutex
	broken      error // error of a failed write; the appender then accepts no more writes
	push        pusher
	writers     *writerWatch
	origins     *origins.History
	backfill    backfillRanges
	histograms  histogramBuffers
	counters    *tsdbmetrics.Metrics
	limiter     *serieslimit.Limiter
	limitsEpoch uint64
	window      time.Duration // the tenant's out-of-order window at limitsEpoch
	// outOfOrder is true once the TSDB has that window. Many tenants never need it. See requireOutOfOrder.
	outOfOrder bool
	exemplars  exemplarBuffer
	// minValidTime is the minimum timestamp for in-order samples. Unlike the head's own value, it
	// never decreases.
	minValidTime int64
	// lowestSinceCompaction is the lowest in-order timestamp since a step of a head compaction began.
	lowestSinceCompaction int64
	// logsRecorded is true while the inventory (the list of expected files) includes the WAL.
	logsRecorded bool
	// lastFarFuture is the last time that a far-future sample was accepted because the clock was
	// untrusted.
	lastFarFuture time.Time
}

// open prepares the appender for the first push. The caller must call close, also after an error.
func (a *appender) open(ctx context.Context, inst *tsdbInstance, opened *recovery.Result) (err error) {
	head := inst.db.Head()
	a.inst, a.db, a.push.appender, a.outOfOrder = inst, inst.db, a, opened.OutOfOrder
	a.minValidTime, a.lowestSinceCompaction = math.MinInt64, math.MaxInt64
	for _, b := range a.db.Blocks() {
		if m := b.Meta(); !m.Compaction.FromOutOfOrder() {
			a.minValidTime = max(a.minValidTime, m.MaxTime)
		}
	}
	a.lastAppend.Store(a.tenant.ing.now().UnixMilli())
	if parked := a.tenant.parked.Load(); parked != nil {
		a.lastAppend.Store(parked.lastAppend)
	}
	a.maxTime.Store(head.MaxTime())
	a.newestRejected.Store(math.MinInt64)
	a.oooPending.Store(head.MaxOOOTime() != math.MinInt64)
	a.writers = newWriterWatch(inst)
	a.openOrigins()
	a.openSums()

	if a.counters, err = tsdbmetrics.New(opened.Registry); err != nil {
		return err
	}
	return errors.Join(a.limiter.Start(ctx, head), a.exemplars.open(ctx, a.tenant, a.db, opened.MaxExemplars))
}

// close releases the memory that the appender has charged to its tenant.
func (a *appender) close() {
	a.writers.detector.Close()
	a.origins.Close()
	a.exemplars.charge.Release()
}

// truncationWait limits how long a push waits for a head compaction to finish. The wait must be
// short, because later pushes meanwhile pile up in a buffer that all tenants share.
const truncationWait = time.Second

// append appends a batch of samples to the TSDB and commits it. It holds appender.mu throughout, so
// that a tenant has only one open appender at a time.
func (a *appender) append(ctx context.Context, b *ingesterapi.Batch, r *ingesterapi.PushResult) error {
	a.lockTraced(ctx)
	defer a.mu.Unlock()
	_, span := tracing.Start(ctx, "ingester.append")
	defer span.End()

	if a.broken != nil {
		return unavailable(errReopening, time.Second)
	}
	if err := a.applyLimits(); err != nil {
		return errkind.Wrap(errkind.Unavailable, err)
	}
	deletions := a.tenant.deletions.State()
	if err := a.inst.corrections.admit(ctx, b, deletions); err != nil {
		return err
	}
	if err := a.admitBackfill(b); err != nil {
		return err
	}
	if !a.logsRecorded {
		if err := a.tenant.inventory.recordLogs(a.inst); err != nil {
			return a.fail(
				fmt.Errorf("failed to save the list of WAL segments, which is used to detect lost files: %w", err))
		}
		a.logsRecorded = true
	}

	p := &a.push
	p.begin(ctx, b, r)
	defer p.end()
	r.LastDeletion = deletions.Newest.CreatedAt
	newest := a.maxTime.Load()
	if err := p.prepareOrigins(); err != nil {
		r.Reset()
		return err
	}
	err := p.run()
	p.checkOrigins()
	if err == nil {
		a.writers.observe(b, r)
		// A tenant whose writes are rejected must become idle, because that frees its memory. A sender repeats a
		// deferred request and sends nothing newer.
		if a.maxTime.Load() > newest || len(r.Rejected) == 0 ||
			r.Floats+r.Histograms > 0 && !slices.ContainsFunc(r.Rejected, isDeferred) {
			a.lastAppend.Store(a.tenant.ing.now().UnixMilli())
		}
		return nil
	}

	r.Reset()
	if errors.Is(err, errFutureSamples) {
		a.tenant.resetHead(a.inst)
	}
	return err
}

// blockedByCompaction reports whether an append failed only because of a running head compaction.
func blockedByCompaction(err error) bool {
	return errors.Is(err, errTruncating) || errors.Is(err, errOOOPaused) || errors.Is(err, errNoWindowYet)
}

// appendAgain repeats an append that a head compaction has blocked with err. It waits at most truncationWait.
// Part of the batch may be committed. Appending it again is safe, because stored samples count as a success.
func (a *appender) appendAgain(
	ctx context.Context, b *ingesterapi.Batch, r *ingesterapi.PushResult, err error,
) error {
	wait, cancel := context.WithTimeout(ctx, truncationWait)
	defer cancel()
	for errors.Is(err, errOOOPaused) {
		if a.inst.compactor.oooPause.wait(wait); wait.Err() != nil {
			return unavailable(err, time.Second)
		}
		err = a.append(ctx, b, r)
	}
	if !blockedByCompaction(err) {
		return err
	}

	release, waitErr := a.inst.compactor.exclude(wait)
	if waitErr != nil {
		return unavailable(err, time.Second)
	}
	defer release()
	a.betweenAppends(func() { err = a.configure(a.window, true) }) // The push cannot take the lock again.
	if err != nil {
		return errkind.Wrap(errkind.Unavailable, err)
	}
	return a.append(ctx, b, r)
}

// fail handles a failed WAL write. It makes the TSDB reject all further writes, because the WAL can
// no longer be trusted, and starts to reopen the TSDB. The caller must hold appender.mu.
func (a *appender) fail(err error) error {
	a.broken = err
	a.tenant.fail(a.inst, err)
	return unavailable(err, time.Second)
}

// lockTraced locks appender.mu. If another write request or a head compaction holds the lock,
// lockTraced records the waiting time as a tracing span.
func (a *appender) lockTraced(ctx context.Context) {
	if a.mu.TryLock() {
		return
	}
	_, span := tracing.Start(ctx, "ingester.wait_for_lock")
	a.mu.Lock()
	span.End()
}

// applyLimits reconfigures the TSDB if the tenant's limits have changed. During a head compaction, it
// does nothing, and a later push applies the change. The caller must hold a.mu.
func (a *appender) applyLimits() error {
	limits := a.tenant.ing.limits.For(a.tenant.id)
	if limits.Epoch == a.limitsEpoch {
		return nil
	}
	a.exemplars.reserve(0)

	release := a.inst.compactor.tryExclude()
	if release == nil {
		return nil
	}
	defer release()
	if err := a.configure(limits.OutOfOrderTimeWindow, a.outOfOrder); err != nil {
		return err
	}
	a.limitsEpoch = limits.Epoch
	return nil
}

// requireOutOfOrder must precede the append of an exemplar or of an out-of-order sample. The caller must hold a.mu.
func (a *appender) requireOutOfOrder() error {
	if a.outOfOrder || a.window == 0 {
		return nil
	}
	release := a.inst.compactor.tryExclude()
	if release == nil {
		return errNoWindowYet
	}
	defer release()
	return errkind.Wrap(errkind.Unavailable, a.configure(a.window, true))
}

// configure sets a.window and a.outOfOrder, and applies them to the TSDB. The caller must hold a.mu, and must
// exclude head compactions, because Prometheus replaces its out-of-order WAL without a lock.
func (a *appender) configure(window time.Duration, outOfOrder bool) error {
	var applied int64
	if outOfOrder {
		applied = window.Milliseconds()
	}
	if err := a.db.ApplyConfig(&config.Config{StorageConfig: config.StorageConfig{
		TSDBConfig:      &config.TSDBConfig{OutOfOrderTimeWindow: applied},
		ExemplarsConfig: &config.ExemplarsConfig{MaxExemplars: a.exemplars.configured},
	}}); err != nil {
		return fmt.Errorf("failed to apply limits of tenant %s: %w", a.tenant.id, err)
	}
	a.window, a.outOfOrder = window, outOfOrder
	return a.counters.FindWBL(applied > 0)
}

// idle reports whether the tenant has had no writes for Config.IdleTimeout. Opening the TSDB counts
// as a write. Otherwise, a TSDB that a query has just reopened would be closed again immediately.
func (a *appender) idle(now time.Time) bool {
	// Use the absolute difference, because the clock may have been set back.
	return now.Sub(time.UnixMilli(a.lastAppend.Load())).Abs() >= a.tenant.ing.cfg.IdleTimeout
}

func isDeferred(r ingesterapi.Rejection) bool { return r.Reason == ingesterapi.ReasonDeferred }

// countSeries counts the series that the ring places on this ingester.
func (a *appender) countSeries(ctx context.Context, req activeseries.Request) (activeseries.Counts, error) {
	return a.limiter.Count(ctx, &a.mu, req)
}

// hasFullChunks reports whether the head may have chunks to write to a head chunk file.
func (a *appender) hasFullChunks() bool {
	return a.oooPending.Load() || a.counters.HeadChunks() > int64(a.db.Head().NumSeries())
}

// recordFlush records that the tenant's WAL is no longer needed, so that an operator can delete the
// WAL without the ingester reporting data loss. The record survives a crash. recordFlush does
// nothing unless all samples have been flushed to blocks.
func (a *appender) recordFlush() {
	a.mu.Lock()
	defer a.mu.Unlock()
	r, _ := newInventoryRecord(a.inst, a.tenant.inventory.current())
	if r.OldestInMemory != everythingShipped || a.broken != nil {
		return
	}
	a.logsRecorded = false
	a.tenant.inventory.logRefreshFailure(a.tenant.inventory.store(a.inst, r))
}
