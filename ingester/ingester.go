// Package ingester stores the recent samples of all tenants, in one Prometheus TSDB per tenant. It
// appends samples, compacts the head into blocks, uploads the blocks to the bucket, and deletes the
// local copies after their retention. It never acknowledges a sample that it has not stored, and it
// fails a query instead of returning partial data.
//
// New creates an Ingester, and Ingester.Service runs it. Ingester.Push is the write path, and
// Ingester.ChunkQuerier is the read path. Package querier merges the results with the blocks in the
// bucket.
//
// The subpackages contain the parts that do not depend on the tenant lifecycle: recovery opens a
// TSDB after a crash, wal repairs and syncs the WAL, shipper uploads blocks, tsdbquery reads
// series, serieslimit enforces the series limits, deletions orders series deletions and samples, and
// tsdbmetrics reads the TSDB's counters.
//
// Each open TSDB is a tsdbInstance. Its appender stores a sample in the head, its headCompactor moves the sample
// into a block, and its uploader copies that block to the bucket. The type maintenance schedules the last two.
//
// Locks must be acquired in this order: headCompactor.lock, appender.mu, tenantDB.mu. A holder of appender.mu
// may only try to acquire headCompactor.lock.
//
// A manifest is the versioned list of a tenant's blocks and series deletions in the bucket.
package ingester

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/ingester/disk/wal"
	"github.com/duramendb/duramen/ingester/shipper"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/tenant"
)

// Catalog provides access to the manifests, which list each tenant's blocks in the bucket.
// *manifest.Owner implements it.
type Catalog interface {
	shipper.Catalog
	// RecordLostRange records a time range with lost samples, so that queries over it return a
	// warning.
	RecordLostRange(ctx context.Context, tenant string, l manifest.LostRange) error
	// Refresh reads the newest manifest from the bucket.
	Refresh(ctx context.Context, tenant string) (*manifest.Manifest, error)
	// Summary returns the manifest in memory, or nil. The result may lack its blocks.
	Summary(tenant string) *manifest.Manifest
	// NewestVersion returns the newest manifest version that is known without reading the bucket,
	// or 0.
	NewestVersion(tenant string) uint64
}

// Ingester stores the recent samples of all tenants. It is safe for concurrent use.
//
// Its own methods are the lifecycle, the write path and the health checks. The embedded parts provide the others.
type Ingester struct {
	reader
	flusher
	reporter

	cfg     Config
	opts    Options
	catalog Catalog
	limits  tenant.LimitsSource
	now     func() time.Time
	log     *slog.Logger
	metrics *metrics

	blockLimit       int           // local blocks that a tenant can reach by writing old samples
	minEarlySeries   int           // the constant of the same name, except in tests
	minSnapshotBytes int64         // the constant of the same name, except in tests
	baseSampleBytes  int64         // the constant of the same name, except in tests
	maxReadOverlap   time.Duration // the constant of the same name, except in tests

	tenants         *tenantSet
	maintenance     *maintenance
	wal             *wal.Syncer
	free            *freeSpaceGuard
	firstUse        *firstUse
	tenantDeletions *tenantDeletions
	inventory       inventory
	descriptors     descriptorBudget
	memory          seriesMemory
	oldBlocks       oldBlockPool

	stoppedCleanly atomic.Bool
	reportedBlocks sync.Map // by ULID; see reportQuarantine

	writes health.WriteTracker
	events health.Events
}

// New validates cfg and returns an Ingester. The Ingester rejects all requests until its Service is
// running.
func New(
	cfg Config, opts Options, bkt bucket.Bucket, catalog Catalog, limits tenant.LimitsSource, now func() time.Time,
	log *slog.Logger, reg prometheus.Registerer,
) (*Ingester, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	if opts.Dir == "" || opts.InventoryDir == "" {
		return nil, errors.New("invalid ingester options: the directories Dir and InventoryDir must be set")
	}

	i := &Ingester{
		cfg: cfg, opts: opts,
		catalog: catalog, limits: limits, now: now, log: log, metrics: newMetrics(reg),
		blockLimit:       blockLimit(),
		minEarlySeries:   minEarlySeries,
		minSnapshotBytes: minSnapshotBytes,
		baseSampleBytes:  baseSampleBytes,
		maxReadOverlap:   maxReadOverlap,
		free:             newFreeSpaceGuard(opts.Dir, cfg.MinFreeBytes, now),
		firstUse:         &firstUse{dir: opts.Dir, startedAt: now().UnixMilli()},
	}
	if opts.VolumeSpace != nil {
		i.free.space = opts.VolumeSpace
	}

	i.descriptors.now, i.descriptors.limit = now, fsutil.TSDBDescriptors()
	i.memory.ing, i.inventory.ing = i, i
	i.tenants, i.maintenance = newTenantSet(i), newMaintenance(i, bkt, reg)
	i.tenants.setUnavailable(errStarting)
	i.tenantDeletions = newTenantDeletions(i, bkt)
	i.reader = reader{tenants: i.tenants, firstUse: i.firstUse, now: now}
	i.flusher = flusher{tenants: i.tenants, shipQueue: &i.maintenance.shipQueue, limits: limits, now: now}
	i.reporter = reporter{tenants: i.tenants, deletions: i.tenantDeletions, history: &i.maintenance.history, now: now}
	i.wal = wal.NewSyncer(wal.SyncerOptions{
		Dir:        opts.Dir,
		OnCommit:   cfg.WALSync == SyncCommit,
		OnError:    i.syncFailed,
		SyncVolume: opts.SyncVolume,
		Observe:    i.inventory.prepareRefresh,
	}, log, reg)

	if reg != nil {
		if err := reg.Register(newCollector(i)); err != nil {
			return nil, fmt.Errorf("ingester: %w", err)
		}
	}
	return i, nil
}

