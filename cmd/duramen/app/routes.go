package app

import (
	"net/http"
	"net/http/pprof"
	"strings"

	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/duramendb/duramen/admin"
	"github.com/duramendb/duramen/chunkstore/reader"
	"github.com/duramendb/duramen/distributor/hapair"
	"github.com/duramendb/duramen/ingester/membership"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/foreignparams"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/internal/httpserver"
	"github.com/duramendb/duramen/internal/inflight"
	"github.com/duramendb/duramen/internal/logging"
	"github.com/duramendb/duramen/internal/memory"
	"github.com/duramendb/duramen/internal/service"
	queryapi "github.com/duramendb/duramen/querier/api"
	"github.com/duramendb/duramen/ruler/alertmanager/amapi"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/auth"
)

// apiPrefix is the path prefix of the Prometheus HTTP API. Cortex and Mimir use the same prefix.
const apiPrefix = "/prometheus"

// handlerFunc abbreviates http.HandlerFunc in the route table.
type handlerFunc = http.HandlerFunc

func buildHTTP(a *App) (*service.Service, error) {
	cfg := &a.cfg.Server
	if err := httpserver.CheckWebConfig(cfg.WebConfigFile, a.cfg.Auth.Enabled()); err != nil {
		return nil, err
	}

	a.inflight = inflight.New(inflight.Config{
		MaxBytes: a.memory.Bytes(memory.Requests), MaxRequests: a.maxConnections(), TenantKey: auth.TenantKey,
		Accounts: a.accounts,
	}, auth.ClientKey, a.logger("http"), a.reg)
	a.http = httpserver.New(httpserver.Config{
		Listen:          a.host.Listen,
		ListenAddress:   cfg.HTTPListenAddress,
		WebConfigFile:   cfg.WebConfigFile,
		MaxConnections:  a.maxConnections,
		ShutdownDelay:   cfg.ShutdownDelay,
		ShutdownTimeout: cfg.ShutdownTimeout,
	}, a.logger("http"), a.reg)
	return a.http.Service(), nil
}

// maxConnections returns the current limit on HTTP connections, which falls as the ingester opens TSDBs.
func (a *App) maxConnections() int {
	reserved := 0
	if a.ingester != nil {
		reserved = a.ingester.ReservedDescriptors()
	}
	return min(a.cfg.Server.MaxConnections, fsutil.ConnectionDescriptors(reserved))
}

// newRouter returns the handler of all routes.
func (a *App) newRouter() (http.Handler, error) {
	allowed, _ := a.cfg.Server.corsOrigin() // Validate has checked the pattern.
	opts := httpserver.RouterOptions{
		Started: a.started.Load, Inflight: a.inflight, NotFound: a.notFound, Tracing: a.tracing,
	}
	// A web page has no token. With tokens, the check would only reject the writes that a sidecar forwards.
	if !a.cfg.Auth.Enabled() || httpserver.IsLoopback(a.cfg.Server.HTTPListenAddress) {
		opts.CheckHost = func(next http.Handler) http.Handler { return httpserver.RejectDNSRebinding(allowed, next) }
	}
	a.routeTable = a.routes()
	return httpserver.NewRouter(a.routeTable, opts, a.logger("http"), a.reg)
}

// route abbreviates httpserver.Route in the route table.
type route = httpserver.Route

// newRoute returns a route that is served after startup. methods is a list such as "GET POST".
func newRoute(methods, path string, access httpserver.Middleware, handler http.Handler) route {
	return route{Path: path, Methods: strings.Fields(methods), Access: access, Handler: handler}
}

// duringStartup marks routes as available while the components start.
func duringStartup(routes ...route) []route {
	for i := range routes {
		routes[i].DuringStartup = true
	}
	return routes
}

// needs returns the access check of a route that requires one permission.
func (a *App) needs(p auth.Permission) httpserver.Middleware {
	return a.guard.Enforce(auth.Policy{Needs: p})
}

// ownTenantOrAll returns the access check of a route that serves a tenant's own data to a client
// with the permission to read it, and the data of all tenants to a client with the permission "all".
func (a *App) ownTenantOrAll(all auth.Permission) httpserver.Middleware {
	return a.guard.Enforce(auth.Policy{Needs: auth.Read, AllTenants: all})
}

