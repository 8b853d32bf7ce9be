package app

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/http/pprof"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/tenant"
)

// apiPrefix is where the Prometheus HTTP API stands, as at the peers.
const apiPrefix = "/prometheus"

// bodyTimeout bounds the time in which a write's body must have arrived.
const bodyTimeout = 2 * time.Minute

// route is one line of the table of everything that is served. Its path is a pattern of http.ServeMux, and the value of
// the label route in metrics.
type route struct {
	path    string
	methods []string
	// tenanted routes need the services: they answer 503 until all run, and know their tenant.
	tenanted bool
	// needsStart routes need the services, too, but no tenant.
	needsStart bool
	// destroys tells the requests that destroy data, which are answered only with server.enable_admin_api; nil: none does.
	destroys func(*http.Request) bool
	// readOnly routes change nothing by POST either: pages of other origins may send it, as Grafana does that asks from the
	// browser. Other routes refuse that to them, and change nothing by GET, which is never refused.
	readOnly bool
	handler  http.Handler
}

// page is a function as a handler.
type page = http.HandlerFunc

// serve returns the handler of all routes.
func (a *App) serve() http.Handler {
	a.routeTable = a.routes()
	for i := range a.routeTable {
		r := &a.routeTable[i]
		if r.tenanted {
			r.handler = a.withTenant(r.handler)
		}
		if r.tenanted || r.needsStart {
			r.handler = a.whenStarted(r.handler)
		}
		if r.destroys != nil {
			r.handler = a.requireAdminAPI("this destroys data", r.destroys, r.handler)
		}
		if onLoopback(a.cfg.Server.HTTPListenAddress) {
			r.handler = a.refuseForeignNames(r.handler)
		}
	}
	return newRouter(a.routeTable, a.notFound, a.tracing, a.logger("http"), a.reg)
}

