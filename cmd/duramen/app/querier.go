package app

import (
	"context"
	"net/http"

	"github.com/duramendb/duramen/admin"
	"github.com/duramendb/duramen/chunkstore/metricmetadata"
	"github.com/duramendb/duramen/chunkstore/reader"
	"github.com/duramendb/duramen/distributor/hapair"
	"github.com/duramendb/duramen/ingester/membership"
	"github.com/duramendb/duramen/ingester/rpc"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/rpc/grpcpool"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/querier"
	queryapi "github.com/duramendb/duramen/querier/api"
	"github.com/duramendb/duramen/querier/metricusage"
	"github.com/duramendb/duramen/querier/split"
	"github.com/duramendb/duramen/querier/storage/fanout"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/locallimits"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/auth"
	"github.com/duramendb/duramen/tenant/budget/memory"
)

// querierRole evaluates queries. A ruler has a querier without routes.
type querierRole struct {
	shared

	ingest  *ingesterRole
	gateway *gatewayRole
	rule    *rulerRole // serves the endpoints for rules and alerts

	querier *querier.Querier
	usage   *metricusage.Recorder
	fanout  *fanout.Fanout // nil on a single node
}

func (q *querierRole) buildQuerier() (_ *service.Service, err error) {
	var opts querier.Options
	opts.SubqueryStep = q.cfg.Ruler.Evaluation.EvaluationInterval
	opts.BuildInfo = apiBuildInfo(q.build)
	opts.AdminAPI = true // The operator token permits it on every server.
	opts.ClockCheck = q.clock.Check
	opts.Rules = q.rule.ruleEndpoints()
	opts.Usage = q.usage
	opts.AnnounceDeletions = func(ctx context.Context, id string) error { return q.admin.AnnounceDeletions(ctx, id) }
	opts.AcceptsWrites = q.cfg.hasRole(roleDistributor)
	opts.Metadata = metricmetadata.New(q.guardedBucket, q.limits, q.now, q.logger("querier"))
	opts.Metadata.Accounts = q.accounts
	opts.CORSOrigin, _ = q.cfg.Server.corsOrigin() // Validate has checked the pattern.

	opts.MemoryBytes = q.memory.APIQueryBytes()
	opts.Accounts, opts.Pressure, opts.Cores = q.accounts, q.pressure.Pressure, q.cores
	opts.ResultCacheBytes = q.memory.Bytes(memory.ResultCache)

	var manifests querier.Manifests = q.manifests
	if q.ring != nil {
		manifests = q.peerManifests
		opts.Peers = split.NewPeers(q.instanceID, q.ring, q.peers)
		// A deletion also checks the reports from before this start, because newer reports may not exist yet.
		allReports := &membership.SharedBucketCheck{Bucket: q.guardedBucket, Node: q.ring}
		opts.BucketGap, opts.VerifyBucket = q.sharedBucket.Gap, allReports.Verify
	} else {
		opts.BucketGap, opts.VerifyBucket = q.ingest.reservation.Gap, q.ingest.reservation.Verify
		opts.LocalFloor = q.ingest.ingester.LocalFloor
	}

	recent := q.recentData()
	q.querier, err = querier.New(
		q.cfg.Querier, opts, recent, recent, q.gateway.reader, manifests, q.limits, q.now, q.logger("querier"), q.reg)
	if err != nil {
		return nil, err
	}
	return q.querier.Service(), nil
}

// recentSource provides the data that the ingesters hold.
type recentSource interface {
	tiered.Recent
	queryapi.Extras
	admin.StatsSource
}

// recentData returns the local ingester on a single node, and all ingesters in a cluster.
func (q *querierRole) recentData() recentSource {
	if q.fanout != nil {
		return q.fanout
	}
	return q.ingest.ingester
}

func (q *querierRole) buildMetricUsage() (*service.Service, error) {
	q.usage = metricusage.New(q.guardedBucket, q.manifests, q.recentData(), q.memory.Bytes(memory.MetricUsage),
		q.now, q.logger("querier"), q.reg)
	q.watch("metric usage", q.usage.Check)
	return q.usage.Service(), nil
}

// buildFanout builds the client that sends a querier's read requests to the ingesters of the
// cluster and merges their responses.
func (q *querierRole) buildFanout() (*service.Service, error) {
	members := readMembers{client: rpc.NewReadClient(q.peers, q.reg), peers: q.peers, self: q.ring.Identity()}
	if q.ingest.ingester != nil {
		members.local = rpc.NewLocalReader(rpc.Admitted(q.ingest.ingester, q.localIngester()))
	}
	q.fanout = fanout.New(q.peerSync, members, q.cfg.Ring.InstanceZone, q.now, q.logger("fanout"), q.reg)
	q.fanout.Shards = locallimits.ForShards(q.limits, q.ring)
	q.onClose(q.fanout.Close)
	return nil, nil
}

