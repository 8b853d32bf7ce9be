package httpserver

import (
	"net/http"
	"strings"
)

// ErrorWriter sends an error response. The headers of w, such as Retry-After, are already set.
type ErrorWriter = func(w http.ResponseWriter, r *http.Request, status int, message string)

// rewriteErrors returns a handler that passes the errors that next sends with http.Error to write.
// The checks of a route therefore need no knowledge of its protocol.
func rewriteErrors(write ErrorWriter, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		recorder := &errorRecorder{ResponseWriter: w}
		next.ServeHTTP(recorder, r)
		if recorder.status != 0 {
			write(&statusWriter{ResponseWriter: w}, r, recorder.status, strings.TrimSpace(recorder.message.String()))
		}
	})
}

// errorRecorder is an http.ResponseWriter that records a plain-text error instead of sending it.
type errorRecorder struct {
	http.ResponseWriter

	status  int // 0 unless the response is a plain-text error
	message strings.Builder
}

func (w *errorRecorder) WriteHeader(status int) {
	if status >= http.StatusBadRequest && strings.HasPrefix(w.Header().Get("Content-Type"), "text/plain") {
		w.status = status
		return
	}
	w.ResponseWriter.WriteHeader(status)
}

func (w *errorRecorder) Write(p []byte) (int, error) {
	if w.status != 0 {
		return w.message.Write(p)
	}
	return w.ResponseWriter.Write(p)
}

// Unwrap returns the underlying writer, for http.ResponseController.
func (w *errorRecorder) Unwrap() http.ResponseWriter { return w.ResponseWriter }
