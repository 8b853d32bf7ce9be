package httpserver

import (
	"fmt"
	"log/slog"
	"net/http"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/duramendb/duramen/internal/servermetrics"
	"github.com/duramendb/duramen/internal/tracing"
	"github.com/duramendb/duramen/tenant/budget/inflight"
)

// otherRoute is the value of the route label for requests that match no route.
const otherRoute = "other"

// Route describes one path that the server handles.
type Route struct {
	// Path is an http.ServeMux pattern. It is also the value of the route label in metrics.
	Path    string
	Methods []string
	// Access rejects the requests that may not use the route. It runs before the body is read. It
	// is required, so that no route is open by accident.
	Access Middleware
	// DuringStartup routes are served while the components start, and are not traced. Other routes
	// return 503 until all components are running.
	DuringStartup bool
	// ReadOnly routes accept cross-origin POST requests, which Grafana sends in browser access mode.
	// Other routes reject them. Cross-origin GET requests are always accepted, so GET must never
	// change state.
	ReadOnly bool
	// HasQueue routes limit their concurrent requests themselves. The other routes, except for
	// DuringStartup routes, get inflight.Limiter.QueueReads.
	HasQueue bool
	// MaxBodyBytes limits the request body. 0 means 64 KiB. It must be less than 32 MiB, above which
	// http.Request.FormValue writes a multipart form to a temporary file. If it is inflight.Streamed,
	// the handler must limit the body itself.
	MaxBodyBytes int64
	// WriteError, if set, sends the plain-text errors of the handler and of all checks in the form that
	// the route's protocol requires. Metrics and traces record the original status.
	WriteError ErrorWriter
	Handler    http.Handler
}

// WithBodyLimit returns a copy of the route that has MaxBodyBytes set.
func (r Route) WithBodyLimit(maxBytes int64) Route {
	r.MaxBodyBytes = maxBytes
	return r
}

// Middleware wraps a handler.
type Middleware = func(next http.Handler) http.Handler

// RouterOptions holds the checks and middleware that the router applies to all routes.
type RouterOptions struct {
	// Started reports whether all components are running.
	Started func() bool
	// CheckHost runs before the access check of every route. It may be nil.
	CheckHost Middleware
	// Inflight limits the requests of each client. It runs after all other checks, so that it knows
	// the client, and so that the body of a rejected request is not read. Its client key must be ""
	// for requests that need no authentication. If it is nil, requests and bodies have no limit.
	Inflight *inflight.Limiter
	// NotFound handles paths that match no route.
	NotFound http.HandlerFunc
	// Tracing traces the requests of all but the DuringStartup routes. It may be nil.
	Tracing *tracing.Provider
}

// NewRouter returns a handler that serves the routes. It checks the method and the origin of each
// request, records metrics and traces, and converts panics to status 500. It returns an error if a
// route has no access check.
func NewRouter(routes []Route, opts RouterOptions, log *slog.Logger, reg prometheus.Registerer) (http.Handler, error) {
	metrics := servermetrics.New(reg, "http", "route", "method")
	mux, sameOrigin := http.NewServeMux(), http.NewCrossOriginProtection()
	for _, r := range routes {
		if r.Access == nil {
			return nil, fmt.Errorf("route %s has no access check", r.Path)
		}

		// The handler is wrapped from the inside out, so the last check runs first.
		h := r.Handler
		if opts.Inflight != nil {
			h = r.limitClients(opts.Inflight)
		}
		h = r.Access(h)
		var traces *tracing.Provider
		if !r.DuringStartup {
			h = requireStarted(opts.Started, h)
			traces = opts.Tracing
		}
		if opts.CheckHost != nil {
			h = opts.CheckHost(h)
		}
		h = allowMethods(r.Methods, h)
		if !r.ReadOnly {
			h = sameOrigin.Handler(h)
		}
		h = observe(r.Path, h, metrics, traces, log)
		if r.WriteError != nil {
			h = rewriteErrors(r.WriteError, h)
		}
		mux.Handle(r.Path, h)
	}
	mux.Handle("/", observe(otherRoute, opts.NotFound, metrics, nil, log))
	return rejectUncleanArguments(routes, mux), nil
}
