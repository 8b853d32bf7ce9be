package app

import (
	"io"
	"net/http"
	"net/http/pprof"
	"slices"
	"strings"

	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/duramendb/duramen/admin"
	"github.com/duramendb/duramen/chunkstore/reader"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/httpserver"
	"github.com/duramendb/duramen/internal/inflight"
	"github.com/duramendb/duramen/internal/logging"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/internal/tracing"
	queryapi "github.com/duramendb/duramen/querier/api"
	"github.com/duramendb/duramen/tenant"
)

// apiPrefix is the path prefix of the Prometheus HTTP API. Cortex and Mimir use the same prefix.
const apiPrefix = "/prometheus"

// handlerFunc abbreviates http.HandlerFunc in the route table.
type handlerFunc = http.HandlerFunc

func buildHTTP(a *App) (*service.Service, error) {
	cfg := &a.cfg.Server
	if err := cfg.checkWebConfig(); err != nil {
		return nil, err
	}

	connections := httpserver.ConnectionLimit(cfg.MaxConnections)
	a.inflight = inflight.New(inflight.Config{MaxBytes: cfg.MaxInflightBytes, MaxRequests: connections},
		tenant.ClientKey, a.logger("http"), a.reg)
	a.http = httpserver.New(httpserver.Config{
		ListenAddress: cfg.HTTPListenAddress, WebConfigFile: cfg.WebConfigFile, MaxConnections: connections,
		ShutdownDelay: cfg.ShutdownDelay, ShutdownTimeout: cfg.ShutdownTimeout,
	}, a.logger("http"), a.reg)
	return a.http.Service(), nil
}

// newRouter returns the handler of all routes.
func (a *App) newRouter() http.Handler {
	opts := httpserver.RouterOptions{
		Started:       a.started.Load,
		ResolveTenant: a.withTenant,
		GuardDestructive: func(destroys func(*http.Request) bool, next http.Handler) http.Handler {
			return a.access.Require("deleting data", destroys, next)
		},
		Inflight: a.inflight,
		NotFound: a.notFound,
		Tracing:  a.tracing,
	}
	if httpserver.IsLoopback(a.cfg.Server.HTTPListenAddress) {
		allowed, _ := a.cfg.Server.corsOrigin() // Validate has checked the pattern.
		opts.CheckHost = func(next http.Handler) http.Handler { return a.http.RejectDNSRebinding(allowed, next) }
	}
	a.routeTable = a.routes()
	return httpserver.NewRouter(a.routeTable, opts, a.logger("http"), a.reg)
}

