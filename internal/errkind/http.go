package errkind

import (
	"encoding/json"
	"net/http"
	"strconv"
	"time"
)

// SetRetryAfter sets the Retry-After header if err specifies a retry delay. The delay is rounded up
// to whole seconds.
func SetRetryAfter(h http.Header, err error) {
	if after := RetryAfter(err); after > 0 {
		h.Set("Retry-After", strconv.Itoa(int((after+time.Second-1)/time.Second)))
	}
}

// WriteError sends err as an HTTP response with the JSON body {"error": message}. The status code
// depends on the error's category (its Kind), such as NotFound or Unavailable.
func WriteError(w http.ResponseWriter, err error) {
	SetRetryAfter(w.Header(), err)
	WriteJSON(w, Of(err).HTTPStatus(), map[string]string{"error": err.Error()})
}

// WriteJSON writes an HTTP response with the given status and v as its JSON body.
func WriteJSON(w http.ResponseWriter, status int, v any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(v) // a failure means that the client has disconnected
}
