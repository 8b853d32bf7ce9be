package httpserver

import (
	"cmp"
	"net/http"
	"slices"
	"strings"

	"github.com/duramendb/duramen/tenant/budget/inflight"
)

// allowMethods returns a handler that responds with status 405 unless the request uses one of the
// methods. Allowing GET also allows HEAD.
func allowMethods(methods []string, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		method := r.Method
		if method == http.MethodHead {
			method = http.MethodGet
		}
		if !slices.Contains(methods, method) {
			w.Header().Set("Allow", strings.Join(methods, ", "))
			http.Error(w, "method not allowed; use "+strings.Join(methods, " or "), http.StatusMethodNotAllowed)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// requireStarted returns 503 until started reports true. Remote-write clients retry on that status.
func requireStarted(started func() bool, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !started() {
			w.Header().Set("Retry-After", "1")
			http.Error(w, "starting: see /ready", http.StatusServiceUnavailable)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// defaultMaxBodyBytes is the body limit of a route that sets none. It is enough for any form that
// has no PromQL expression.
const defaultMaxBodyBytes = 64 << 10

// limitClients returns the handler of the route, with the limits of l.
//
// A request without a client, such as a probe, gets no share of the limits. Otherwise, anyone could
// use up the budget of the authenticated clients. Its body is not read, and its connection can be
// evicted at any time.
func (r Route) limitClients(l *inflight.Limiter) http.Handler {
	limited := r.Handler
	if !r.HasQueue && !r.DuringStartup {
		limited = l.QueueReads(limited)
	}
	limited = l.Handler(cmp.Or(r.MaxBodyBytes, defaultMaxBodyBytes), limited)
	return http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if l.ClientKey(req) == "" {
			withoutBody := *req
			withoutBody.Body = http.NoBody
			r.Handler.ServeHTTP(w, &withoutBody)
			return
		}

		if c, ok := req.Context().Value(connectionKey{}).(*connection); ok {
			c.beginHandler()
			defer c.endHandler()
		}
		limited.ServeHTTP(w, req)
	})
}
