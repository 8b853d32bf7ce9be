// Package ingester owns the recent data of all tenants: one Prometheus TSDB each, from the append of a sample over the
// block cut from it to the local deletion of that block once the bucket has it. It refuses to acknowledge what it does
// not hold and to answer with a part of what it holds. Read package querier next for how its answers are merged with
// those of the bucket, and the README for what it promises, keeps on disk and does when something fails.
package ingester

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/chunkstore/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/ingester/shipper"
	"github.com/duramendb/duramen/ingester/wal"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/internal/service"
)

// Catalog says which blocks a tenant has in the bucket, takes new ones in, and remembers for queries what was lost: a
// manifest.Owner.
type Catalog interface {
	shipper.Catalog
	RecordLostRange(ctx context.Context, tenant string, l manifest.LostRange) error
	// NewestVersion returns the newest version that is known without asking the bucket, 0 for none.
	NewestVersion(tenant string) uint64
}

// Ingester holds the recent data of all tenants. Safe for concurrent use.
type Ingester struct {
	cfg     Config
	catalog Catalog
	limits  Limits
	now     func() time.Time
	log     *slog.Logger
	metrics *metrics

	tenants         *tenants
	wal             *wal.Syncer
	free            *freeSpace
	shipper         *shipper.Shipper
	tenantDeletions *tenantDeletions
	gc              gcLimiter
	history         seriesHistory
	refusal         atomic.Pointer[error] // of all requests while the ingester does not serve, else nil

	readOnly atomic.Bool
	pushing  atomic.Int64 // pushes under way
	writes   health.WriteTracker

	// These wake the loops early.
	compactionWake, shipWake, deletionWake chan struct{}
}

// New checks cfg and allocates. It starts nothing: Service does.
func New(cfg Config, bkt bucket.Bucket, catalog Catalog, limits Limits, now func() time.Time, log *slog.Logger,
	reg prometheus.Registerer,
) (*Ingester, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	if cfg.Dir == "" || cfg.InventoryDir == "" {
		return nil, errors.New("ingester: no directory for the tenants or the inventory")
	}
	i := &Ingester{
		cfg: cfg, catalog: catalog, limits: limits, now: now, log: log, metrics: newMetrics(reg),
		free:            newFreeSpace(cfg.Dir, cfg.MinFreeBytes, now),
		shipper:         shipper.New(bkt, catalog, cfg.Writer, cfg.Tracing, now, log, reg),
		tenantDeletions: newTenantDeletions(bkt),
		compactionWake:  make(chan struct{}, 1), shipWake: make(chan struct{}, 1), deletionWake: make(chan struct{}, 1),
	}
	if cfg.VolumeSpace != nil {
		i.free.space = cfg.VolumeSpace
	}
	i.refuse(errStarting)
	i.tenants = newTenants(i)
	i.wal = wal.NewSyncer(wal.SyncerOptions{
		Dir: cfg.Dir, OnCommit: cfg.WALSync == SyncCommit, OnError: i.syncFailed, Observe: i.tenants.observeTenants,
	}, log, reg)
	if reg != nil {
		if err := reg.Register(newCollector(i)); err != nil {
			return nil, fmt.Errorf("ingester: %w", err)
		}
	}
	return i, nil
}

// Service returns the ingester's instance: it replays what is not in blocks, serves and keeps house, and closes all TSDBs.
func (i *Ingester) Service() *service.Service {
	return service.NewService("ingester", service.Phases{
		Starting: i.starting, Running: i.running, Stopping: i.stopping,
	})
}

func (i *Ingester) starting(ctx context.Context) error {
	if err := i.tenants.start(ctx); err != nil {
		return err
	}
	if err := i.wal.Open(); err != nil {
		return err
	}
	i.loadDeletionMarkers()
	i.noteSeries()
	i.refusal.Store(nil)
	return nil
}

func (i *Ingester) running(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return i.wal.Run(ctx) })
	g.Go(func() error { return every(ctx, tidyInterval, i.compactionWake, i.tidy) })
	g.Go(func() error { return every(ctx, i.cfg.ShipInterval, i.shipWake, i.shipAll) })
	g.Go(func() error { return i.tenantDeletionLoop(ctx) })
	return g.Wait()
}

// stopping refuses writes, waits for queries and closes. It flushes nothing: the logs keep what is not in a block, and a
// restart is the common reason to stop.
func (i *Ingester) stopping(error) error {
	i.refuse(errStopping)
	return errors.Join(i.tenants.stop(), i.wal.Close())
}

// tenantToRead returns the tenant of a read, nil when it has no data here.
func (i *Ingester) tenantToRead(tenantID string) (*tenantDB, error) {
	if err := i.serving(); err != nil {
		return nil, err
	}
	if err := i.tenantDeletions.refuse(tenantID); err != nil {
		return nil, err
	}
	return i.tenants.get(tenantID), nil
}

// serving returns an error of kind Unavailable unless the ingester serves.
func (i *Ingester) serving() error {
	if err := i.refusal.Load(); err != nil {
		return *err
	}
	return nil
}

func (i *Ingester) refuse(why error) {
	err := unavailable(why, time.Second)
	i.refusal.Store(&err)
}

// syncFailed reopens the tenants whose logs could not be synced.
func (i *Ingester) syncFailed(dirs []string, err error) {
	for _, dir := range dirs {
		t := i.tenants.get(filepath.Base(dir))
		if t == nil {
			continue
		}
		t.unsynced.Store(true)
		if l := t.tryAcquire(); l != nil {
			t.fail(l, err)
			l.release()
		}
	}
}

func wake(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// Check returns nil when the logs are replayed and their disk can be written. The state of single tenants, of the bucket
// and of other processes does not matter.
func (i *Ingester) Check(context.Context) error {
	if err := i.serving(); err != nil {
		return err
	}
	probe := filepath.Join(i.cfg.Dir, ".check")
	if err := os.WriteFile(probe, []byte("writable\n"), 0o666); err != nil {
		return errkind.Wrap(errkind.Unavailable, fmt.Errorf("write to the folder of the tenants: %w", err))
	}
	return nil
}

var (
	// errStarting means that logs are still being replayed: ask again.
	errStarting = errors.New("ingester is replaying its write logs")
	// errStopping means that the process shuts down: ask another ingester, or this one after its restart.
	errStopping = errors.New("ingester is shutting down")
	// errReadOnly means that the ingester brings what it has to the bucket and takes nothing more: ask another one.
	errReadOnly = errors.New("ingester is read-only: it is being drained")
	// errReopening means that the tenant's write log failed or its head is emptied, and its TSDB is being opened again: ask again.
	errReopening = errors.New("tenant is being reopened")
	// errTruncating means that a batch must wait for the end of a cut, see checkTruncation.
	errTruncating = errors.New("samples span more than an hour while the head is truncated")
	// errFutureSamples means that samples far ahead of the clock kept others out: the tenant goes on without them in memory,
	// ask again.
	errFutureSamples = errors.New("samples far in the future are being moved out of the head")
	// errWBL means that Prometheus could not write to the out-of-order log, which it only logs.
	errWBL = errors.New("out-of-order write log: a write failed")
	// errSeriesCollected means that a by-reference series was collected between two of its samples: send again.
	errSeriesCollected = errors.New("series was collected while it was written")
	// errSeriesLimit refuses the creation of a series.
	errSeriesLimit = errors.New("series limit")
)

func unavailable(err error, retryAfter time.Duration) error {
	return &errkind.Error{Kind: errkind.Unavailable, RetryAfter: retryAfter, Err: err}
}
