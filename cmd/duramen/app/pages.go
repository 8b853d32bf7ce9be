package app

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/httpserver"
	"github.com/duramendb/duramen/internal/settings"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/web"
)

// pageRoutes are those of the web pages. The script behind them looks at the URL, and all its links are relative, so that a proxy may
// serve them below any path. Other servers' URLs for graphs lead here, too.
func (a *App) pageRoutes() (table []httpserver.Route) {
	get := []string{http.MethodGet}
	if !a.cfg.hasRole(roleQuerier) {
		return []httpserver.Route{{Path: "/{$}", Methods: get, Handler: page(a.serveAbout)}}
	}
	table = append(table, httpserver.Route{Path: "/{$}", Methods: get, Handler: web.StartPage()})
	document := web.Page()
	for _, path := range []string{"/graph", "/alerts", "/tenants", "/activity", "/storage", "/cluster"} {
		table = append(table, httpserver.Route{Path: path, Methods: get, Handler: document})
	}
	return append(table,
		httpserver.Route{Path: "/assets/", Methods: get, Handler: web.Assets()},
		httpserver.Route{Path: "/query", Methods: get, Handler: httpserver.Redirect("graph")},
		httpserver.Route{Path: apiPrefix + "/graph", Methods: get, Handler: httpserver.Redirect("../graph")},
		httpserver.Route{Path: apiPrefix + "/query", Methods: get, Handler: httpserver.Redirect("../graph")},
	)
}

// serveAbout answers / of a process without pages: what it is, and who has them.
func (a *App) serveAbout(w http.ResponseWriter, r *http.Request) {
	state, pages := "ready", "a process with the role querier"
	if err := a.notReady(r.Context()); err != nil {
		state = "not ready: " + err.Error()
	}
	if a.ring != nil {
		for _, m := range a.ring.Ring().Members(ring.RoleQuerier) {
			pages = "http://" + m.HTTPAddress + "/"
		}
	}
	fmt.Fprintf(w, "%s\nroles: %s\n%s\nPages are served by %s\n", a.build.Line("duramen"), strings.Join(a.cfg.roles(), ", "), state, pages)
}

// serveBaseURL answers the URL that a datasource is given: clients ask it whether there is a Prometheus, and take any answer
// below 400 for yes. It says nothing of tenants, because gateways let every tenant ask below it. Browsers are led to the pages.
func serveBaseURL(w http.ResponseWriter, r *http.Request) {
	if strings.Contains(r.Header.Get("Accept"), "text/html") {
		to := "./"
		if strings.HasSuffix(r.URL.Path, "/") {
			to = "../"
		}
		httpserver.Redirect(to).ServeHTTP(w, r)
		return
	}
	_, _ = io.WriteString(w, "This is the base URL of a Prometheus API, for a datasource of Grafana for instance. Queries are at "+
		apiPrefix+"/api/v1/query\n") // the client is gone when this fails
}

// serveVersion answers what status/buildinfo does, bare, as Prometheus has it.
func (a *App) serveVersion(w http.ResponseWriter, _ *http.Request) {
	errkind.WriteJSON(w, http.StatusOK, apiBuildInfo(a.build))
}

func (a *App) serveConfig(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	_ = writeConfig(w, a.cfg) // the client is gone when this fails
}

// serveCmdline answers what pprof.Cmdline does, the arguments separated by zero bytes, without the secrets among them.
func serveCmdline(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	_, _ = io.WriteString(w, strings.Join(settings.MaskArgs(newLayers().Settings, os.Args), "\x00")) // the client is gone when this fails
}
