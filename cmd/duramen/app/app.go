// Package app assembles a Duramen process from its components. It defines the configuration
// (Config, Parse), the components that each role runs, their start order, and the HTTP routes. New
// builds the components, and App.Run starts and stops them. The logic of each component lives in
// its own package.
//
// A manifest is the versioned list of a tenant's blocks and series deletions in the bucket.
package app

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"runtime"
	"slices"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/admin"
	"github.com/duramendb/duramen/admin/usageseries"
	"github.com/duramendb/duramen/chunkstore/backup"
	"github.com/duramendb/duramen/chunkstore/bucket"
	"github.com/duramendb/duramen/chunkstore/bucket/backend"
	"github.com/duramendb/duramen/chunkstore/bucket/identity"
	"github.com/duramendb/duramen/chunkstore/bucketstore"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/reader"
	"github.com/duramendb/duramen/chunkstore/tenantdeletion"
	"github.com/duramendb/duramen/compactor"
	"github.com/duramendb/duramen/compactor/reconcile"
	"github.com/duramendb/duramen/distributor"
	"github.com/duramendb/duramen/distributor/clients"
	"github.com/duramendb/duramen/distributor/haaudit"
	"github.com/duramendb/duramen/distributor/pushgateway"
	"github.com/duramendb/duramen/distributor/replication"
	"github.com/duramendb/duramen/ingester"
	"github.com/duramendb/duramen/ingester/membership"
	"github.com/duramendb/duramen/ingester/rpc"
	"github.com/duramendb/duramen/internal/cores"
	"github.com/duramendb/duramen/internal/datadir"
	"github.com/duramendb/duramen/internal/foreignparams"
	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/internal/httpserver"
	"github.com/duramendb/duramen/internal/inflight"
	"github.com/duramendb/duramen/internal/logging"
	"github.com/duramendb/duramen/internal/memaccount"
	"github.com/duramendb/duramen/internal/memory"
	"github.com/duramendb/duramen/internal/rpc/grpcpool"
	"github.com/duramendb/duramen/internal/rpc/grpcserver"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/internal/tracing"
	"github.com/duramendb/duramen/internal/version"
	"github.com/duramendb/duramen/internal/wallclock"
	"github.com/duramendb/duramen/querier"
	"github.com/duramendb/duramen/querier/metricusage"
	"github.com/duramendb/duramen/querier/storage/fanout"
	"github.com/duramendb/duramen/querier/storage/peermanifest"
	"github.com/duramendb/duramen/ring/gossip"
	"github.com/duramendb/duramen/ring/memberrpc"
	"github.com/duramendb/duramen/ring/peersync"
	"github.com/duramendb/duramen/ruler"
	"github.com/duramendb/duramen/ruler/alertmanager"
	"github.com/duramendb/duramen/ruler/alertmanager/amapi"
	"github.com/duramendb/duramen/ruler/notify"
	"github.com/duramendb/duramen/ruler/rulercluster"
	"github.com/duramendb/duramen/ruler/rulesapi"
	"github.com/duramendb/duramen/ruler/rulestore"
	"github.com/duramendb/duramen/storegateway"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/auth"
)

//go:generate go test . -run TestReferencesAreFresh -update

