package app

import (
	"cmp"
	"context"
	"path/filepath"
	"runtime"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/duramendb/duramen/admin"
	"github.com/duramendb/duramen/chunkstore/bucket/backend"
	"github.com/duramendb/duramen/chunkstore/bucketstore"
	"github.com/duramendb/duramen/chunkstore/cache"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/metricmetadata"
	"github.com/duramendb/duramen/chunkstore/tenantdeletion"
	"github.com/duramendb/duramen/compactor/reconcile"
	"github.com/duramendb/duramen/distributor"
	"github.com/duramendb/duramen/distributor/haaudit"
	"github.com/duramendb/duramen/distributor/hapair"
	"github.com/duramendb/duramen/ingester"
	"github.com/duramendb/duramen/ingester/membership"
	"github.com/duramendb/duramen/internal/datadir"
	"github.com/duramendb/duramen/internal/gaugefunc"
	"github.com/duramendb/duramen/internal/memory"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/internal/tracing"
	"github.com/duramendb/duramen/internal/version"
	"github.com/duramendb/duramen/internal/wallclock"
	"github.com/duramendb/duramen/querier"
	"github.com/duramendb/duramen/querier/api"
	"github.com/duramendb/duramen/querier/metricusage"
	"github.com/duramendb/duramen/querier/split"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/locallimits"
	"github.com/duramendb/duramen/ruler/rulercluster"
	"github.com/duramendb/duramen/ruler/rulestore"
	"github.com/duramendb/duramen/tenant"
)

// component defines one part of the process, such as the ingester or the HTTP server: its name,
// whether it is needed, and how to build it.
type component struct {
	name    string
	enabled bool
	// build creates the component and stores it in the App, without starting it. It returns a nil
	// service if the component has no background work. It passes the health checks to App.watch.
	build func(a *App) (*service.Service, error)
}

// wiring returns the components that the configured roles need, in start order. They stop in
// reverse order.
//
// The credentials are loaded before the HTTP server starts, because clients drop data after a 401.
// The HTTP server starts early, so that /ready and the web UI respond during WAL replay. At
// shutdown it is drained before any component stops. The gRPC server starts late, so that callers
// find all components running. A cluster member becomes ACTIVE in the ring only after that.
//
// A ruler needs a querier and a distributor for its own use. They serve external requests only if
// the process also has these roles.
func wiring(cfg Config) []component {
	var (
		clustered   = cfg.clustered()
		ingests     = cfg.hasRole(roleIngester)
		rules       = cfg.hasRole(roleRuler)
		gateway     = cfg.hasRole(roleStoreGateway)
		compacts    = cfg.hasRole(roleCompactor)
		distributes = rules || cfg.hasRole(roleDistributor)
		queries     = rules || cfg.hasRole(roleQuerier)
	)

	all := []component{
		{"data directory", true, buildDataDir},
		{"memory", true, buildMemoryPlan},
		{"clock", true, buildClock},
		{"credentials", true, buildGuard},
		{"token uses", cfg.Auth.Enabled(), buildTokenUses},
		{"limits", true, buildLimits},
		{"tenant memory", true, buildAccounts},
		{"http server", true, buildHTTP},
		{"health", true, buildHealth},
		{"tracing", true, buildTracing},
		{"bucket", cfg.usesBucket(), buildBucket},
		{"manifests", cfg.usesBucket(), buildManifests},
		{"single node", !clustered, buildReservation},
		{"disk", clustered && ingests, buildDisk},
		{"ring", clustered, buildRing},
		{componentFormat, true, buildFormatUpgrade},
		{"peers", clustered, buildPeers},
		{"shared bucket", clustered && cfg.usesBucket(), buildSharedBucket},
		{"reconciler", compacts, buildReconciler},
		{"ingester", ingests, buildIngester},
		{"ha voter", ingests, buildHAVoter},
		{"compactor", compacts, buildCompactor},
		{"store", cfg.readsBlocks(), buildStore},
		{"store-gateways", queries && !cfg.readsBlocks(), buildStoreGatewayClient},
		{"fan-out", clustered && queries, buildFanout},
		{"metric usage", queries, buildMetricUsage},
		{"querier", queries, buildQuerier},
		{"replicator", clustered && distributes, buildReplicator},
		{"ha pairs", distributes, buildHAAuditor},
		{"distributor", distributes, buildDistributor},
		{"rules", queries, buildRules},
		{"built-in alertmanager", rules, buildAlertmanager},
		{"notifier", queries, buildNotifier},
		{"recent metrics", (rules || clustered) && cfg.evaluatesBundledAlerts(), buildRecentMetrics},
		{"ruler", rules, buildRuler},
		{"pushgateway", rules, buildPushgateway},
		{"store gateway", gateway, buildStoreGatewayServer},
		{"grpc server", clustered, buildGRPC},
		{"membership", clustered, buildMembership},
		{"ingester membership", clustered && ingests, buildIngesterMembership},
		{"notification drain", clustered && rules, buildNotificationDrain},
		{"peer manifests", clustered && (ingests || queries || compacts), buildPeerManifests},
		{"usage series", rules && cfg.OwnMetrics.Enabled, buildUsageRecorder},
		{"own metrics", cfg.selfMonitoring(), buildSelfMonitoring},
	}
	return slices.DeleteFunc(all, func(c component) bool { return !c.enabled })
}

