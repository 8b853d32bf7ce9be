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
	"runtime"
	"slices"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/internal/logging"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/protocol/foreignparams"
	"github.com/duramendb/duramen/protocol/httpserver"
	"github.com/duramendb/duramen/ring/memberrpc"
	"github.com/duramendb/duramen/tenant/budget/cores"
)

//go:generate go test . -run TestReferencesAreFresh -update

// App is a Duramen process with all its components. New builds it, and Run starts and stops it.
//
// Each role owns its components and routes, and names the other roles that it uses. The wiring table
// builds the components. A component is nil if the process does not need it.
type App struct {
	shared
	ingesterRole
	distributorRole
	gatewayRole
	querierRole
	compactorRole
	rulerRole
	selfMonitor

	monitor           *health.Monitor
	certificateExpiry *prometheus.GaugeVec
	routeTable        []httpserver.Route
	started           atomic.Bool // true once all components have started; never reset
	draining          atomic.Bool
}

// shared holds the parts of a process that all roles use.
type shared struct {
	*processCore
	*access
	*objectStore
	*clusterMember
}

// newRoles connects the roles of a process.
func newRoles(p *processCore) *App {
	store := &objectStore{processCore: p}
	member := &clusterMember{processCore: p, store: store, members: memberrpc.NewStandalone()}
	store.clusterBucket = member.recordedBucket
	s := shared{p, &access{processCore: p}, store, member}

	a := &App{shared: s}
	ingest, write, read, rule := &a.ingesterRole, &a.distributorRole, &a.querierRole, &a.rulerRole
	a.ingesterRole = ingesterRole{shared: s}
	a.distributorRole = distributorRole{shared: s, ingest: ingest, notReady: a.notReady}
	a.gatewayRole = gatewayRole{shared: s}
	a.querierRole = querierRole{shared: s, ingest: ingest, gateway: &a.gatewayRole, rule: rule}
	a.compactorRole = compactorRole{shared: s, ingest: ingest}
	a.rulerRole = rulerRole{shared: s, write: write, read: read, self: &a.selfMonitor}
	a.selfMonitor = selfMonitor{shared: s, ingest: ingest, write: write, read: read, rule: rule}
	return a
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

	a := newRoles(&processCore{environment: env, cfg: cfg, log: log, level: level, startTime: time.Now()})
	a.reg.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	registerBuildInfo(a.reg, a.build)
	a.certificateExpiry = newCertificateExpiry(a.reg)
	a.healthMetrics = prometheus.NewRegistry()

	a.cores = cores.New(runtime.GOMAXPROCS(0))
	a.parameters = foreignparams.NewFilter(a.logger("http"), a.reg)
	for i, c := range a.wiring() {
		a.components = append(a.components, builtComponent{component: c})
		s, err := c.build()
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

// AddSpareThread keeps a thread free for writes if the process also evaluates queries. It is not part of New,
// because it affects the whole process.
func (a *App) AddSpareThread() {
	if a.ingester != nil && a.querier != nil {
		a.cores.AddSpareThread()
	}
}

// SetGoMemoryLimit sets the soft limit of the Go runtime according to the memory plan. It is not
// part of New, because it affects the whole process. It must be called before Run.
func (a *App) SetGoMemoryLimit() { a.memory.SetGoLimit() }
