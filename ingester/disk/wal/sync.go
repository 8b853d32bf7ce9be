package wal

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/tracing"
)

// syncPeriod is how often the WAL is synced to disk in the background.
const syncPeriod = time.Second

// SyncerOptions configure a Syncer.
type SyncerOptions struct {
	// Dir is the directory that holds the directories of all tenants.
	Dir string
	// OnCommit makes Committed wait for a sync. Otherwise the logs are synced once per second.
	OnCommit bool
	// OnError is called with the directories of the tenants whose logs could not be synced. It must
	// not block, and it must cause the tenants to be reopened with RepairOptions.SyncFailed.
	OnError func(tenantDirs []string, err error)
	// Observe, if set, is called before each periodic sync. It returns further tenant directories to
	// sync, and a function to call once they are durable.
	Observe func() (tenantDirs []string, synced func())
	// SyncVolume replaces the system call that syncs the volume of Dir, if it is set.
	SyncVolume func(dir *os.File) error
}

// Syncer makes the WALs of all tenants durable. Prometheus has no API to sync a WAL after a commit,
// so Syncer syncs the whole volume. It is safe for concurrent use.
//
// A failed sync is never retried. The kernel drops the pages that it could not write and reports
// the error only once, so a retry would succeed although data is lost. Instead, Syncer passes the
// affected tenants to SyncerOptions.OnError.
type Syncer struct {
	opts     SyncerOptions
	log      *slog.Logger
	ticks    <-chan time.Time // set by tests; if nil, Run uses a ticker of syncPeriod
	seconds  prometheus.Histogram
	failures prometheus.Counter

	// syncLock is held during a sync, and guards volume. It is a channel so that a canceled context
	// can end the wait.
	syncLock chan struct{}
	volume   *os.File // SyncerOptions.Dir; open between Open and Close

	mu     sync.Mutex
	next   *syncRound
	failed map[string]error // sync errors by tenant directory, kept until Forget
}

// syncRound is a group of WAL commits that are flushed to disk together by one file system sync.
type syncRound struct {
	tenants map[string]struct{} // directories of the tenants that committed since the previous sync started
	done    bool                // true once a sync has taken this round; guarded by Syncer.syncLock
}

func newSyncRound() *syncRound { return &syncRound{tenants: map[string]struct{}{}} }

// NewSyncer returns a Syncer, which flushes WAL writes to disk. The caller must call Open before
// the first TSDB commit, and must call Run after Open.
func NewSyncer(opts SyncerOptions, log *slog.Logger, reg prometheus.Registerer) *Syncer {
	if opts.SyncVolume == nil {
		opts.SyncVolume = syncfs
	}
	return &Syncer{
		opts: opts, log: log,
		seconds: promauto.With(reg).NewHistogram(prometheus.HistogramOpts{
			Name:    "duramen_ingester_wal_sync_duration_seconds",
			Help:    "Duration of WAL syncs in seconds.",
			Buckets: prometheus.ExponentialBuckets(0.0005, 4, 9),
		}),
		failures: promauto.With(reg).NewCounter(prometheus.CounterOpts{
			Name: "duramen_ingester_wal_sync_failures_total",
			Help: "Total number of failed WAL syncs. Any increase means that the disk is losing data and must " +
				"be replaced.",
		}),
		syncLock: make(chan struct{}, 1), next: newSyncRound(), failed: map[string]error{},
	}
}

// Committed tells the Syncer that samples were written to the WAL in tenantDir. It must be called
// before the write is acknowledged to the client. That includes writes of only duplicate samples,
// because the first copy may not be on disk yet.
//
// If SyncerOptions.OnCommit is set, Committed waits until the samples are on disk, and concurrent
// callers share one sync. Otherwise it only marks the WAL for the next periodic sync.
//
// If Committed returns an error, the samples may not be on disk and must not be acknowledged. The
// error is an errkind.Unavailable error. Unless ctx was canceled, the OnError callback has been
// called.
func (w *Syncer) Committed(ctx context.Context, tenantDir string) error {
	w.mu.Lock()
	round := w.next
	round.tenants[tenantDir] = struct{}{}
	w.mu.Unlock()
	if !w.opts.OnCommit {
		return nil
	}

	_, span := tracing.Start(ctx, "ingester.wal_sync")
	defer span.End()
	select {
	case w.syncLock <- struct{}{}:
	case <-ctx.Done():
		return errkind.Wrap(errkind.Unavailable, fmt.Errorf("sync WAL of %s: %w", tenantDir, context.Cause(ctx)))
	}
	if !round.done { // The first waiter syncs for the whole round.
		w.sync()
	}
	<-w.syncLock

	w.mu.Lock()
	err := w.failed[tenantDir]
	w.mu.Unlock()
	if err != nil {
		// Report the failure again, because the tenant may have been reopening when the sync
		// failed.
		w.opts.OnError([]string{tenantDir}, err)
	}
	return errkind.Wrap(errkind.Unavailable, err)
}