func buildDataDir(a *App) (_ *service.Service, err error) {
	if a.dataDir, err = datadir.Open(a.cfg.DataDir, a.logger("data directory")); err != nil {
		return nil, err
	}
	a.onClose(a.dataDir.Close)

	a.crashes.Store(new(datadir.Crashes))
	gaugefunc.Register(a.reg, prometheus.GaugeOpts{
		Name: "duramen_recent_crashes",
		Help: "Number of times in the last hour that this instance started after it had ended without a shutdown.",
	}, func() float64 { return float64(len(a.crashes.Load().Recent(a.now()))) })
	return nil, nil
}

func buildManifests(a *App) (*service.Service, error) {
	opts := manifest.OwnerOptions{CacheBytes: a.memory.Bytes(memory.Manifests), ClockCheck: a.clock.Check}
	a.manifests = manifest.NewOwnerWithOptions(opts, a.guardedBucket, a.now, a.logger("manifest"), a.reg)
	a.watch("manifests", a.manifests.Check)
	return nil, nil
}

// buildPeerManifests builds the service that lets a member start during a bucket outage without query warnings.
func buildPeerManifests(a *App) (*service.Service, error) {
	return a.peerManifests.Service(), nil
}

func buildReconciler(a *App) (_ *service.Service, err error) {
	opts := reconcile.Options{
		Owns: func(id string) bool {
			_, local := compactorCluster{a}.Owner(id)
			return local
		},
		Stop:                 func(id string) bool { return a.compactor == nil || a.compactor.Stop(id) },
		PurgeExternalObjects: a.purgeRules,
		ClockCheck:           a.clock.Check,
	}
	a.reconciler, err = reconcile.New(a.cfg.Manifest, opts, a.guardedBucket, a.manifests, a.now,
		a.logger("reconciler"), a.reg)
	if err != nil {
		return nil, err
	}

	notifyIngester := func() {
		if a.ingester != nil {
			a.ingester.CheckTenantDeletions()
		}
	}
	a.tenantDeletions = tenantdeletion.NewRequests(a.guardedBucket, a.manifests,
		a.cfg.Manifest.TenantDeletionGracePeriod, notifyIngester)
	return a.reconciler.Service(), nil
}

// purgeRules deletes the rules of a deleted tenant.
func (a *App) purgeRules(ctx context.Context, tenantID string) error {
	// A compactor without the querier role has no rule store, so it gets its own. Purge needs
	// neither limits nor a parser.
	rules := rulestore.New(a.guardedBucket, nil, nil, a.now, a.logger("rules"), nil)
	return rules.Purge(ctx, tenantID)
}