// routes is the table. docs/api.md describes each; a test compares. Routes about the cluster are answered from the start on: that
// others cannot be seen may be why this process does not become ready.
func (a *App) routes() (table []route) {
	get, post, getPost := []string{http.MethodGet}, []string{http.MethodPost}, []string{http.MethodGet, http.MethodPost}
	add := func(routes ...route) { table = append(table, routes...) }
	always := func(*http.Request) bool { return true }
	const showsAll = "this shows all tenants"
	queries := a.cfg.hasRole(roleQuerier)
	if a.cfg.hasRole(roleDistributor) {
		push := tellSenders(readBodyInTime(a.distributor.Handler()))
		for _, path := range []string{"/api/v1/push", "/api/v1/write", "/api/prom/push", apiPrefix + "/api/v1/write"} {
			add(route{path: path, methods: []string{http.MethodPost, http.MethodGet}, tenanted: true, handler: push})
		}
	}
	if queries {
		add(a.queryRoutes()...)
	}
	if a.rulesAPI != nil {
		add(a.ruleRoutes(showsAll)...)
	}
	if queries || a.compactor != nil {
		add(route{path: "/api/v1/blocks", methods: get, tenanted: true, handler: page(a.serveBlocks)})
	}
	if a.membership != nil {
		add(route{
			path: "/ingester/prepare-shutdown", methods: append(getPost, http.MethodDelete), needsStart: true, handler: a.membership,
		})
	}
	if a.ingester != nil {
		add(
			route{path: "/ingester/flush", methods: post, needsStart: true, handler: a.ingester.FlushHandler()},
			route{
				path: "/ingester/tenants", methods: get, needsStart: true, handler: a.requireAdminAPI(showsAll, always, a.ingester.TenantsHandler()),
			},
		)
	}
	if a.compactor != nil {
		namesNone := func(r *http.Request) bool { return r.FormValue("tenant") == "" }
		status := a.requireAdminAPI(showsAll, namesNone, a.askOwner(compactorStatus, a.compactor.ServeStatus))
		add(
			route{path: "/compactor", methods: get, handler: status},
			route{path: "/compactor/run", methods: post, needsStart: true, handler: a.askOwner(compactorRun, a.compactor.ServeRun)},
		)
	}
	if d := a.tenantDeletions; d != nil { // any process of the role answers them, whoever does the work
		for _, prefix := range []string{"/compactor", "/purger"} {
			add(
				route{path: prefix + "/delete_tenant", methods: post, tenanted: true, handler: d.DeleteHandler(), destroys: always},
				route{path: prefix + "/delete_tenant_status", methods: get, tenanted: true, handler: d.StatusHandler()},
			)
		}
		add(route{path: "/compactor/undelete_tenant", methods: post, tenanted: true, handler: d.UndeleteHandler()})
	}
	if a.storeGatewayServer != nil || a.storeGatewayClient != nil {
		add(route{path: "/store-gateway/status", methods: get, handler: page(a.serveStoreGatewayStatus)})
	}
	if a.ring != nil {
		losesData := func(r *http.Request) bool { return r.FormValue("data-loss") != "" }
		add(
			route{path: "/ring", methods: get, handler: page(a.ring.ServeRing)},
			route{path: "/ring/forget", methods: post, handler: page(a.ring.ServeForget), destroys: losesData},
			route{path: "/memberlist", methods: get, handler: page(a.ring.ServeMemberlist)},
		)
	}
	metrics := promhttp.HandlerFor(a.reg, promhttp.HandlerOpts{Registry: a.reg, EnableOpenMetrics: true})
	add(
		route{path: "/ready", methods: get, handler: page(a.serveReady)},
		route{path: "/healthz", methods: get, handler: page(a.serveHealth)},
		route{path: "/api/v1/cluster", methods: get, handler: page(a.serveCluster)},
		route{path: "/api/v1/whoami", methods: get, handler: page(a.serveWhoami)},
		route{path: "/metrics", methods: get, handler: metrics},
		route{path: "/config", methods: get, handler: page(a.serveConfig)},
		route{path: "/log-level", methods: append(getPost, http.MethodPut), handler: page(a.serveLogLevel)},
		route{path: "/debug/pprof/", methods: getPost, handler: page(pprof.Index)},
		route{path: "/debug/pprof/cmdline", methods: get, handler: page(serveCmdline)},
		route{path: "/debug/pprof/profile", methods: getPost, handler: page(pprof.Profile)},
		route{path: "/debug/pprof/symbol", methods: getPost, handler: page(pprof.Symbol)},
		route{path: "/debug/pprof/trace", methods: getPost, handler: page(pprof.Trace)},
		route{path: apiPrefix, methods: get, handler: page(serveBaseURL)},
		route{path: apiPrefix + "/{$}", methods: get, handler: page(serveBaseURL)},
	)
	add(a.pageRoutes()...)
	for _, prefix := range []string{apiPrefix, ""} { // what clients and promtool ask of a Prometheus
		add(
			route{path: prefix + "/-/ready", methods: get, handler: page(a.serveReady)},
			route{path: prefix + "/-/healthy", methods: get, handler: page(serveAlive)},
			route{path: prefix + "/version", methods: get, handler: page(a.serveVersion)},
		)
	}
	return table
}

// queryRoutes are the querier's. The Prometheus API is below apiPrefix, and at the root of the port for clients that were
// given that URL.
func (a *App) queryRoutes() []route {
	get, getPost := []string{http.MethodGet}, []string{http.MethodGet, http.MethodPost, http.MethodOptions}
	var stats statsSource = a.ingester
	if a.fanout != nil {
		stats = a.fanout
	}
	// All but to list deletions and to take them back.
	deletes := func(r *http.Request) bool { return !strings.Contains(r.URL.Path, "/admin/tsdb/deletions") }
	table := []route{
		{path: "/api/v1/user_stats", methods: get, tenanted: true, handler: userStatsHandler(stats)},
		{path: "/api/v1/user_limits", methods: get, tenanted: true, handler: page(a.serveUserLimits)},
		{path: "/api/v1/tenants", methods: get, needsStart: true, handler: a.overTenants(a.serveTenants)},
	}
	table = append(table, a.activityRoutes()...)
	for _, prefix := range []string{apiPrefix, ""} {
		api := a.querier.Handler(prefix)
		if prefix == "" {
			api = a.withoutAlerts(api)
		}
		table = append(table,
			route{path: prefix + "/api/v1/", methods: getPost, tenanted: true, readOnly: true, handler: api},
			route{
				path: prefix + "/api/v1/admin/tsdb/", methods: append(getPost, http.MethodPut, http.MethodDelete), tenanted: true,
				handler: api, destroys: deletes,
			},
			route{path: prefix + "/federate", methods: get, tenanted: true, handler: a.querier.Federate()},
		)
	}
	return table
}