// routes returns the route table for the roles of this process. Tests check that the API reference
// documents every route, and that each route requires the documented permission.
func (a *App) routes() (table []route) {
	add := func(routes ...route) { table = append(table, routes...) }
	read, deletes, operate := a.needs(auth.Read), a.needs(auth.Admin), a.needs(auth.Operate)
	queries := a.cfg.hasRole(roleQuerier)

	if a.cfg.hasRole(roleDistributor) {
		add(a.writeRoutes()...)
	}
	if a.pushgateway != nil {
		for _, path := range []string{"/metrics/job/", "/metrics/job@base64/"} {
			add(newRoute("PUT POST DELETE", path, a.writeAccess, a.pushgateway).WithBodyLimit(inflight.Streamed))
		}
	}
	if queries {
		add(a.queryRoutes()...)
	}
	if a.rulesAPI != nil {
		add(a.ruleRoutes()...)
		add(a.alertmanagerRoutes()...)
	}
	if queries || a.compactor != nil {
		add(
			newRoute("GET", "/api/v1/blocks", read, handlerFunc(a.admin.ServeBlocks)),
			newRoute("GET", "/api/v1/blocks/packing_estimate", read, handlerFunc(a.admin.ServePackingEstimate)),
		)
	}
	if a.guardedBucket != nil {
		add(
			newRoute("GET", "/api/v1/upgrade", a.needs(auth.Monitor), handlerFunc(a.admin.ServeUpgrade)),
			newRoute("POST", "/api/v1/upgrade/finalize", operate, handlerFunc(a.admin.ServeFinalize)),
		)
	}
	add(newRoute("POST", "/api/v1/flush", operate, handlerFunc(a.admin.ServeFlush)))
	if a.membership != nil {
		add(newRoute("GET POST DELETE", "/ingester/prepare-shutdown", operate, a.membership))
	}
	if a.ingester != nil {
		add(
			newRoute("POST", "/ingester/flush", operate, a.ingester.FlushHandler()),
			newRoute("GET", "/ingester/tenants", a.needs(auth.ListTenants), a.ingester.TenantsHandler()),
		)
	}
	if a.compactor != nil {
		status := handlerFunc(a.admin.ServeCompactorStatus)
		add(duringStartup(newRoute("GET", "/compactor", a.ownTenantOrAll(auth.ListTenants), status))...)
		add(newRoute("POST", "/compactor/run", operate, handlerFunc(a.admin.ServeCompactorRun)))
	}
	if d := a.tenantDeletions; d != nil { // Any compactor serves these routes, even if it does not own the tenant.
		presence := a.admin.IngestersMayHold
		for _, prefix := range []string{"/compactor", "/purger"} {
			add(
				newRoute("POST", prefix+"/delete_tenant", deletes, d.DeleteHandler(presence)),
				newRoute("GET", prefix+"/delete_tenant_status", read, d.StatusHandler()),
			)
		}
		add(
			newRoute("GET", "/compactor/delete_tenant_preview", deletes, d.PreviewHandler(presence)),
			newRoute("POST", "/compactor/undelete_tenant", deletes, d.UndeleteHandler(presence)),
		)
	}
	for i, r := range table { // The remaining routes do not access the data of tenants.
		table[i].Handler = a.parameters.Reject(bodyKind(r), apiPrefix, r.Handler)
	}
	add(duringStartup(a.processRoutes()...)...)
	add(duringStartup(a.pageRoutes()...)...)
	return table
}

func bodyKind(r route) foreignparams.Kind {
	switch {
	case strings.HasSuffix(r.Path, "/rules/"), strings.HasPrefix(r.Path, amapi.V2Path),
		r.Path == amapi.ConfigPath, strings.HasPrefix(r.Path, amapi.NotificationsPath):
		return foreignparams.Document
	case r.MaxBodyBytes == inflight.Streamed:
		return foreignparams.Write
	default:
		return foreignparams.Form
	}
}

