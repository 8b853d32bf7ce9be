package httpserver

import (
	"errors"
	"log/slog"
	"net/http"
	"runtime/debug"
	"strconv"
	"time"

	"github.com/duramendb/duramen/internal/servermetrics"
	"github.com/duramendb/duramen/internal/tracing"
)

// observe returns a handler that records the metrics and the trace of each request to a route.
//
// If next panics, the handler logs the stack and responds with status 500. If the response has
// already begun, it aborts the connection instead, so that the client does not mistake a partial
// response for a complete one. A deliberate http.ErrAbortHandler is not counted as a panic.
func observe(
	route string, next http.Handler, m *servermetrics.Metrics, traces *tracing.Provider, log *slog.Logger,
) http.Handler {
	seconds := m.Duration.WithLabelValues(route)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		m.InFlight.Inc()
		began, s, span := time.Now(), &statusWriter{ResponseWriter: &progressWriter{ResponseWriter: w}}, tracing.Span{}
		if traces.Enabled() {
			r, span = traceRequest(traces, r, route)
		}

		defer func() {
			p := recover()
			cause, _ := p.(error)
			aborted := errors.Is(cause, http.ErrAbortHandler)
			if p != nil && !aborted {
				m.Panics.Inc()
				log.ErrorContext(r.Context(),
					"handler panicked", "route", route, "panic", p, "stack", string(debug.Stack()))
				if aborted = s.status != 0; !aborted {
					http.Error(s, "internal error: handler panicked; see the server log",
						http.StatusInternalServerError)
				}
			}

			m.InFlight.Dec()
			seconds.Observe(time.Since(began).Seconds())
			m.Requests.WithLabelValues(route, methodLabel(r.Method), strconv.Itoa(s.code())).Inc()

			span.Int("http.response.status_code", int64(s.code()))
			switch {
			case aborted: // The status code was sent before the failure.
				span.FailBecause("response aborted")
			case s.code() >= http.StatusInternalServerError:
				span.FailBecause(http.StatusText(s.code()))
			}
			span.End()
			if aborted {
				panic(http.ErrAbortHandler)
			}
		}()
		next.ServeHTTP(s, r)
	})
}

// traceRequest starts the tracing span of an HTTP request. If the request is sampled for tracing,
// the returned request has the span in its context.
func traceRequest(traces *tracing.Provider, r *http.Request, route string) (*http.Request, tracing.Span) {
	ctx, span := traces.Request(r.Context(), r.Header, methodLabel(r.Method)+" "+route)
	if !span.Recording() {
		return r, span
	}
	span.String("http.request.method", r.Method)
	span.String("http.route", route)
	span.String("url.path", r.URL.Path)
	span.String("user_agent.original", r.UserAgent())
	return r.WithContext(ctx), span
}

// methodLabel returns the value of the method label. It maps unusual methods to "other" to bound
// the label's cardinality.
func methodLabel(method string) string {
	switch method {
	case http.MethodGet, http.MethodHead, http.MethodPost, http.MethodPut, http.MethodDelete, http.MethodOptions:
		return method
	default:
		return "other"
	}
}

// statusWriter is an http.ResponseWriter that records the status code.
type statusWriter struct {
	http.ResponseWriter

	status int // 0 until the header is written
}

func (w *statusWriter) WriteHeader(status int) {
	if w.status == 0 && status >= 200 {
		w.status = status
	}
	w.ResponseWriter.WriteHeader(status)
}

func (w *statusWriter) Write(p []byte) (int, error) {
	if w.status == 0 {
		w.status = http.StatusOK
	}
	return w.ResponseWriter.Write(p)
}

// Unwrap returns the underlying writer, for http.ResponseController.
func (w *statusWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w *statusWriter) code() int {
	if w.status == 0 {
		return http.StatusOK // net/http sends 200 if the handler writes nothing.
	}
	return w.status
}