// tellSenders answers GET with a line of text: some senders ask the URL so before they begin, and take any answer but 2xx
// for a fault.
func tellSenders(push http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost {
			push.ServeHTTP(w, r)
			return
		}
		_, _ = io.WriteString(w, "remote write is taken here, by POST\n") // the client is gone when this fails
	})
}

// withoutAlerts leaves the path free at which Cortex and Mimir take the configuration of Alertmanager: their clients would take
// Prometheus' answer for it.
func (a *App) withoutAlerts(api http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if first, _, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/api/v1/"), "/"); first == "alerts" {
			a.notFound(w, r)
			return
		}
		api.ServeHTTP(w, r)
	})
}

// readBodyInTime ends requests whose body does not arrive, so that slow senders do not hold memory.
func readBodyInTime(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// The server resets the deadline before the next request. Only a test's writer does not support it.
		_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(bodyTimeout))
		next.ServeHTTP(w, r)
	})
}

// whenStarted answers 503 until all parts run. Senders repeat the request.
func (a *App) whenStarted(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !a.started.Load() {
			w.Header().Set("Retry-After", "1")
			http.Error(w, "starting: see /ready", http.StatusServiceUnavailable)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// requireAdminAPI answers 403 to those requests that need the permission, unless they have it: what says what they do.
func (a *App) requireAdminAPI(what string, needs func(*http.Request) bool, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !a.mayOperate(r) && needs(r) {
			http.Error(w, what+", which is not allowed here: server.enable_admin_api is "+
				a.cfg.Server.EnableAdminAPI.String()+"; auto allows it where server and URL are on loopback, true everywhere", http.StatusForbidden)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// withTenant finds the request's tenant. A browser asks with OPTIONS, without our header, before it sends it.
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

// notFound answers every other path, with a hint where the path looks like a known mistake.
func (a *App) notFound(w http.ResponseWriter, r *http.Request) {
	hint := "see / for what there is"
	switch path := r.URL.Path; {
	case strings.HasSuffix(path, "/otlp/v1/metrics"):
		hint = "OTLP is not taken yet; remote write is at /api/v1/push"
	case strings.HasPrefix(path, "/api/v1/") || strings.HasPrefix(path, "/api/prom/api/v1/"):
		hint = "the Prometheus API is at " + apiPrefix + "/api/v1/…"
	case a.ring == nil && slices.Contains([]string{"/ring", "/ring/forget", "/memberlist", "/ingester/prepare-shutdown"}, path):
		hint = "this process is no member of a cluster"
	}
	http.Error(w, "404: nothing at "+r.URL.Path+"; "+hint, http.StatusNotFound)
}

// statsSource knows how much a tenant writes: the ingester, or all of a cluster.
type statsSource interface {
	UserStats(ctx context.Context, tenantID string) (ingesterapi.UserStats, error)
}

// userStats is what Cortex and its descendants tell a tenant about itself, with their names.
type userStats struct {
	IngestionRate     float64 `json:"ingestionRate"`
	NumSeries         uint64  `json:"numSeries"`
	APIIngestionRate  float64 `json:"APIIngestionRate"`
	RuleIngestionRate float64 `json:"RuleIngestionRate"`
}

// userStatsHandler tells the tenant in the request's context its series in memory and its samples per second.
func userStatsHandler(source statsSource) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		id, err := tenant.FromContext(r.Context())
		var s ingesterapi.UserStats
		if err == nil {
			s, err = source.UserStats(r.Context(), id)
		}
		if err != nil {
			errkind.WriteError(w, err)
			return
		}
		errkind.WriteJSON(w, http.StatusOK, userStats{
			IngestionRate: s.SamplesPerSecond + s.ResultsPerSecond, NumSeries: s.Series,
			APIIngestionRate: s.SamplesPerSecond, RuleIngestionRate: s.ResultsPerSecond,
		})
	})
}

// writeIndented is errkind.WriteJSON for answers that people read.
func writeIndented(w http.ResponseWriter, status int, answer any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	e := json.NewEncoder(w)
	e.SetIndent("", "  ")
	_ = e.Encode(answer) // the client is gone when this fails
}
