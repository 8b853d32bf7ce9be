package httpserver

import (
	"cmp"
	"net/http"
	"slices"
	"strings"

	"github.com/duramendb/duramen/internal/inflight"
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

// maxBodyBytes returns the body limit of the route, or inflight.Streamed.
func (r Route) maxBodyBytes() int64 { return cmp.Or(r.MaxBodyBytes, defaultMaxBodyBytes) }

// limitBody returns a handler that fails reads beyond the body limit of the route. It covers the
// checks that read a form before the request reaches the inflight.Limiter.
func (r Route) limitBody(next http.Handler) http.Handler {
	if r.MaxBodyBytes == inflight.Streamed {
		return next
	}
	return http.MaxBytesHandler(next, r.maxBodyBytes())
}
