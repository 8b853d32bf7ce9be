package app

import (
	"slices"

	"github.com/duramendb/duramen/admin"
	"github.com/duramendb/duramen/internal/service"
)

// component defines one part of the process, such as the ingester or the HTTP server: its name,
// whether it is needed, and how to build it.
type component struct {
	name    string
	enabled bool
	// build creates the component and stores it in its role, without starting it. It returns a nil
	// service if the component has no background work. It passes the health checks to watch.
	build func() (*service.Service, error)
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
func (a *App) wiring() []component {
	var (
		cfg         = &a.cfg
		clustered   = cfg.clustered()
		ingests     = cfg.hasRole(roleIngester)
		rules       = cfg.hasRole(roleRuler)
		gateway     = cfg.hasRole(roleStoreGateway)
		compacts    = cfg.hasRole(roleCompactor)
		distributes = rules || cfg.hasRole(roleDistributor)
		queries     = rules || cfg.hasRole(roleQuerier)
	)

	all := []component{
		{"data directory", true, a.buildDataDir},
		{"memory", true, a.buildMemoryPlan},
		{"clock", true, a.buildClock},
		{"credentials", true, a.buildGuard},
		{"token uses", cfg.Auth.Enabled(), a.buildTokenUses},
		{"limits", true, a.buildLimits},
		{"tenant memory", true, a.buildAccounts},
		{"http server", true, a.buildHTTP},
		{"health", true, a.buildHealth},
		{"tracing", true, a.buildTracing},
		{"bucket", cfg.usesBucket(), a.buildBucket},
		{"manifests", cfg.usesBucket(), a.buildManifests},
		{"single node", !clustered, a.buildReservation},
		{"disk", clustered && ingests, a.buildDisk},
		{"ring", clustered, a.buildRing},
		{componentFormat, true, a.buildFormatUpgrade},
		{"peers", clustered, a.buildPeers},
		{"shared bucket", clustered && cfg.usesBucket(), a.buildSharedBucket},
		{"reconciler", compacts, a.buildReconciler},
		{"ingester", ingests, a.buildIngester},
		{"ha voter", ingests, a.buildHAVoter},
		{"compactor", compacts, a.buildCompactor},
		{"store", cfg.readsBlocks(), a.buildStore},
		{"store-gateways", queries && !cfg.readsBlocks(), a.buildStoreGatewayClient},
		{"fan-out", clustered && queries, a.buildFanout},
		{"metric usage", queries, a.buildMetricUsage},
		{"querier", queries, a.buildQuerier},
		{"replicator", clustered && distributes, a.buildReplicator},
		{"ha pairs", distributes, a.buildHAAuditor},
		{"distributor", distributes, a.buildDistributor},
		{"rules", queries, a.buildRules},
		{"built-in alertmanager", rules, a.buildAlertmanager},
		{"notifier", queries, a.buildNotifier},
		{"recent metrics", (rules || clustered) && cfg.evaluatesBundledAlerts(), a.buildRecentMetrics},
		{"ruler", rules, a.buildRuler},
		{"pushgateway", rules, a.buildPushgateway},
		{"store gateway", gateway, a.buildStoreGatewayServer},
		{"grpc server", clustered, a.buildGRPC},
		{"membership", clustered, a.buildMembership},
		{"ingester membership", clustered && ingests, a.buildIngesterMembership},
		{"notification drain", clustered && rules, a.buildNotificationDrain},
		{"peer manifests", clustered && (ingests || queries || compacts), a.buildPeerManifests},
		{"usage series", rules && cfg.OwnMetrics.Enabled, a.buildUsageRecorder},
		{"own metrics", cfg.selfMonitoring(), a.buildSelfMonitoring},
	}
	return slices.DeleteFunc(all, func(c component) bool { return !c.enabled })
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
		Cluster:     &a.compactorRole,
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