func buildLimits(a *App) (_ *service.Service, err error) {
	if a.limits, err = tenant.NewLiveLimits(a.cfg.Limits, a.logger("limits"), a.reg); err != nil {
		return nil, err
	}
	if a.cfg.Auth.Enabled() && a.cfg.hasRole(roleIngester) {
		a.limits.ExpectSeriesLimit()
	}
	a.probe("limits", 0, a.limits.Check)
	return a.limits.Service(), nil
}

func buildIngester(a *App) (_ *service.Service, err error) {
	opts := ingester.Options{
		Dir:              a.dataDir.IngesterDir(),
		InventoryDir:     a.dataDir.InventoryDir(),
		InventoryCounter: a.dataDir,
		Writer:           "ingester/" + a.dataDir.StorageID(),
		Tracing:          a.tracing,
		ClockCheck:       a.clock.Check,
		VolumeSpace:      a.host.VolumeSpace,
		SyncVolume:       a.host.SyncVolume,
		SeriesBudget:     a.memory.SeriesBudget(),
		Allocated:        a.pressure.Add,
		Pressure:         a.pressure.Pressure,
		Accounts:         a.accounts,
	}
	if a.ring != nil {
		opts.Cluster = locallimits.ForIngester(a.limits, a.ring, a.instanceID)
		opts.ReportLoss = a.disk.ReportLoss
		opts.Replicated = func() bool { return !a.disk.Migrating() && a.ring.Ring().Record().GuaranteedReplicas() > 1 }
	}

	a.ingester, err = ingester.New(a.cfg.Ingester, opts, a.guardedBucket, a.manifests, a.limits, a.now,
		a.logger("ingester"), a.reg)
	if err != nil {
		return nil, err
	}
	if a.reservation != nil {
		a.reservation.Ingester = a.ingester
	}

	a.probe(admin.CheckIngester, 0, a.ingester.Check)
	a.watch(admin.CheckDiskSpace, a.ingester.CheckSpace)
	a.watch("local blocks", a.ingester.CheckBlocks)
	a.watch("metric metadata", a.ingester.CheckMetadata)
	a.watch("series writers", a.ingester.CheckWriters)
	a.watch("stream files", a.ingester.CheckStreamFiles)
	if a.ring != nil { // On a single node, the distributor's check covers the ingester.
		a.watch(admin.CheckIngesterWrites, a.ingester.CheckWrites)
	}
	return a.ingester.Service(), nil
}

func buildHAVoter(a *App) (*service.Service, error) {
	haaudit.HandleProbes(a.members, a.ingester.Probe)
	return hapair.NewVoterService(filepath.Join(a.dataDir.Path(), "ha"), a.members, a.ring, a.ingester.IsDeleting,
		a.limits, a.accounts, a.now, a.logger("ha"), a.reg), nil
}

func buildHAAuditor(a *App) (*service.Service, error) {
	a.haAuditor = haaudit.New(haaudit.ProbeIngesters(a.members), a.limits, a.accounts, a.logger("ha"), a.reg)
	hapair.HandleLosses(a.members, a.haAuditor.Losses)
	a.watch("ha pairs", a.haAuditor.Check)
	return service.NewService("ha pairs", service.Phases{Running: a.haAuditor.Run}), nil
}

func buildStore(a *App) (_ *service.Service, err error) {
	opts := bucketstore.Options{
		Dir:                 filepath.Join(a.dataDir.Path(), "chunkstore"),
		MinFreeBytes:        diskCacheMinFree(&a.cfg, a.dataDir.Path()),
		LocalBucket:         a.cfg.Bucket.Backend == backend.Filesystem,
		DirectoryCacheBytes: a.memory.Bytes(memory.IndexDirectories),
		PageCacheBytes:      a.memory.Bytes(memory.IndexPages),
		ChunkBufferBytes:    a.memory.Bytes(memory.ChunkBuffers),
	}
	cfg := a.cfg.Chunkstore
	if cfg.DiskCache.MaxBytes == cache.AutoDiskBytes && opts.LocalBucket {
		cfg.DiskCache.MaxBytes = 0 // Caching a bucket that is on a local disk has no benefit.
	}

	a.store, err = bucketstore.Open(cfg, opts, a.guardedBucket, a.manifests, a.limits, a.now,
		a.logger("chunkstore"), a.reg)
	if err != nil {
		return nil, err
	}
	a.onClose(a.store.Close)
	a.reader = a.store.Reader
	return nil, nil
}

