package app

import (
	"io"
	"net/http"

	"github.com/duramendb/duramen/distributor/exposition"
	"github.com/duramendb/duramen/distributor/influx"
	"github.com/duramendb/duramen/distributor/otlp"
	"github.com/duramendb/duramen/internal/httpserver"
	"github.com/duramendb/duramen/internal/inflight"
	"github.com/duramendb/duramen/tenant/auth"
)

// writeRoutes returns the routes of the distributor, in all protocols.
func (a *App) writeRoutes() (table []route) {
	add := func(methods string, handler http.Handler, writeError httpserver.ErrorWriter, paths ...string) {
		for _, path := range paths {
			r := newRoute(methods, path, a.writeAccess, handler).WithBodyLimit(inflight.Streamed)
			r.WriteError = writeError
			table = append(table, r)
		}
	}

	add("POST GET", acceptProbes(a.distributor.Handler()), nil,
		"/api/v1/push", "/api/v1/write", "/api/prom/push", apiPrefix+"/api/v1/write")

	add("POST", exposition.ImportHandler(a.distributor), nil,
		"/api/v1/import/prometheus", apiPrefix+"/api/v1/import/prometheus")

	receiver := otlp.NewReceiver(a.distributor, a.limits)
	add("POST", receiver, otlp.WriteHTTPError, "/v1/metrics", "/otlp/v1/metrics", "/opentelemetry/v1/metrics",
		"/api/v1/otlp/v1/metrics", apiPrefix+"/api/v1/otlp/v1/metrics")
	add("POST", handlerFunc(receiver.ServeGRPC), otlp.WriteGRPCError, otlp.GRPCPath)
	return append(table, influx.Routes(a.distributor, a.limits, a.writeAccess, a.reg)...)
}

// writeAccess is the access check of all routes that receive samples. It records each request for data health.
func (a *App) writeAccess(next http.Handler) http.Handler {
	return a.needs(auth.Write)(a.clients.Observe(next))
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
