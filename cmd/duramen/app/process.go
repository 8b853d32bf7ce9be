package app

import (
	"context"
	"log/slog"
	"net"
	"os"
	"runtime"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/duramendb/duramen/admin"
	"github.com/duramendb/duramen/internal/datadir"
	"github.com/duramendb/duramen/internal/gaugefunc"
	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/internal/tracing"
	"github.com/duramendb/duramen/internal/version"
	"github.com/duramendb/duramen/internal/wallclock"
	"github.com/duramendb/duramen/protocol/foreignparams"
	"github.com/duramendb/duramen/protocol/httpserver"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/cores"
	"github.com/duramendb/duramen/tenant/budget/inflight"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
	"github.com/duramendb/duramen/tenant/budget/memory"
)

// processCore holds the configuration and the resources of the whole process, and the list of its components.
type processCore struct {
	environment

	cfg       Config
	log       *slog.Logger
	level     *slog.LevelVar
	startTime time.Time

	dataDir  *datadir.Dir
	crashes  atomic.Pointer[datadir.Crashes]
	memory   *memory.Plan
	pressure *memory.Gauge
	accounts *memaccount.Accounts
	cores    *cores.Scheduler
	clock    *wallclock.Clock
	tracing  *tracing.Provider
	limits   *tenant.LiveLimits

	http          *httpserver.Server
	inflight      *inflight.Limiter
	parameters    *foreignparams.Filter
	admin         *admin.API           // built after all components
	healthMetrics *prometheus.Registry // holds only the metrics of the health checks, so gathering cannot block

	components []builtComponent // in start order
	closers    []func() error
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

func (p *processCore) logger(component string) *slog.Logger {
	return p.log.With("component", component)
}

// now returns the time of the host's wall clock.
func (p *processCore) now() time.Time {
	if p.host.Now != nil {
		return p.host.Now()
	}
	return time.Now()
}

// onClose registers a cleanup function. The functions run in reverse order after all services have
// stopped, or if New fails.
func (p *processCore) onClose(fn func() error) { p.closers = append(p.closers, fn) }

// watch adds a health check to the component that is being built. health.Conditions must list its name.
func (p *processCore) watch(condition string, check func() error) {
	p.probe(condition, 0, func(context.Context) error { return check() })
}

// probe is like watch, for a check that does I/O. See health.Check for the interval.
func (p *processCore) probe(condition string, interval time.Duration, run func(context.Context) error) {
	check := health.NewCheck(condition, run)
	check.Interval = interval
	building := &p.components[len(p.components)-1]
	building.checks = append(building.checks, check)
}

func (p *processCore) buildDataDir() (_ *service.Service, err error) {
	if p.dataDir, err = datadir.Open(p.cfg.DataDir, p.logger("data directory")); err != nil {
		return nil, err
	}
	p.onClose(p.dataDir.Close)

	p.crashes.Store(new(datadir.Crashes))
	gaugefunc.Register(p.reg, prometheus.GaugeOpts{
		Name: "duramen_recent_crashes",
		Help: "Number of times in the last hour that this instance started after it had ended without a shutdown.",
	}, func() float64 { return float64(len(p.crashes.Load().Recent(p.now()))) })
	return nil, nil
}

func (p *processCore) buildLimits() (_ *service.Service, err error) {
	if p.limits, err = tenant.NewLiveLimits(p.cfg.Limits, p.logger("limits"), p.reg); err != nil {
		return nil, err
	}
	if p.cfg.Auth.Enabled() && p.cfg.hasRole(roleIngester) {
		p.limits.ExpectSeriesLimit()
	}
	p.probe("limits", 0, p.limits.Check)
	return p.limits.Service(), nil
}

// buildTracing builds the trace exporter. It starts early and therefore stops late, because other
// components may create spans until they have stopped.
func (p *processCore) buildTracing() (_ *service.Service, err error) {
	id := tracing.Identity{Version: p.build.Version, Instance: p.dataDir.StorageID()}
	if p.tracing, err = tracing.New(p.cfg.Tracing, id, p.logger("tracing"), p.reg); err != nil {
		return nil, err
	}
	return p.tracing.Service(), nil
}

// buildClock builds the detector for a wrong system clock, starting from the clock readings that
// the previous run saved. Components consult the detector before they delete data because of its
// age.
func (p *processCore) buildClock() (*service.Service, error) {
	built, _ := time.Parse(time.RFC3339, p.build.Date) // A build without a date yields the zero time.
	log := p.logger("clock")
	p.clock = wallclock.New(p.dataDir.ClockHistory(), p.now(), built, log, p.reg)
	run := func(ctx context.Context) error { return p.dataDir.RecordClock(ctx, p.clock, p.now, log) }
	p.watch("clock", func() error { return p.clock.Check(p.now()) })
	return service.NewService("clock", service.Phases{Running: run}), nil
}

func registerBuildInfo(reg prometheus.Registerer, b version.Info) {
	promauto.With(reg).NewGauge(prometheus.GaugeOpts{
		Name: "duramen_build_info",
		Help: "A metric with the constant value 1. Its labels give the version, revision, Go version and Prometheus " +
			"version of the build.",
		ConstLabels: prometheus.Labels{
			"version": b.Version, "revision": b.Revision, "goversion": runtime.Version(), "prometheus": b.Prometheus,
		},
	}).Set(1)
}

// httpHostPort returns the host:port of the HTTP server. A wildcard host is replaced with the host
// name, so that the result identifies this machine.
func (p *processCore) httpHostPort() string {
	host, port, _ := net.SplitHostPort(p.http.Address()) // The server is already listening.
	if name, err := os.Hostname(); err == nil && net.ParseIP(host).IsUnspecified() {
		host = name
	}
	return net.JoinHostPort(host, port)
}