// routes returns the route table for the roles of this process. A test checks that the API
// reference documents every route.
//
// The cluster status routes are available during startup, because unreachable members may be the
// reason why the process does not become ready.
func (a *App) routes() (table []httpserver.Route) {
	get, post, getPost := []string{http.MethodGet}, []string{http.MethodPost}, []string{http.MethodGet, http.MethodPost}
	add := func(routes ...httpserver.Route) { table = append(table, routes...) }
	always := func(*http.Request) bool { return true }
	const listAllTenants = "listing all tenants"
	queries := a.cfg.hasRole(roleQuerier)

	if a.cfg.hasRole(roleDistributor) {
		push := acceptProbes(a.distributor.Handler())
		for _, path := range []string{"/api/v1/push", "/api/v1/write", "/api/prom/push", apiPrefix + "/api/v1/write"} {
			add(httpserver.Route{
				Path: path, Methods: []string{http.MethodPost, http.MethodGet}, Tenanted: true, Handler: push,
				MaxBodyBytes: inflight.Streamed,
			})
		}
	}
	if queries {
		add(a.queryRoutes()...)
	}
	if a.rulesAPI != nil {
		add(a.ruleRoutes(listAllTenants)...)
	}
	if queries || a.compactor != nil {
		add(httpserver.Route{
			Path: "/api/v1/blocks", Methods: get, Tenanted: true, Handler: handlerFunc(a.admin.ServeBlocks),
		})
	}
	if a.membership != nil {
		add(httpserver.Route{
			Path:       "/ingester/prepare-shutdown",
			Methods:    append(getPost, http.MethodDelete),
			NeedsStart: true,
			Handler:    a.membership,
		})
	}
	if a.ingester != nil {
		add(
			httpserver.Route{
				Path: "/ingester/flush", Methods: post, NeedsStart: true, Handler: a.ingester.FlushHandler(),
			},
			httpserver.Route{
				Path:       "/ingester/tenants",
				Methods:    get,
				NeedsStart: true,
				Handler:    a.access.Require(listAllTenants, always, a.ingester.TenantsHandler()),
			},
		)
	}
	if a.compactor != nil {
		noTenantParam := func(r *http.Request) bool { return r.FormValue("tenant") == "" }
		status := a.access.Require(listAllTenants, noTenantParam, handlerFunc(a.admin.ServeCompactorStatus))
		add(
			httpserver.Route{Path: "/compactor", Methods: get, Handler: status},
			httpserver.Route{
				Path:       "/compactor/run",
				Methods:    post,
				NeedsStart: true,
				Handler:    handlerFunc(a.admin.ServeCompactorRun),
			},
		)
	}
	if d := a.tenantDeletions; d != nil { // Any compactor serves these routes, even if it does not own the tenant.
		for _, prefix := range []string{"/compactor", "/purger"} {
			add(
				httpserver.Route{
					Path:     prefix + "/delete_tenant",
					Methods:  post,
					Tenanted: true,
					Handler:  d.DeleteHandler(),
					Destroys: always,
				},
				httpserver.Route{
					Path: prefix + "/delete_tenant_status", Methods: get, Tenanted: true, Handler: d.StatusHandler(),
				},
			)
		}
		add(httpserver.Route{
			Path: "/compactor/undelete_tenant", Methods: post, Tenanted: true, Handler: d.UndeleteHandler(),
		})
	}
	if a.storeGatewayServer != nil || a.storeGatewayClient != nil {
		add(httpserver.Route{
			Path: "/store-gateway/status", Methods: get, Handler: handlerFunc(a.serveStoreGatewayStatus),
		})
	}
	if a.ring != nil {
		losesData := func(r *http.Request) bool { return r.FormValue("data-loss") != "" }
		add(
			httpserver.Route{Path: "/ring", Methods: get, Handler: handlerFunc(a.ring.ServeRing)},
			httpserver.Route{
				Path: "/ring/forget", Methods: post, Handler: handlerFunc(a.ring.ServeForget), Destroys: losesData,
			},
			httpserver.Route{Path: "/memberlist", Methods: get, Handler: handlerFunc(a.ring.ServeMemberlist)},
		)
	}

	metrics := promhttp.HandlerFor(a.reg, promhttp.HandlerOpts{Registry: a.reg, EnableOpenMetrics: true})
	add(
		httpserver.Route{Path: "/ready", Methods: get, Handler: handlerFunc(a.serveReady)},
		httpserver.Route{Path: "/healthz", Methods: get, Handler: handlerFunc(a.admin.ServeHealth)},
		httpserver.Route{Path: "/api/v1/cluster", Methods: get, Handler: handlerFunc(a.admin.ServeCluster)},
		httpserver.Route{Path: "/api/v1/whoami", Methods: get, Handler: handlerFunc(a.serveWhoami)},
		httpserver.Route{Path: "/metrics", Methods: get, Handler: metrics},
		httpserver.Route{Path: "/config", Methods: get, Handler: handlerFunc(a.serveConfig)},
		httpserver.Route{
			Path: "/log-level", Methods: append(getPost, http.MethodPut), Handler: logging.LevelHandler(a.level, a.log),
		},
		httpserver.Route{Path: "/debug/pprof/", Methods: getPost, Handler: handlerFunc(pprof.Index)},
		httpserver.Route{Path: "/debug/pprof/cmdline", Methods: get, Handler: handlerFunc(serveCmdline)},
		httpserver.Route{Path: "/debug/pprof/profile", Methods: getPost, Handler: handlerFunc(pprof.Profile)},
		httpserver.Route{Path: "/debug/pprof/symbol", Methods: getPost, Handler: handlerFunc(pprof.Symbol)},
		httpserver.Route{Path: "/debug/pprof/trace", Methods: getPost, Handler: handlerFunc(pprof.Trace)},
		httpserver.Route{Path: apiPrefix, Methods: get, Handler: handlerFunc(serveBaseURL)},
		httpserver.Route{Path: apiPrefix + "/{$}", Methods: get, Handler: handlerFunc(serveBaseURL)},
	)
	add(a.pageRoutes()...)
	for _, prefix := range []string{apiPrefix, ""} { // promtool and other Prometheus clients use these paths.
		add(
			httpserver.Route{Path: prefix + "/-/ready", Methods: get, Handler: handlerFunc(a.serveReady)},
			httpserver.Route{Path: prefix + "/-/healthy", Methods: get, Handler: handlerFunc(serveAlive)},
			httpserver.Route{Path: prefix + "/version", Methods: get, Handler: handlerFunc(a.serveVersion)},
		)
	}
	return table
}