// App is a Duramen process with all its components. New builds it, and Run starts and stops it.
type App struct {
	environment

	cfg       Config
	log       *slog.Logger
	level     *slog.LevelVar
	startTime time.Time

	// The wiring table builds these components. A field is nil if no role of the process needs it.
	// A ruler has its own querier and distributor.
	memory             *memory.Plan
	pressure           *memory.Gauge
	accounts           *memaccount.Accounts
	cores              *cores.Scheduler
	dataDir            *datadir.Dir
	clock              *wallclock.Clock
	tracing            *tracing.Provider
	clients            *clients.Tracker
	tokenUses          *auth.UseFile
	guard              *auth.Guard
	operator           auth.Operator
	http               *httpserver.Server
	inflight           *inflight.Limiter
	bucket             *backend.Store
	guardedBucket      *identity.Guard // the bucket with an identity check; all components must use this one
	manifests          *manifest.Owner
	parameters         *foreignparams.Filter
	tenantDeletions    *tenantdeletion.Requests
	limits             *tenant.LiveLimits
	ingester           *ingester.Ingester
	membership         *membership.Membership  // nil unless this is an ingester in a cluster
	disk               *membership.Disk        // nil like membership
	reservation        *membership.Reservation // nil unless this is a single node
	sharedBucket       *membership.SharedBucketCheck
	peerManifests      *peermanifest.Manifests
	store              *bucketstore.Store
	reader             *reader.Reader // reads blocks through store or through storeGatewayClient
	querier            *querier.Querier
	usage              *metricusage.Recorder
	distributor        *distributor.Distributor
	haAuditor          *haaudit.Auditor
	compactor          *compactor.Compactor
	backups            *backup.Monitor
	ruleStore          *rulestore.Store
	ruleFiles          *rulestore.Files
	rules              *rulestore.Joined
	rulesAPI           *rulesapi.API
	notifier           *notify.Notifier
	alertmanager       *alertmanager.Manager
	alertmanagerClient *amapi.Client
	ruler              *ruler.Ruler
	rulerCluster       *rulercluster.Cluster
	pushgateway        *pushgateway.Gateway
	usageRecorder      *usageseries.Recorder
	tenantAlerts       map[string]bool // names of the built-in alerts that a tenant may see
	recentMetrics      alertInputs
	bucketLatency      bucket.LatencyCheck
	reconciler         *reconcile.Reconciler
	storeGatewayClient *storegateway.Client
	storeGatewayServer *storegateway.Server
	grpc               *grpcserver.Server

	members           *memberrpc.Node // standalone until buildPeers replaces it
	admin             *admin.API
	monitor           *health.Monitor
	certificateExpiry *prometheus.GaugeVec
	crashes           atomic.Pointer[datadir.Crashes]
	healthMetrics     *prometheus.Registry // holds only the metrics of monitor, so gathering it cannot block

	// These fields are set only in a cluster, except that peers also connects to static
	// store-gateways.
	ring       *gossip.Node
	instanceID string
	peers      *grpcpool.Pool
	peerSync   *peersync.Syncer
	pushClient *rpc.Client // sends writes to other ingesters
	replicator *replication.Replicator
	fanout     *fanout.Fanout

	components []builtComponent // in start order
	closers    []func() error
	routeTable []httpserver.Route
	started    atomic.Bool // true once all components have started; never reset
	draining   atomic.Bool
}

// builtComponent is a component of this process, such as the ingester, after it has been built. It
// pairs the component's definition with the service that starts and stops it.
type builtComponent struct {
	component
	service *service.Service
	checks  []health.Check
}

// environment holds the dependencies of an App that tests replace.
type environment struct {
	reg   registry
	build version.Info
	host  Host
}

func defaultEnvironment() environment {
	return environment{reg: prometheus.NewRegistry(), build: version.Read()}
}

// registry is a Prometheus registry. It is an interface so that tests can observe registrations.
type registry interface {
	prometheus.Registerer
	prometheus.Gatherer
}

// New builds all components of the configured roles, without starting them. It locks the data
// directory and opens the bucket. Log messages are written to logOutput.
func New(cfg Config, logOutput io.Writer) (*App, error) {
	return NewOnHost(cfg, logOutput, Host{})
}

