package httpserver

import (
	"log/slog"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/tenant/budget/inflight"
	"github.com/duramendb/duramen/test/faketime"
)

func TestRouteServesFewReadsOfOneTenantAtOnce(t *testing.T) {
	for name, c := range map[string]struct {
		route  Route
		method string
		want   int64
	}{
		"default":   {Route{}, http.MethodGet, 8},
		"write":     {Route{}, http.MethodPost, 20},
		"own queue": {Route{HasQueue: true}, http.MethodGet, 20},
		"probe":     {Route{DuringStartup: true}, http.MethodGet, 20},
	} {
		faketime.Test(t, func(t *testing.T) {
			var entered atomic.Int64
			finish := make(chan struct{})
			c.route.Handler = http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
				entered.Add(1)
				<-finish
			})
			h := c.route.limitClients(inflight.New(inflight.Config{MaxBytes: 1 << 30, MaxRequests: 1000},
				func(r *http.Request) string { return r.URL.Path }, slog.New(slog.DiscardHandler), nil))
			for range 10 {
				go h.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(c.method, "/a", nil))
				go h.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(c.method, "/b", nil))
			}
			synctest.Wait()
			atOnce := entered.Load()
			close(finish)
			synctest.Wait()
			require.Equal(t, c.want, atOnce, name)
			require.EqualValues(t, 20, entered.Load(), name)
		})
	}
}
