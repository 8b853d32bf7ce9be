package httpserver

import (
	"net/http"
	"slices"
	"strings"
	"time"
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

// bodyTimeout is the maximum time for receiving the body of a write request.
const bodyTimeout = 2 * time.Minute

// WithBodyTimeout returns a handler that fails reads of the request body after 2 minutes, so that
// slow clients cannot hold memory indefinitely.
func WithBodyTimeout(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// The server resets the deadline before the next request. The call fails only for the
		// response recorders of tests.
		_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(bodyTimeout))
		next.ServeHTTP(w, r)
	})
}
