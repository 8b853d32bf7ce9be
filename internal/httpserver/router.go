package httpserver

import (
	"log/slog"
	"net/http"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/duramendb/duramen/internal/inflight"
	"github.com/duramendb/duramen/internal/servermetrics"
	"github.com/duramendb/duramen/internal/tracing"
)

// otherRoute is the value of the route label for requests that match no route.
const otherRoute = "other"

// Route describes one path that the server handles.
type Route struct {
	// Path is an http.ServeMux pattern. It is also the value of the route label in metrics.
	Path    string
	Methods []string
	// Tenanted routes have the tenant in the request context. Tenanted implies NeedsStart.
	Tenanted bool
	// NeedsStart routes return 503 until all components are running.
	NeedsStart bool
	// Destroys reports whether a request destroys data and therefore requires the admin API. It is
	// nil if no request does.
	Destroys func(*http.Request) bool
	// ReadOnly routes accept cross-origin POST requests, which Grafana sends in browser access mode.
	// Other routes reject them. Cross-origin GET requests are always accepted, so GET must never
	// change state.
	ReadOnly bool
	// MaxBodyBytes limits the request body. 0 means 64 KiB. It must be less than 32 MiB, above which
	// http.Request.FormValue writes a multipart form to a temporary file. If it is inflight.Streamed,
	// the handler must limit the body itself.
	MaxBodyBytes int64
	Handler      http.Handler
}

// Middleware wraps a handler.
type Middleware func(next http.Handler) http.Handler

// RouterOptions holds the checks and middleware, such as tenant resolution and tracing, that the
// router applies to HTTP requests.
type RouterOptions struct {
	// Started reports whether all components are running. Tenanted and NeedsStart routes require it.
	Started func() bool
	// ResolveTenant adds the tenant to the request context. Tenanted routes require it.
	ResolveTenant Middleware
	// GuardDestructive rejects unauthorized requests for which destroys returns true. Routes that
	// set Destroys require it.
	GuardDestructive func(destroys func(*http.Request) bool, next http.Handler) http.Handler
	// CheckHost runs before the other three policies on every route. It may be nil.
	CheckHost Middleware
	// Inflight limits the requests of each client. It runs after all other checks, so that it knows
	// the client, and so that the body of a rejected request is not read. It may be nil.
	Inflight *inflight.Limiter
	// NotFound handles paths that match no route.
	NotFound http.HandlerFunc
	// Tracing traces the requests of Tenanted and NeedsStart routes. It may be nil.
	Tracing *tracing.Provider
}

// NewRouter returns a handler that serves the routes. It checks the method and the origin of each
// request, records metrics and traces, and converts panics to status 500.
func NewRouter(routes []Route, opts RouterOptions, log *slog.Logger, reg prometheus.Registerer) http.Handler {
	metrics := servermetrics.New(reg, "http", "route", "method")
	mux, sameOrigin := http.NewServeMux(), http.NewCrossOriginProtection()
	for _, r := range routes {
		// The handler is wrapped from the inside out, so the last check runs first.
		h := r.Handler
		if opts.Inflight != nil {
			h = opts.Inflight.Handler(r.maxBodyBytes(), h)
		}
		if r.Tenanted {
			h = opts.ResolveTenant(h)
		}
		var traces *tracing.Provider // Probes, metrics and pages are not traced.
		if r.Tenanted || r.NeedsStart {
			h = requireStarted(opts.Started, h)
			traces = opts.Tracing
		}
		if r.Destroys != nil {
			h = opts.GuardDestructive(r.Destroys, h)
		}
		if opts.CheckHost != nil {
			h = opts.CheckHost(h)
		}
		h = allowMethods(r.Methods, r.limitBody(h))
		if !r.ReadOnly {
			h = sameOrigin.Handler(h)
		}
		mux.Handle(r.Path, observe(r.Path, h, metrics, traces, log))
	}
	mux.Handle("/", observe(otherRoute, opts.NotFound, metrics, nil, log))
	return mux
}