// Forget clears the error that was recorded when syncing a tenant's WAL to disk failed. Call it
// after reopening the tenant's TSDB and before committing new samples.
func (w *Syncer) Forget(tenantDir string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.failed, tenantDir)
}

// Open opens the data directory, which the Syncer needs in order to flush the file system to disk.
// Open must be called before the first TSDB commit, because the kernel reports a failed disk write
// only through file descriptors that were open when it failed.
func (w *Syncer) Open() (err error) {
	if w.volume, err = os.Open(w.opts.Dir); err != nil {
		return fmt.Errorf("failed to open the data directory for syncing WALs to disk: %w", err)
	}
	return nil
}

// Close releases the directory handle that is used to sync the WALs to disk. The Committed method
// must not be called afterwards.
func (w *Syncer) Close() error {
	if w.volume == nil {
		return nil
	}
	return w.volume.Close()
}

// Run syncs the WAL volume to disk once per second, and a last time when ctx is canceled.
//
// Run is needed even if every commit syncs the WAL (SyncerOptions.OnCommit), because it also syncs
// the additional tenant directories that the caller requests through SyncerOptions.Observe.
func (w *Syncer) Run(ctx context.Context) error {
	ticks := w.ticks
	if ticks == nil {
		ticker := time.NewTicker(syncPeriod)
		defer ticker.Stop()
		ticks = ticker.C
	}

	for ended := false; !ended; {
		select {
		case <-ctx.Done():
			ended = true
		case <-ticks:
		}
		w.periodicSync()
	}
	return nil
}

// periodicSync syncs the WAL volume to disk once. If the SyncerOptions.Observe callback is set, the
// sync also covers the tenant directories that the callback returns.
func (w *Syncer) periodicSync() {
	var dirs []string
	synced := func() {}
	if w.opts.Observe != nil {
		dirs, synced = w.opts.Observe()
	}

	w.syncLock <- struct{}{}
	w.mu.Lock()
	for _, dir := range dirs {
		w.next.tenants[dir] = struct{}{}
	}
	w.mu.Unlock()
	ok := w.sync()
	<-w.syncLock

	if ok {
		synced()
	}
}

// sync flushes all earlier WAL commits to disk. On failure, it calls the OnError callback with the
// tenants that may have lost samples, and returns false. The caller must hold syncLock.
func (w *Syncer) sync() (ok bool) {
	w.mu.Lock()
	round := w.next
	w.next = newSyncRound()
	w.mu.Unlock()
	round.done = true
	if len(round.tenants) == 0 {
		return true
	}

	begin := time.Now()
	err := w.opts.SyncVolume(w.volume)
	w.seconds.Observe(time.Since(begin).Seconds())
	if err == nil {
		return true
	}

	err = fmt.Errorf("failed to sync the file system that contains %s to disk: %w", w.opts.Dir, err)
	w.mu.Lock()
	maps.Copy(round.tenants, w.next.tenants) // The lost pages may include commits that arrived during the sync.
	tenants := slices.Sorted(maps.Keys(round.tenants))
	for _, dir := range tenants {
		w.failed[dir] = err
	}
	w.mu.Unlock()

	w.failures.Inc()
	w.log.Error("WAL sync failed", "tenants", len(tenants), "err", err)
	w.opts.OnError(tenants, err)
	return false
}

// SyncVolume makes all files and directory entries on the volume of dir durable.
func SyncVolume(dir string) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(syncfs(f), f.Close())
}