// diskCacheMinFree returns the number of bytes that the disk cache must leave free on its volume.
// The ingester rejects writes below a certain amount of free space. The result is twice that
// amount, so that the cache shrinks before writes fail.
func diskCacheMinFree(cfg *Config, dataDir string) int64 {
	// The ingester's default threshold of several GiB applies only if this process runs an
	// ingester.
	if !cfg.hasRole(roleIngester) {
		return 2 * int64(cfg.Ingester.MinFreeBytes)
	}
	return compactorMinFree(cmp.Or(cfg.Chunkstore.DiskCache.Dir, dataDir), cfg.Ingester.MinFreeBytes)
}

// recentSource provides the data that the ingesters hold.
type recentSource interface {
	tiered.Recent
	api.Extras
	admin.StatsSource
}

// recentData returns the local ingester on a single node, and all ingesters in a cluster.
func (a *App) recentData() recentSource {
	if a.fanout != nil {
		return a.fanout
	}
	return a.ingester
}

func buildMetricUsage(a *App) (*service.Service, error) {
	a.usage = metricusage.New(a.guardedBucket, a.manifests, a.recentData(), a.memory.Bytes(memory.MetricUsage),
		a.now, a.logger("querier"), a.reg)
	a.watch("metric usage", a.usage.Check)
	return a.usage.Service(), nil
}

func buildQuerier(a *App) (_ *service.Service, err error) {
	var opts querier.Options
	opts.SubqueryStep = a.cfg.Ruler.Evaluation.EvaluationInterval
	opts.BuildInfo = apiBuildInfo(a.build)
	opts.AdminAPI = true // The operator token permits it on every server.
	opts.ClockCheck = a.clock.Check
	opts.Rules = a.ruleEndpoints()
	opts.Usage = a.usage
	opts.AnnounceDeletions = func(ctx context.Context, id string) error { return a.admin.AnnounceDeletions(ctx, id) }
	opts.AcceptsWrites = a.cfg.hasRole(roleDistributor)
	opts.Metadata = metricmetadata.New(a.guardedBucket, a.limits, a.now, a.logger("querier"))
	opts.Metadata.Accounts = a.accounts
	opts.CORSOrigin, _ = a.cfg.Server.corsOrigin() // Validate has checked the pattern.

	opts.MemoryBytes = a.memory.APIQueryBytes()
	opts.Accounts, opts.Pressure, opts.Cores = a.accounts, a.pressure.Pressure, a.cores
	opts.ResultCacheBytes = a.memory.Bytes(memory.ResultCache)

	var manifests querier.Manifests = a.manifests
	if a.ring != nil {
		manifests = a.peerManifests
		opts.Peers = split.NewPeers(a.instanceID, a.ring, a.peers)
		// A deletion also checks the reports from before this start, because newer reports may not exist yet.
		allReports := &membership.SharedBucketCheck{Bucket: a.guardedBucket, Node: a.ring}
		opts.BucketGap, opts.VerifyBucket = a.sharedBucket.Gap, allReports.Verify
	} else {
		opts.BucketGap, opts.VerifyBucket = a.reservation.Gap, a.reservation.Verify
		opts.LocalFloor = a.ingester.LocalFloor
	}

	recent := a.recentData()
	a.querier, err = querier.New(
		a.cfg.Querier, opts, recent, recent, a.reader, manifests, a.limits, a.now, a.logger("querier"), a.reg)
	if err != nil {
		return nil, err
	}
	return a.querier.Service(), nil
}