// readMembers provides a client for querying each ingester in the ring. The client for the ingester
// in this process uses function calls instead of the network.
type readMembers struct {
	client *rpc.ReadClient
	peers  *grpcpool.Pool
	self   string
	local  *rpc.LocalReader // nil without an ingester
}

func (r readMembers) Member(m ring.Member) fanout.Member {
	if r.local != nil && m.Identity() == r.self {
		return r.local
	}
	return r.client.Reader(m.Address, m.Identity())
}

// Failing implements fanout.Members.
func (r readMembers) Failing(m ring.Member) bool {
	return (r.local == nil || m.Identity() != r.self) && r.peers.Failing(m.Address)
}

// queryRoutes returns the routes of the querier. The Prometheus API is served under apiPrefix, and
// also at the root for clients whose URL lacks the prefix.
func (q *querierRole) queryRoutes() []route {
	read := q.needs(auth.Read)
	list := q.ownTenantOrAll(auth.ListTenants)
	table := []route{
		newRoute("GET", "/api/v1/user_stats", read, admin.UserStatsHandler(q.recentData())),
		newRoute("GET", "/api/v1/user_limits", read, handlerFunc(q.admin.ServeUserLimits)),
		newRoute("GET", "/api/v1/ha_pairs", read, hapair.StatusHandler(q.members)),
		newRoute("GET", "/api/v1/metric_usage", read, handlerFunc(q.querier.ServeMetricUsage)),
		newRoute("GET", "/api/v1/estimate", read, handlerFunc(q.serveEstimate)),
		q.usageRoute(),
		newRoute("GET", "/api/v1/data_health", list, admin.ScopedHandler(q.admin.DataHealth)),
		newRoute("GET", "/api/v1/tokens", q.needs(auth.Operate), handlerFunc(q.admin.ServeTokens)),
		newRoute("GET", "/api/v1/tenants", list, admin.ScopedHandler(q.admin.Tenants)),
		newRoute("GET", "/api/v1/queries", list, admin.ScopedHandler(q.admin.RunningQueries)),
		newRoute("GET", "/api/v1/queries/heavy", list, admin.ScopedHandler(q.admin.TopQueries)),
		newRoute("DELETE", "/api/v1/queries/{id}", q.ownTenantOrAll(auth.Operate),
			admin.ScopedHandler(q.admin.StopQuery)),
	}

	// The Prometheus API decides for each of its paths which scopes it supports.
	scopedRead := q.guard.Enforce(auth.Policy{Needs: auth.Read, Supports: tenant.AnyScope()})
	deletions := q.guard.Enforce(auth.Policy{Needs: auth.Read, NeedsToChange: auth.Admin})
	for _, prefix := range []string{apiPrefix, ""} {
		api := q.querier.Handler(prefix)
		queries := newRoute("GET POST OPTIONS", prefix+"/api/v1/", q.unlessRoleMissing(scopedRead), api)
		queries.ReadOnly = true
		queries.MaxBodyBytes = queryapi.MaxFormBytes
		federate := newRoute("GET", prefix+"/federate", scopedRead, q.querier.Federate())
		queries.HasQueue, federate.HasQueue = true, true
		table = append(table,
			queries,
			newRoute("GET POST OPTIONS PUT DELETE", prefix+"/api/v1/admin/tsdb/", deletions, api),
			federate,
		)
	}
	return table
}

// serveEstimate serves GET /api/v1/estimate. It estimates how much block data a query would read.
func (q *querierRole) serveEstimate(w http.ResponseWriter, r *http.Request) {
	id, err := tenant.FromContext(r.Context())
	var estimate reader.Estimate
	if err == nil {
		_ = r.ParseForm() // Estimate reports malformed parameters as missing.
		estimate, err = q.querier.Estimate(r, id)
	}
	if err != nil {
		errkind.WriteError(w, err)
		return
	}
	errkind.WriteJSON(w, http.StatusOK, estimate)
}

// usagePrefix is the base URL of the Prometheus API that serves a tenant's own usage series.
const usagePrefix = "/usage"

// usageRoute returns the Prometheus API for the usage series of the request's tenant.
func (q *querierRole) usageRoute() route {
	api := q.querier.Handler(usagePrefix)
	serve := func(w http.ResponseWriter, r *http.Request) {
		if id, err := tenant.FromContext(r.Context()); err == nil { // A CORS preflight request has no tenant.
			r = r.WithContext(tenant.WithScope(r.Context(), tenant.UsageScope(id)))
		}
		api.ServeHTTP(w, r)
	}
	r := newRoute("GET POST OPTIONS", usagePrefix+"/api/v1/", q.needs(auth.Read), handlerFunc(serve))
	r.ReadOnly, r.HasQueue = true, true
	return r.WithBodyLimit(queryapi.MaxFormBytes)
}