// queryRoutes returns the routes of the querier. The Prometheus API is served under apiPrefix, and
// also at the root for clients whose URL lacks the prefix.
func (a *App) queryRoutes() []httpserver.Route {
	get, getPost := []string{http.MethodGet}, []string{http.MethodGet, http.MethodPost, http.MethodOptions}
	var stats admin.StatsSource = a.ingester
	if a.fanout != nil {
		stats = a.fanout
	}
	// Listing and canceling deletions does not destroy data.
	deletes := func(r *http.Request) bool { return !strings.Contains(r.URL.Path, "/admin/tsdb/deletions") }
	table := []httpserver.Route{
		{Path: "/api/v1/user_stats", Methods: get, Tenanted: true, Handler: admin.UserStatsHandler(stats)},
		{Path: "/api/v1/user_limits", Methods: get, Tenanted: true, Handler: handlerFunc(a.admin.ServeUserLimits)},
		{Path: "/api/v1/tenants", Methods: get, NeedsStart: true, Handler: a.access.Scope(a.admin.Tenants)},
	}
	table = append(table, a.activityRoutes()...)

	for _, prefix := range []string{apiPrefix, ""} {
		api := a.querier.Handler(prefix)
		if prefix == "" {
			api = a.withoutAlerts(api)
		}
		table = append(table,
			httpserver.Route{
				Path: prefix + "/api/v1/", Methods: getPost, Tenanted: true, ReadOnly: true, Handler: api,
				MaxBodyBytes: queryapi.MaxFormBytes,
			},
			httpserver.Route{
				Path:     prefix + "/api/v1/admin/tsdb/",
				Methods:  append(getPost, http.MethodPut, http.MethodDelete),
				Tenanted: true,
				Handler:  api,
				Destroys: deletes,
			},
			httpserver.Route{Path: prefix + "/federate", Methods: get, Tenanted: true, Handler: a.querier.Federate()},
		)
	}
	return table
}

// acceptProbes wraps the push handler so that GET requests receive status 200. Some remote-write
// clients probe the URL before they write, and treat any other status as an error.
func acceptProbes(push http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost {
			push.ServeHTTP(w, r)
			return
		}
		// A write error means that the client has disconnected.
		_, _ = io.WriteString(w, "this is the remote-write endpoint; send samples with POST\n")
	})
}

// withoutAlerts wraps the Prometheus API so that /api/v1/alerts returns 404. In Cortex and Mimir,
// that path serves the Alertmanager configuration. Their clients, such as mimirtool, would misread
// Prometheus' list of alerts as such a configuration.
func (a *App) withoutAlerts(api http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if first, _, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/api/v1/"), "/"); first == "alerts" {
			a.notFound(w, r)
			return
		}
		api.ServeHTTP(w, r)
	})
}

// withTenant is the middleware that adds the tenant to the request context. It skips OPTIONS
// requests, because browsers send a CORS preflight without the tenant header.
func (a *App) withTenant(next http.Handler) http.Handler {
	tenanted := tenant.Middleware(a.cfg.defaultTenant(), traceTenant(next))
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodOptions {
			next.ServeHTTP(w, r)
			return
		}
		tenanted.ServeHTTP(w, r)
	})
}

// notFound responds with status 404, and adds a hint if the path resembles a common mistake.
func (a *App) notFound(w http.ResponseWriter, r *http.Request) {
	hint := "see / for an overview"
	switch path := r.URL.Path; {
	case strings.HasSuffix(path, "/otlp/v1/metrics"):
		hint = "OTLP is not supported yet; remote write is at /api/v1/push"
	case strings.HasPrefix(path, "/api/v1/") || strings.HasPrefix(path, "/api/prom/api/v1/"):
		hint = "the Prometheus API is at " + apiPrefix + "/api/v1/…"
	case a.ring == nil &&
		slices.Contains([]string{"/ring", "/ring/forget", "/memberlist", "/ingester/prepare-shutdown"}, path):
		hint = "this instance is not part of a cluster"
	}
	http.Error(w, "404 not found: "+r.URL.Path+"; "+hint, http.StatusNotFound)
}

// traceTenant is a middleware that adds the tenant ID to the span of the request.
func traceTenant(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if span := tracing.Current(r.Context()); span.Recording() {
			if id, err := tenant.FromContext(r.Context()); err == nil {
				span.String("tenant", id)
			}
		}
		next.ServeHTTP(w, r)
	})
}

// activityRoutes returns the HTTP routes that list running and top queries, stop a query, and
// estimate the cost of a query. Operators can list and stop queries without a tenant header.
func (a *App) activityRoutes() []httpserver.Route {
	get := []string{http.MethodGet}
	return []httpserver.Route{
		{Path: "/api/v1/queries", Methods: get, NeedsStart: true, Handler: a.access.Scope(a.admin.RunningQueries)},
		{Path: "/api/v1/queries/heavy", Methods: get, NeedsStart: true, Handler: a.access.Scope(a.admin.TopQueries)},
		{Path: "/api/v1/estimate", Methods: get, Tenanted: true, Handler: handlerFunc(a.serveEstimate)},
		{
			Path:       "/api/v1/queries/{id}",
			Methods:    []string{http.MethodDelete},
			NeedsStart: true,
			Handler:    a.access.Scope(a.admin.StopQuery),
		},
	}
}

// serveEstimate serves GET /api/v1/estimate. It estimates how much block data a query would read.
func (a *App) serveEstimate(w http.ResponseWriter, r *http.Request) {
	id, err := tenant.FromContext(r.Context())
	var estimate reader.Estimate
	if err == nil {
		_ = r.ParseForm() // Estimate reports malformed parameters as missing.
		estimate, err = a.querier.Estimate(r, id)
	}
	if err != nil {
		errkind.WriteError(w, err)
		return
	}
	errkind.WriteJSON(w, http.StatusOK, estimate)
}