func buildDistributor(a *App) (_ *service.Service, err error) {
	opts := distributor.Options{
		Now:       a.now,
		Clock:     a.clock,
		Clustered: a.ring != nil,
		HAAuditor: a.haAuditor,
		HATracker: hapair.NewTracker(a.members, a.limits, a.accounts, a.reg),
	}
	var push distributor.Pusher = a.localPusher()
	if a.ring != nil {
		role := ring.RoleDistributor
		if !a.cfg.hasRole(roleDistributor) {
			role = ring.RoleRuler
		}
		push = a.replicator
		opts.Writers = func() int { return len(a.ring.Ring().Members(role)) }
	}
	a.onClose(opts.HATracker.Close)

	cfg := a.cfg.Distributor
	cfg.SeriesCacheBytes = a.memory.Bytes(memory.SeriesCache)
	a.distributor, err = distributor.New(cfg, opts, push, a.limits, a.inflight, a.logger("distributor"), a.reg)
	if err != nil {
		return nil, err
	}
	rulercluster.HandleWriteStatus(a.members, a.distributor.WriteStatus)

	a.watch(admin.CheckWrites, a.distributor.CheckWrites)
	a.watch("write parameters", a.parameters.Check)
	for _, condition := range []string{"merged streams", "unverified retries", "tenant limits"} {
		a.watch(condition, func() error { return a.distributor.CheckEvents(condition) })
	}
	return service.NewService("distributor", service.Phases{Running: a.watchReadiness}), nil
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

// buildTracing builds the trace exporter. It starts early and therefore stops late, because other
// components may create spans until they have stopped.
func buildTracing(a *App) (_ *service.Service, err error) {
	id := tracing.Identity{Version: a.build.Version, Instance: a.dataDir.StorageID()}
	if a.tracing, err = tracing.New(a.cfg.Tracing, id, a.logger("tracing"), a.reg); err != nil {
		return nil, err
	}
	return a.tracing.Service(), nil
}

// buildClock builds the detector for a wrong system clock, starting from the clock readings that
// the previous run saved. Components consult the detector before they delete data because of its
// age.
func buildClock(a *App) (*service.Service, error) {
	built, _ := time.Parse(time.RFC3339, a.build.Date) // A build without a date yields the zero time.
	log := a.logger("clock")
	a.clock = wallclock.New(a.dataDir.ClockHistory(), a.now(), built, log, a.reg)
	run := func(ctx context.Context) error { return a.dataDir.RecordClock(ctx, a.clock, a.now, log) }
	a.watch("clock", func() error { return a.clock.Check(a.now()) })
	return service.NewService("clock", service.Phases{Running: run}), nil
}

// newAdminAPI returns the status API. All components and the health monitor must have been built.
func (a *App) newAdminAPI() *admin.API {
	p := admin.Process{
		Version:       a.build.Version,
		Roles:         a.cfg.ringRoles(),
		StartTime:     a.startTime,
		DataDir:       a.dataDir.Path(),
		MemoryLimit:   a.memory.Limit.Bytes,
		FailureDomain: a.cfg.Ring.FailureDomain,
		DeletionDelay: a.cfg.Manifest.DeletionDelay,
		FiringAlerts:  a.firingBuiltInAlerts,
		QueryLog:      a.logger("querier"),
		DataHealth:    a.reportDataHealth,
		Now:           a.now,
		CheckClock:    a.clock.Check,

		Guard:       a.guard,
		TokenUses:   a.tokenUses,
		Members:     a.members,
		Monitor:     a.monitor,
		Limits:      a.limits,
		Accounts:    a.accounts,
		Cluster:     compactorCluster{a},
		Gossip:      a.ring,
		Peers:       a.peerSync,
		Bucket:      a.guardedBucket,
		Manifests:   a.manifests,
		Ingester:    a.ingester,
		Distributor: a.distributor,
		Compactor:   a.compactor,
	}
	p.HTTPAddress = func() string {
		_, address := a.addresses()
		return address
	}
	if a.querier != nil {
		p.Queries = a.querier.Activity()
	}
	return admin.New(p)
}
