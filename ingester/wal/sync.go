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
	"golang.org/x/sys/unix"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/tracing"
)

// syncPeriod is the interval between periodic syncs.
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
}

// Syncer makes the tenants' write logs durable, for Prometheus offers no hook to do so: it syncs their volume. A sync that
// failed is never repeated: the kernel drops the pages it could not write and reports that once, so the next call would
// succeed and prove nothing. The tenants concerned are named to OnError instead. Safe for concurrent use.
type Syncer struct {
	opts     SyncerOptions
	log      *slog.Logger
	syncfs   func(*os.File) error // a test records what it made durable
	ticks    <-chan time.Time     // nil: a ticker of syncPeriod; tests put theirs here
	seconds  prometheus.Histogram
	failures prometheus.Counter

	// running is held through a sync, and guards volume. It is a channel because waiting for it ends with the context.
	running chan struct{}
	volume  *os.File // root, from open until close

	mu     sync.Mutex
	next   *syncRound
	failed map[string]error // tenants whose logs cannot be trusted, until forget
}

// syncRound is a sync that has not begun.
type syncRound struct {
	tenants map[string]struct{} // with a Commit since the last sync began
	over    bool                // guarded by running
}

func newSyncRound() *syncRound { return &syncRound{tenants: map[string]struct{}{}} }

// NewSyncer returns a Syncer. The caller must call Open before the first commit, and then Run.
func NewSyncer(opts SyncerOptions, log *slog.Logger, reg prometheus.Registerer) *Syncer {
	return &Syncer{
		opts: opts, log: log, syncfs: syncfs,
		seconds: promauto.With(reg).NewHistogram(prometheus.HistogramOpts{
			Name: "duramen_ingester_wal_sync_seconds",
			Help: "Time to make the write logs durable: once a second with sync interval, before each answer with sync " +
				"commit. A rise means that the disk is slow; with sync commit writes wait for it.",
			Buckets: prometheus.ExponentialBuckets(0.0005, 4, 9),
		}),
		failures: promauto.With(reg).NewCounter(prometheus.CounterOpts{
			Name: "duramen_ingester_wal_sync_failures_total",
			Help: "Syncs of write logs that failed. Any rise means that the disk loses data: replace it.",
		}),
		running: make(chan struct{}, 1), next: newSyncRound(), failed: map[string]error{},
	}
}

// Committed is called after each successful Commit of the tenant in tenantDir, before its samples are acknowledged,
// and also before a batch is acknowledged because all of it was held already: the first copy may not be on disk yet.
//
// In mode interval it notes that there is something to sync. In mode commit it returns when the data of that Commit
// is on disk, sharing one sync with others that wait. An error is of kind Unavailable and means that the data may
// not be on disk: do not acknowledge. Unless ctx ended, OnError has been told.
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
	case w.running <- struct{}{}:
	case <-ctx.Done():
		return errkind.Wrap(errkind.Unavailable, fmt.Errorf("sync write log of %s: %w", tenantDir, context.Cause(ctx)))
	}
	if !round.over { // the first of those who wait syncs for all
		w.sync()
	}
	<-w.running
	w.mu.Lock()
	err := w.failed[tenantDir]
	w.mu.Unlock()
	if err != nil {
		w.opts.OnError([]string{tenantDir}, err) // once more, for it may have been reopening when the sync failed
	}
	return errkind.Wrap(errkind.Unavailable, err)
}

// Forget drops the failure of a tenant's logs. Call it before the first Commit after an open.
func (w *Syncer) Forget(tenantDir string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.failed, tenantDir)
}

// Open opens the volume, before the first Commit: the kernel reports each failed write-back of the volume once to every open
// file, and to none that is opened later.
func (w *Syncer) Open() (err error) {
	if w.volume, err = os.Open(w.opts.Dir); err != nil {
		return fmt.Errorf("open volume of the write logs: %w", err)
	}
	return nil
}

// Close closes the volume. No call of committed may follow.
func (w *Syncer) Close() error {
	if w.volume == nil {
		return nil
	}
	return w.volume.Close()
}

// Run syncs once a second until ctx ends, and once more then. In mode commit these syncs serve only observe.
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

func (w *Syncer) periodicSync() {
	var dirs []string
	synced := func() {}
	if w.opts.Observe != nil {
		dirs, synced = w.opts.Observe()
	}

	w.running <- struct{}{}
	w.mu.Lock()
	for _, dir := range dirs {
		w.next.tenants[dir] = struct{}{}
	}
	w.mu.Unlock()
	ok := w.sync()
	<-w.running

	if ok {
		synced()
	}
}

// sync makes everything committed before it durable. If that fails, it reports the tenants that may
// have lost samples to OnError and returns false. The caller holds running.
func (w *Syncer) sync() (ok bool) {
	w.mu.Lock()
	round := w.next
	w.next = newSyncRound()
	w.mu.Unlock()
	round.over = true
	if len(round.tenants) == 0 {
		return true
	}
	begin := time.Now()
	err := w.syncfs(w.volume)
	w.seconds.Observe(time.Since(begin).Seconds())
	if err == nil {
		return true
	}
	err = fmt.Errorf("sync volume of %s: %w", w.opts.Dir, err)
	w.mu.Lock()
	maps.Copy(round.tenants, w.next.tenants) // pages of these may have been among the lost ones already
	tenants := slices.Sorted(maps.Keys(round.tenants))
	for _, dir := range tenants {
		w.failed[dir] = err
	}
	w.mu.Unlock()
	w.failures.Inc()
	w.log.Error("WALs not synced", "tenants", len(tenants), "err", err)
	w.opts.OnError(tenants, err)
	return false
}

// syncfs makes the whole volume of f durable, names included. It waits for data of others on the volume, too.
func syncfs(f *os.File) error {
	for {
		if err := unix.Syncfs(int(f.Fd())); !errors.Is(err, unix.EINTR) {
			return err
		}
	}
}

// SyncVolume makes all data and names on the volume of dir durable.
func SyncVolume(dir string) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(syncfs(f), f.Close())
}
