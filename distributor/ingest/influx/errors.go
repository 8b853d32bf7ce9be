package influx

import (
	"cmp"
	"net/http"

	"github.com/duramendb/duramen/internal/errkind"
)

// writeErrorV1 sends an error in the format of InfluxDB 1. Its clients drop a batch after any 4xx
// status, so a rate limit gets status 503.
func writeErrorV1(w http.ResponseWriter, _ *http.Request, status int, message string) {
	if status == http.StatusTooManyRequests {
		status = http.StatusServiceUnavailable
	}
	errkind.WriteJSON(w, status, map[string]string{"error": message})
}

// writeErrorV2 sends an error in the format of InfluxDB 2.
func writeErrorV2(w http.ResponseWriter, _ *http.Request, status int, message string) {
	code := map[int]string{
		http.StatusUnauthorized:          "unauthorized",
		http.StatusForbidden:             "forbidden",
		http.StatusMethodNotAllowed:      "method not allowed",
		http.StatusRequestEntityTooLarge: "request too large",
		http.StatusUnsupportedMediaType:  "unsupported media type",
		http.StatusTooManyRequests:       "too many requests",
		http.StatusInternalServerError:   "internal error",
		http.StatusServiceUnavailable:    "unavailable",
	}[status]
	errkind.WriteJSON(w, status, map[string]string{"code": cmp.Or(code, "invalid"), "message": message})
}
