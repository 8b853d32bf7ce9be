package httpserver

import (
	"bytes"
	"context"
	"flag"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/tracing"
	"github.com/duramendb/duramen/test/tracecollector"
)

// open is an access check that admits every request.
func open(next http.Handler) http.Handler { return next }

func TestRouterCountsAndSurvivesPanics(t *testing.T) {
	reg, log := prometheus.NewRegistry(), &bytes.Buffer{}
	routes := []Route{
		{Path: "/panic", Methods: []string{"GET"}, Handler: http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
			panic("boom")
		})},
		{
			Path:    "/half",
			Methods: []string{"GET"},
			Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				_, _ = io.WriteString(w, "half")
				panic("boom")
			}),
		},
	}
	notFound := func(w http.ResponseWriter, r *http.Request) { http.NotFound(w, r) }
	_, err := NewRouter(routes, RouterOptions{NotFound: notFound}, slog.New(slog.DiscardHandler), nil)
	require.EqualError(t, err, "route /panic has no access check")
	for i := range routes {
		routes[i].Access, routes[i].DuringStartup = open, true
	}
	h, err := NewRouter(routes, RouterOptions{NotFound: notFound}, slog.New(slog.NewTextHandler(log, nil)), reg)
	require.NoError(t, err)
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/panic", nil))
	require.Equal(t, http.StatusInternalServerError, w.Code)
	require.Contains(t, log.String(), "boom")
	require.PanicsWithValue(t, http.ErrAbortHandler, func() {
		h.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "/half", nil))
	}, "a partial response must abort the connection")
	h.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest("BREW", "/teapot", nil))
	require.NoError(t, testutil.GatherAndCompare(reg, strings.NewReader(`
# HELP duramen_http_panics_total Total number of request handlers that panicked. Any increase indicates a bug, and the log contains the stack trace.
# TYPE duramen_http_panics_total counter
duramen_http_panics_total 2
# HELP duramen_http_requests_total Total number of completed requests, by status code.
# TYPE duramen_http_requests_total counter
duramen_http_requests_total{code="200",method="GET",route="/half"} 1
duramen_http_requests_total{code="404",method="other",route="other"} 1
duramen_http_requests_total{code="500",method="GET",route="/panic"} 1
`), "duramen_http_panics_total", "duramen_http_requests_total"))
}

// TestAbortedResponseFailsSpan covers a response that is aborted after status 200 was sent.
func TestAbortedResponseFailsSpan(t *testing.T) {
	c, err := tracecollector.Start(nil)
	require.NoError(t, err)
	t.Cleanup(c.Stop)
	var cfg tracing.Config
	f := flag.NewFlagSet("", flag.ContinueOnError)
	cfg.RegisterFlags(f)
	require.NoError(t, f.Parse([]string{
		"-tracing.otlp-endpoint=" + c.Address(), "-tracing.otlp-insecure", "-tracing.sample-ratio=1",
	}))
	p, err := tracing.New(cfg, tracing.Identity{}, slog.New(slog.DiscardHandler), nil)
	require.NoError(t, err)
	s := p.Service()
	require.NoError(t, s.Start(context.WithoutCancel(t.Context())))
	abort := Route{Path: "/read", Methods: []string{http.MethodGet}, Access: open, Handler: http.HandlerFunc(
		func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(http.StatusOK)
			panic(http.ErrAbortHandler)
		})}
	opts := RouterOptions{
		Started:  func() bool { return true },
		NotFound: http.NotFound,
		Tracing:  p,
	}
	h, err := NewRouter([]Route{abort}, opts, slog.New(slog.DiscardHandler), nil)
	require.NoError(t, err)
	r := httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/read", nil)
	require.PanicsWithValue(t, http.ErrAbortHandler, func() { h.ServeHTTP(httptest.NewRecorder(), r) })
	require.NoError(t, s.Stop())
	spans := c.Spans()
	require.Len(t, spans, 1)
	require.True(t, spans[0].Failed)
	require.Equal(t, "response aborted", spans[0].Message)
	require.Equal(t, "200", spans[0].Attributes["http.response.status_code"])
}