func newApp(cfg Config, logOutput io.Writer, env environment) (*App, error) {
	log, level, err := logging.New(cfg.Log, logOutput)
	if err != nil {
		return nil, err
	}

	// This precedes all changes to the data, so the previous release still runs after a refused start.
	if err := cfg.requireAuthentication(env.host, log.With("component", "auth")); err != nil {
		return nil, err
	}

	a := &App{environment: env, cfg: cfg, log: log, level: level, startTime: time.Now()}
	a.reg.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	registerBuildInfo(a.reg, a.build)
	a.certificateExpiry = newCertificateExpiry(a.reg)
	a.healthMetrics = prometheus.NewRegistry()

	a.cores = cores.New(runtime.GOMAXPROCS(0))
	a.members = memberrpc.NewStandalone()
	a.parameters = foreignparams.NewFilter(a.logger("http"), a.reg)
	for i, c := range wiring(cfg) {
		a.components = append(a.components, builtComponent{component: c})
		s, err := c.build(a)
		if err != nil {
			return nil, errors.Join(fmt.Errorf("build %s: %w", c.name, err), a.close())
		}
		if s == nil {
			s = service.NewService(c.name, service.Phases{})
		}
		a.components[i].service = s
	}

	a.monitor = health.NewMonitor(a.healthChecks(), a.logger("health"))
	a.reg.MustRegister(a.monitor.Collector())
	a.healthMetrics.MustRegister(a.monitor.Collector())

	a.admin = a.newAdminAPI()
	if a.http.Handler, err = a.newRouter(); err != nil {
		return nil, errors.Join(err, a.close())
	}
	return a, nil
}

func (a *App) logger(component string) *slog.Logger { return a.log.With("component", component) }

// onClose registers a cleanup function. The functions run in reverse order after all services have
// stopped, or if New fails.
func (a *App) onClose(fn func() error) { a.closers = append(a.closers, fn) }

// Run starts all components, waits until ctx is done or a component fails, and then stops them. It
// returns nil after a clean shutdown, even if ctx was canceled during startup.
func (a *App) Run(ctx context.Context) error {
	a.crashes.Store(new(a.dataDir.MarkRunning(a.now(), a.log)))
	err := a.start(ctx)
	crashed := false // A refused start reports its own error.
	switch {
	case err == nil:
		err = a.wait(ctx)
		crashed = err != nil
	case ctx.Err() != nil:
		a.log.Info("shutdown requested during startup", "reason", context.Cause(ctx))
		err = nil
	}
	if !crashed {
		a.dataDir.MarkShutdown(a.log)
	}
	return errors.Join(err, a.stop(err))
}

func (a *App) start(ctx context.Context) error {
	a.log.Info("starting", "version", a.build.Version, "revision", a.build.Revision, "data_dir", a.cfg.DataDir)
	for _, c := range a.components {
		began := time.Now()
		if err := c.service.Start(ctx); err != nil {
			return err
		}
		a.log.Debug("component started", "component_name", c.name, "duration", time.Since(began))
	}
	a.logHowToConnect()
	a.started.Store(true)
	a.log.Info("ready", "address", a.http.Address(), "duration", time.Since(a.startTime))
	return nil
}

// wait blocks until ctx is done or a component exits. It returns nil in the first case, and the
// error of the component in the second.
func (a *App) wait(ctx context.Context) error {
	group, ctx := errgroup.WithContext(ctx)
	for _, c := range a.components {
		group.Go(func() error {
			select {
			case <-ctx.Done():
				return nil
			case <-c.service.Done():
				err := cmp.Or(c.service.Err(), fmt.Errorf("%s exited unexpectedly", c.name))
				a.log.Error("component exited unexpectedly, shutting down", "component_name", c.name, "err", err)
				return err
			}
		})
	}
	return group.Wait()
}

// stop drains the HTTP server and then stops the components in reverse order. It returns their
// joined errors, except for cause, the error that triggered the shutdown.
func (a *App) stop(cause error) error {
	began := time.Now()
	a.draining.Store(true)
	a.log.Info("stopping")
	a.http.Drain()

	var errs []error
	for _, c := range slices.Backward(a.components) {
		// A component that failed to start returns the same error from Stop.
		if err := c.service.Stop(); !errors.Is(cause, err) {
			errs = append(errs, err)
		}
	}
	errs = append(errs, a.close())

	err := errors.Join(errs...)
	if err == nil {
		a.log.Info("stopped", "duration", time.Since(began))
	}
	return err
}

// close runs the cleanup functions that onClose has registered.
func (a *App) close() error {
	if a.monitor != nil {
		a.monitor.Close()
	}
	var errs []error
	for _, c := range slices.Backward(a.closers) {
		errs = append(errs, c())
	}
	a.closers = nil
	return errors.Join(errs...)
}
