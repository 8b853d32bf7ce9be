package httpserver

import (
	"net/http"
	"slices"
	"strings"
	"time"
)

// allow answers 405 to other methods. GET stands for HEAD, too.
func allow(methods []string, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		method := r.Method
		if method == http.MethodHead {
			method = http.MethodGet
		}
		if !slices.Contains(methods, method) {
			w.Header().Set("Allow", strings.Join(methods, ", "))
			http.Error(w, "use "+strings.Join(methods, " or "), http.StatusMethodNotAllowed)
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

// bodyTimeout bounds the time in which a write's body must have arrived.
const bodyTimeout = 2 * time.Minute

// WithBodyTimeout ends requests whose body does not arrive, so that slow senders do not hold memory.
func WithBodyTimeout(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// The server resets the deadline before the next request. Only a test's writer does not support it.
		_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(bodyTimeout))
		next.ServeHTTP(w, r)
	})
}