// Service returns the service that runs the ingester. It replays the WALs when it starts, runs the
// background loops, and closes all TSDBs when it stops.
func (i *Ingester) Service() *service.Service {
	return service.NewService("ingester", service.Phases{
		Starting: i.starting, Running: i.running, Stopping: i.stopping,
	})
}

func (i *Ingester) starting(ctx context.Context) error {
	i.maintenance.gc.setStarting(true)
	defer i.maintenance.gc.setStarting(false)
	if err := i.tenants.start(ctx); err != nil {
		return err
	}
	if err := i.wal.Open(); err != nil {
		return err
	}
	i.tenantDeletions.loadMarkers()
	i.maintenance.recordSeriesCounts()
	i.tenants.unavailableErr.Store(nil)
	return nil
}

func (i *Ingester) running(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return i.wal.Run(ctx) })
	g.Go(func() error { return i.maintenance.run(ctx) })
	g.Go(func() error { return i.tenantDeletions.run(ctx) })
	return g.Wait()
}

// stopping rejects new requests, cancels reads, waits for running requests, and closes all TSDBs. It does not
// flush, because most stops are restarts and the WAL holds all samples that are not in a block.
func (i *Ingester) stopping(error) error {
	served := i.tenants.checkServing() == nil
	i.tenants.setUnavailable(errStopping)
	err := errors.Join(i.tenants.stop(), i.wal.Close())
	i.maintenance.finish()
	i.stoppedCleanly.Store(served && err == nil)
	return err
}

// StoppedCleanly reports whether the service has stopped after it had opened, synced and closed all WALs.
func (i *Ingester) StoppedCleanly() bool { return i.stoppedCleanly.Load() }

// syncFailed reopens the tenants whose WAL could not be synced. It is the OnError callback of the
// wal.Syncer.
func (i *Ingester) syncFailed(dirs []string, err error) {
	for _, dir := range dirs {
		t := i.tenants.get(filepath.Base(dir))
		if t == nil {
			continue
		}
		t.unsynced.Store(true)
		if inst := t.tryAcquire(); inst != nil {
			t.fail(inst, err)
			inst.release()
		}
	}
}

// Check is the readiness check. It returns nil if the WAL replay has finished and the data
// directory is writable. It ignores the state of individual tenants, the bucket and other
// processes.
func (i *Ingester) Check(context.Context) error {
	if err := i.tenants.checkServing(); err != nil {
		return err
	}
	probe := filepath.Join(i.opts.Dir, ".check")
	if err := os.WriteFile(probe, []byte("writable\n"), 0o666); err != nil {
		return errkind.Wrap(errkind.Unavailable,
			fmt.Errorf("failed to write a test file to the ingester's data directory: %w", err))
	}
	return nil
}

var (
	// errStarting means that the WALs are still being replayed. The client should retry.
	errStarting = errors.New("ingester is replaying the WAL")
	// errStopping means that the process is shutting down. The client should use another ingester,
	// or retry after the restart.
	errStopping = errors.New("ingester is shutting down")
	// errReadOnly means that the ingester is uploading its data and accepts no more writes. The
	// client should use another ingester.
	errReadOnly = errors.New("ingester is read-only because it is being drained")
	// errReopening means that the tenant's TSDB is being reopened after a failed WAL write or to
	// reset its head. The client should retry.
	errReopening = errors.New("the TSDB of the tenant is being reopened; retry later")
	// errTruncating means that a batch must wait until a head compaction has finished. See
	// checkTruncation.
	errTruncating = errors.New(
		"cannot append a batch that spans more than one hour while the TSDB head is being truncated; retry later")
	// errNoWindowYet means that the first out-of-order sample or exemplar of a small TSDB must wait until a head
	// compaction has finished. See requireOutOfOrder.
	errNoWindowYet = errors.New("cannot enable out-of-order ingestion during a head compaction; retry later")
	// errFutureSamples means that far-future samples in the head blocked current samples. The
	// tenant is reopened with an empty head, and the client should retry.
	errFutureSamples = errors.New(
		"current samples cannot be accepted until far-future samples are flushed from the head; retry later")
	// errWBL means that Prometheus failed to write to the WBL, the log for out-of-order samples.
	// Prometheus only logs that failure.
	errWBL = errors.New("write to the out-of-order WAL failed")
	// errSeriesCollected means that a series left the head while a push appended to it by
	// reference. The client should retry.
	errSeriesCollected = errors.New("series was removed from the head during the write; retry the write")
	// errTenantLimit means that a new tenant would exceed Config.MaxTenants.
	errTenantLimit = errors.New("tenant limit reached")
)

// unavailable marks err as temporary (errkind.Unavailable), and tells the client to retry after the
// given delay.
func unavailable(err error, retryAfter time.Duration) error {
	return &errkind.Error{Kind: errkind.Unavailable, RetryAfter: retryAfter, Err: err}
}
