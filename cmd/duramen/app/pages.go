package app

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/settings"
	"github.com/duramendb/duramen/protocol/httpserver"
	"github.com/duramendb/duramen/querier"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/tenant/auth"
	"github.com/duramendb/duramen/web"
)

// pageRoutes returns the routes of the web UI. All pages share one HTML document, whose script
// selects the view from the URL. Links are relative, so a reverse proxy may add any path prefix.
// The graph URLs of Prometheus redirect to the UI.
func (a *App) pageRoutes() []route {
	if !a.cfg.hasRole(roleQuerier) {
		return []route{newRoute("GET", "/{$}", auth.Open, handlerFunc(a.serveAbout))}
	}
	table := []route{
		newRoute("GET", "/{$}", auth.Open, web.StartPage()),
		newRoute("GET", "/assets/", auth.Open, web.Assets()),
		newRoute("GET POST", "/api/v1/login", auth.Open, handlerFunc(a.guard.ServeLogin)),
		newRoute("GET", apiPrefix+"/graph", auth.Open, httpserver.Redirect("../graph")),
		newRoute("GET", apiPrefix+"/query", auth.Open, httpserver.Redirect("../graph")),
	}
	if !a.cfg.hasRole(roleDistributor) { // The Influx API of a distributor has this path, and also redirects.
		table = append(table, newRoute("GET", "/query", auth.Open, httpserver.Redirect("graph")))
	}
	document := web.Page()
	paths := []string{"/graph", "/alerts", "/cardinality", "/tenants", "/activity", "/storage", "/cluster", "/login"}
	for _, path := range paths {
		table = append(table, newRoute("GET", path, auth.Open, document))
	}
	return table
}

// serveAbout serves / on a process without the web UI. It shows the version, the roles, the
// readiness and where to find the UI.
func (a *App) serveAbout(w http.ResponseWriter, r *http.Request) {
	state := "ready"
	if err := a.notReady(r.Context()); err != nil {
		state = "not ready: " + err.Error()
	}

	pages := "any instance with the querier role"
	if a.ring != nil && !a.cfg.Auth.Enabled() { // This route needs no token, so it must hide internal addresses.
		for _, m := range a.ring.Ring().Members(ring.RoleQuerier) {
			pages = "http://" + m.HTTPAddress + "/"
		}
	}
	fmt.Fprintf(w, "%s\nroles: %s\n%s\nThe web UI is served by %s\n",
		a.build.Line("duramen"), strings.Join(a.cfg.roles(), ", "), state, pages)
}

// serveBaseURL serves /prometheus, the base URL of the Prometheus API. Some clients test that URL
// and expect a status below 400, so it returns a short text. Browsers are redirected to the web UI.
// The response must contain no tenant data, because authenticating proxies allow every tenant to
// access this path.
func serveBaseURL(w http.ResponseWriter, r *http.Request) {
	if strings.Contains(r.Header.Get("Accept"), "text/html") {
		to := "./"
		if strings.HasSuffix(r.URL.Path, "/") {
			to = "../"
		}
		httpserver.Redirect(to).ServeHTTP(w, r)
		return
	}
	// A write error means that the client has disconnected.
	_, _ = io.WriteString(w, "This is the base URL of the Prometheus API. Use it as the URL of a Grafana data source. "+
		"Send queries to "+apiPrefix+"/api/v1/query\n")
}

// serveVersion serves /version. As in Prometheus, it returns the build information without the API
// envelope. The additional protocol version lets "duramenctl rollout" detect an upgrade that needs a full stop.
func (a *App) serveVersion(w http.ResponseWriter, _ *http.Request) {
	errkind.WriteJSON(w, http.StatusOK, struct {
		querier.BuildInfo

		Protocol int `json:"protocol"`
	}{apiBuildInfo(a.build), a.build.Protocol})
}

// serveConfig serves /config, the effective configuration as YAML with secrets masked.
func (a *App) serveConfig(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	_ = writeConfig(w, a.cfg) // A write error means that the client has disconnected.
}

// serveCmdline replaces pprof.Cmdline. It returns the command-line arguments, separated by NUL
// bytes, with secrets masked.
func serveCmdline(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	// A write error means that the client has disconnected.
	_, _ = io.WriteString(w, strings.Join(settings.MaskArgs(newLayers().Settings, os.Args), "\x00"))
}