// processRoutes returns the routes that report on this process and its cluster. They are served
// during startup, because unreachable members may be the reason why the process is not ready.
func (a *App) processRoutes() []route {
	monitor, operate := a.needs(auth.Monitor), a.needs(auth.Operate)
	anyToken := a.guard.Enforce(auth.Policy{Supports: tenant.AnyScope()})
	metrics := promhttp.HandlerFor(a.reg, promhttp.HandlerOpts{Registry: a.reg, EnableOpenMetrics: true})
	table := []route{
		newRoute("GET", "/ready", auth.Open, handlerFunc(a.serveReady)),
		newRoute("GET", "/healthz", monitor, handlerFunc(a.admin.ServeHealth)),
		newRoute("GET", "/api/v1/cluster", monitor, handlerFunc(a.admin.ServeCluster)),
		newRoute("GET", "/api/v1/whoami", anyToken, handlerFunc(a.serveWhoami)),
		newRoute("GET", "/metrics", monitor, metrics),
		newRoute("GET", "/config", operate, handlerFunc(a.serveConfig)),
		newRoute("GET POST PUT", "/log-level", operate, logging.LevelHandler(a.level, a.log)),
		newRoute("GET POST", "/debug/pprof/", operate, handlerFunc(pprof.Index)),
		newRoute("GET", "/debug/pprof/cmdline", operate, handlerFunc(serveCmdline)),
		newRoute("GET POST", "/debug/pprof/profile", operate, handlerFunc(pprof.Profile)),
		newRoute("GET POST", "/debug/pprof/symbol", operate, handlerFunc(pprof.Symbol)),
		newRoute("GET POST", "/debug/pprof/trace", operate, handlerFunc(pprof.Trace)),
		newRoute("GET", apiPrefix, auth.Open, handlerFunc(serveBaseURL)),
		newRoute("GET", apiPrefix+"/{$}", auth.Open, handlerFunc(serveBaseURL)),
	}
	for _, prefix := range []string{apiPrefix, ""} { // promtool and other Prometheus clients use these paths.
		table = append(table,
			newRoute("GET", prefix+"/-/ready", auth.Open, handlerFunc(a.serveReady)),
			newRoute("GET", prefix+"/-/healthy", auth.Open, handlerFunc(serveAlive)),
			newRoute("GET", prefix+"/version", auth.Open, handlerFunc(a.serveVersion)),
		)
	}
	if a.storeGatewayServer != nil || a.storeGatewayClient != nil {
		table = append(table, newRoute("GET", "/store-gateway/status", monitor, handlerFunc(a.serveStoreGatewayStatus)))
	}
	if a.ring != nil {
		change := func(op membership.Operation) http.Handler {
			return membership.OperatorHandler(op, a.ring, a.members)
		}
		table = append(table,
			newRoute("GET", "/ring", monitor, handlerFunc(a.ring.ServeRing)),
			newRoute("POST", "/ring/forget", operate, change(membership.Forget)),
			newRoute("POST", "/ring/replication-factor", operate, change(membership.ChangeFactor)),
			newRoute("DELETE", "/ring/lost-range", operate, change(membership.ClearLostRange)),
			newRoute("GET", "/memberlist", monitor, handlerFunc(a.ring.ServeMemberlist)),
		)
	}
	return table
}

// queryRoutes returns the routes of the querier. The Prometheus API is served under apiPrefix, and
// also at the root for clients whose URL lacks the prefix.
func (a *App) queryRoutes() []route {
	read := a.needs(auth.Read)
	list := a.ownTenantOrAll(auth.ListTenants)
	table := []route{
		newRoute("GET", "/api/v1/user_stats", read, admin.UserStatsHandler(a.recentData())),
		newRoute("GET", "/api/v1/user_limits", read, handlerFunc(a.admin.ServeUserLimits)),
		newRoute("GET", "/api/v1/ha_pairs", read, hapair.StatusHandler(a.members)),
		newRoute("GET", "/api/v1/metric_usage", read, handlerFunc(a.querier.ServeMetricUsage)),
		newRoute("GET", "/api/v1/estimate", read, handlerFunc(a.serveEstimate)),
		a.backtestRoute(),
		a.usageRoute(),
		newRoute("GET", "/api/v1/data_health", list, admin.ScopedHandler(a.admin.DataHealth)),
		newRoute("GET", "/api/v1/tokens", a.needs(auth.Operate), handlerFunc(a.admin.ServeTokens)),
		newRoute("GET", "/api/v1/tenants", list, admin.ScopedHandler(a.admin.Tenants)),
		newRoute("GET", "/api/v1/queries", list, admin.ScopedHandler(a.admin.RunningQueries)),
		newRoute("GET", "/api/v1/queries/heavy", list, admin.ScopedHandler(a.admin.TopQueries)),
		newRoute("DELETE", "/api/v1/queries/{id}", a.ownTenantOrAll(auth.Operate),
			admin.ScopedHandler(a.admin.StopQuery)),
	}

	// The Prometheus API decides for each of its paths which scopes it supports.
	scopedRead := a.guard.Enforce(auth.Policy{Needs: auth.Read, Supports: tenant.AnyScope()})
	deletions := a.guard.Enforce(auth.Policy{Needs: auth.Read, NeedsToChange: auth.Admin})
	for _, prefix := range []string{apiPrefix, ""} {
		api := a.querier.Handler(prefix)
		queries := newRoute("GET POST OPTIONS", prefix+"/api/v1/", a.unlessRoleMissing(scopedRead), api)
		queries.ReadOnly = true
		queries.MaxBodyBytes = queryapi.MaxFormBytes
		federate := newRoute("GET", prefix+"/federate", scopedRead, a.querier.Federate())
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
