package app

import (
	"net/http"
	"net/http/pprof"
	"strings"

	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/duramendb/duramen/alertmanager/amapi"
	"github.com/duramendb/duramen/ingester/membership"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/internal/logging"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/protocol/foreignparams"
	"github.com/duramendb/duramen/protocol/httpserver"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/auth"
	"github.com/duramendb/duramen/tenant/budget/inflight"
	"github.com/duramendb/duramen/tenant/budget/memory"
)

// apiPrefix is the path prefix of the Prometheus HTTP API. Cortex and Mimir use the same prefix.
const apiPrefix = "/prometheus"

// handlerFunc abbreviates http.HandlerFunc in the route table.
type handlerFunc = http.HandlerFunc

func (a *App) buildHTTP() (*service.Service, error) {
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

// routes returns the route table for the roles of this process. Tests check that the API reference
// documents every route, and that each route requires the documented permission.
func (a *App) routes() (table []route) {
	add := func(routes ...route) { table = append(table, routes...) }
	read, operate := a.needs(auth.Read), a.needs(auth.Operate)
	queries := a.cfg.hasRole(roleQuerier)

	if a.cfg.hasRole(roleDistributor) {
		add(a.writeRoutes()...)
	}
	if a.pushgateway != nil {
		add(a.pushgatewayRoutes()...)
	}
	if queries {
		add(a.queryRoutes()...)
		add(a.backtestRoute())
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
	if a.ingester != nil {
		add(a.ingesterRoutes()...)
	}
	if a.compactor != nil {
		add(a.compactorRoutes()...)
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
