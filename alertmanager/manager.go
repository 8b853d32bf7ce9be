// Package alertmanager runs the built-in, multi-tenant Alertmanager on a ruler. Manager.Open is the entry
// point. Decision 0086 explains the design.
//
// Up to three rulers are the replicas of a tenant. Each holds the tenant's state (package state), and derives
// the due notifications from it (package plan). A replica's rank determines how long it waits for the
// others. Before a replica sends (package delivery), it marks the notification and exchanges its changes
// and marks with the other replicas. Two connected replicas therefore never both send.
//
// A hold is a time during which a missing resend resolves no alert, because the replica may have missed it.
package alertmanager

import (
	"context"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"
	"golang.org/x/time/rate"

	"github.com/duramendb/duramen/alertmanager/amconfig"
	"github.com/duramendb/duramen/alertmanager/delivery"
	"github.com/duramendb/duramen/alertmanager/state"
	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/objectset"
	"github.com/duramendb/duramen/chunkstore/tenantdeletion"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

const (
	// maintenanceInterval is the time between checks for deleted tenants and for changed replicas.
	maintenanceInterval = time.Minute
	// concurrency is the number of tenants that maintenance and shutdown process at a time.
	concurrency = 16
	// stopTimeout bounds each phase of a shutdown: draining, finishing the background work, and saving.
	stopTimeout = 5 * time.Second
	// maxCachedTenants is the number of tenants above which an empty tenant is dropped right after its
	// request. An empty tenant is charged to no account.
	maxCachedTenants = 10_000
)

var errStopping = errkind.New(errkind.Unavailable, "the ruler is stopping")

// Options holds the environment of a Manager. All functions are required.
type Options struct {
	// Self is the instance ID, or "" on a single node.
	Self string
	// Dir holds the local copies of the states.
	Dir string
	// LocalOnly is true if only the server's own machine can reach the API. Otherwise,
	// state.Config.Private has no effect.
	LocalOnly   bool
	ExternalURL func() string
	Now         func() time.Time
	ClockCheck  func(now time.Time) error
	// Send is delivery.Send, except in simulations.
	Send SendFunc
	// Accounts may be nil.
	Accounts *memaccount.Accounts
}

// SendFunc is the type of delivery.Send.
type SendFunc func(context.Context, delivery.Message, delivery.Firewall, func(int64) error) delivery.Result

// Manager holds the tenants of which this ruler is a replica. It is safe for concurrent use.
type Manager struct {
	opts      Options
	fallback  *amconfig.Config // the configuration of tenants that have none
	networks  []netip.Prefix
	objects   objectset.Set[state.State]
	bucket    device
	deletions *tenantdeletion.MarkCache
	peers     Peers
	limits    tenant.LimitsSource
	log       *slog.Logger
	metrics   *metrics

	bucketLog, diskLog, peerLog rate.Sometimes
	draining                    atomic.Bool

	ctx    context.Context //nolint:containedctx // Timers start the background work.
	cancel context.CancelFunc
	work   sync.WaitGroup

	// mu may be locked while a tenant is locked.
	mu      sync.Mutex
	tenants map[string]*Tenant
	stopped bool
}

// New reads the operator's configuration, and returns a Manager. It starts no goroutines.
func New(
	cfg Config, opts Options, bkt bucket.Bucket, peers Peers, limits tenant.LimitsSource, log *slog.Logger,
	reg prometheus.Registerer,
) (_ *Manager, err error) {
	m := &Manager{
		opts: opts, peers: peers, limits: limits, log: log, tenants: map[string]*Tenant{},
		bucket: newDevice(), deletions: tenantdeletion.NewMarkCache(bkt),
		objects: objectset.Set[state.State]{
			Bucket: bkt, Prefix: objectPrefix, Version: state.Version, MaxBytes: maxObjectBytes, Log: log,
		},
		bucketLog: rate.Sometimes{Interval: logInterval},
		diskLog:   rate.Sometimes{Interval: logInterval},
		peerLog:   rate.Sometimes{Interval: logInterval},
	}
	if m.networks, err = cfg.networks(); err != nil {
		return nil, err
	}
	if m.fallback, err = cfg.loadFile(); err != nil {
		return nil, err
	}
	if warning := m.fallback.Warning; warning != "" {
		log.Warn("alertmanager setting has no effect", "file", cfg.File, "warning", warning)
	}
	m.ctx, m.cancel = context.WithCancel(context.Background())
	m.metrics = newMetrics(reg, m.countFaults)
	return m, nil
}

// Service returns the service that resumes the stored tenants, and saves all changes at shutdown.
func (m *Manager) Service() *service.Service {
	return service.NewService("built-in alertmanager", service.Phases{Running: m.run, Stopping: m.stop})
}

func (m *Manager) run(ctx context.Context) error {
	ids, listed := m.listFiles(ctx), false
	for !m.peers.Placement("").Joined {
		if err := service.Wait(ctx, time.Second); err != nil {
			return err
		}
	}
	for {
		m.resume(ctx, ids)
		ids = nil
		if !listed {
			if ids, listed = m.listObjects(ctx); listed {
				continue
			}
		}
		if err := service.Wait(ctx, maintenanceInterval); err != nil {
			return err
		}
		m.applyDeletions(ctx)
		forEach(ctx, m.all(), func(t *Tenant) { t.maintain(ctx) })
	}
}

// resume loads stored tenants, because they may have notifications that are due.
func (m *Manager) resume(ctx context.Context, ids []string) {
	forEach(ctx, ids, func(id string) {
		if t, err := m.acquire(id); err == nil { // The only error is a shutdown.
			defer t.Close()
			_ = t.awaitLoad(ctx)
		}
	})
}

// Drain stops new deliveries, waits briefly for the running ones, and passes their results to the other replicas.
// Call it before the ruler leaves the ring, because the other replicas no longer request its marks afterwards.
func (m *Manager) Drain() {
	m.draining.Store(true)
	ctx, cancel := context.WithTimeout(m.ctx, stopTimeout)
	defer cancel()
	forEach(ctx, m.all(), func(t *Tenant) {
		var finished []chan struct{}
		t.mu.Lock()
		if t.sender.active != nil {
			finished = t.sender.active.running()
		}
		t.mu.Unlock()
		for _, done := range finished {
			select {
			case <-done:
				t.replicator.push(ctx)
			case <-ctx.Done():
			}
		}
	})
}

func (m *Manager) stop(error) error {
	m.mu.Lock()
	m.stopped = true
	m.mu.Unlock()

	timer := time.AfterFunc(stopTimeout, m.cancel)
	defer timer.Stop()
	m.work.Wait()
	m.cancel()

	ctx, cancel := context.WithTimeout(context.Background(), stopTimeout)
	defer cancel()
	var updates sync.WaitGroup // One hung copy must not use up the time of the others.
	for _, update := range []func(*Tenant){
		func(t *Tenant) { t.replicator.updateReplicas(ctx) },
		func(t *Tenant) { t.storage.updateDisk(ctx) },
		func(t *Tenant) { t.storage.updateBucket(ctx) },
	} {
		updates.Go(func() { forEach(context.Background(), m.all(), update) })
	}
	updates.Wait()
	forEach(context.Background(), m.all(), func(t *Tenant) { t.stop(ctx) })
	m.bucket.await(ctx)
	return nil
}

// forEach processes several items at a time, until ctx is done.
func forEach[T any](ctx context.Context, items []T, process func(T)) {
	var g errgroup.Group
	g.SetLimit(concurrency)
	for _, item := range items {
		if ctx.Err() == nil {
			g.Go(func() error {
				process(item)
				return nil
			})
		}
	}
	_ = g.Wait() // The functions return no error.
}

func (m *Manager) all() []*Tenant {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Collect(maps.Values(m.tenants))
}

// now returns the time in the form that survives JSON.
func (m *Manager) now() time.Time { return m.opts.Now().Round(0).UTC() }

// Open returns a tenant after its first attempt to load. The caller must close the tenant. The error is of
// kind errkind.Gone while the tenant is being deleted.
func (m *Manager) Open(ctx context.Context, tenantID string) (*Tenant, error) {
	t, err := m.acquire(tenantID)
	if err != nil {
		return nil, err
	}
	if err = t.awaitLoad(ctx); err == nil {
		err = t.checkNotDeleting()
	}
	if err != nil {
		t.Close()
		return nil, err
	}
	return t, nil
}

// acquire is like Open, but does not wait.
func (m *Manager) acquire(id string) (*Tenant, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.stopped {
		return nil, errStopping
	}
	t := m.tenants[id]
	if t == nil {
		t = newTenant(m, id)
		m.tenants[id] = t
		m.startLocked(t, t.load)
	}
	t.users++
	t.used = true
	return t, nil
}

func (m *Manager) startLocked(t *Tenant, work func(context.Context)) {
	t.users++
	m.work.Go(func() {
		defer t.Close()
		work(m.ctx)
	})
}
