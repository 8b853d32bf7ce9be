package api

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/exemplar"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier/engine"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/querytest"
)

// upstreamRoutes lists all routes of the Prometheus API in v0.315, by method.
var upstreamRoutes = map[string][]string{
	http.MethodGet: {
		"query", "query_range", "query_exemplars", "format_query", "parse_query", "labels", "label/x/values", "series",
		"scrape_pools", "scrape_pools/config", "targets", "targets/metadata", "targets/relabel_steps", "alertmanagers",
		"metadata", "status/config", "status/runtimeinfo", "status/buildinfo", "status/flags", "status/tsdb",
		"status/tsdb/blocks", "status/self_metrics", "features", "status/walreplay", "notifications",
		"notifications/live",
		"search/metric_names", "search/label_names", "search/label_values", "alerts", "rules", "openapi.yaml",
	},
	http.MethodPost: {
		"query", "query_range", "query_exemplars", "format_query", "parse_query", "labels", "series", "read", "write",
		"otlp/v1/metrics", "search/metric_names", "admin/tsdb/delete_series", "admin/tsdb/clean_tombstones",
		"admin/tsdb/snapshot",
	},
	http.MethodPut:     {"admin/tsdb/delete_series", "admin/tsdb/clean_tombstones", "admin/tsdb/snapshot"},
	http.MethodOptions: {"query", "series", "anything"},
	http.MethodDelete:  {"series", "query"},
}

func TestAllPrometheusRoutesAreHandled(t *testing.T) {
	q := newEmptyAPI(t)
	h := q.Handler("/prometheus")
	params := querytest.Form("query=up", "match[]=up", "scrapePool=x", "labels={}", "limit=1", "state=any")
	for method, paths := range upstreamRoutes {
		for _, p := range paths {
			for _, f := range []url.Values{nil, params} {
				w := querytest.Do(t, h, method, p, f)
				pattern, _ := matchRoute(p)
				known := q.endpoints()[pattern] != nil || slices.Contains(prometheusRoutes, pattern)
				first, _, _ := strings.Cut(p, "/")
				switch {
				case !known:
					require.Equal(t, http.StatusNotFound, w.Code, "%s %s", method, p)
					require.JSONEq(t, fmt.Sprintf(
						`{"status":"error","errorType":"not_found","error":"no such endpoint: /prometheus/api/v1/%s"}`,
						p+notFoundHints[first]),
						w.Body.String())
				case method == http.MethodDelete:
					require.Equal(t, http.StatusMethodNotAllowed, w.Code)
				case w.Code == http.StatusOK:
					require.Contains(t, w.Body.String(), `"status":"success"`, "%s %s", method, p)
					require.NotContains(t, w.Body.String(), ":null}", "%s %s", method, p)
				default:
					require.Contains(t, []int{http.StatusNoContent, http.StatusBadRequest}, w.Code, "%s %s: %s",
						method, p, w.Body)
				}
			}
		}
	}
	w := querytest.Do(t, h, http.MethodGet, "../../other", nil)
	require.Equal(t, http.StatusNotFound, w.Code)
	r := httptest.NewRequestWithContext(t.Context(), http.MethodOptions, "/prometheus/api/v1/query", nil)
	r.Header.Set("Origin", "http://grafana.example")
	rec := httptest.NewRecorder()
	h.ServeHTTP(rec, r)
	require.Equal(t, http.StatusNoContent, rec.Code)
}

func TestNoRetryAfterForCanceledRequest(t *testing.T) {
	w, r := httptest.NewRecorder(), httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/", nil)
	ctx, cancel := context.WithCancel(r.Context())
	cancel()
	retryAfterWriter{w, r.WithContext(ctx), time.Now()}.WriteHeader(http.StatusServiceUnavailable)
	require.Empty(t, w.Header().Get("Retry-After"))
}

// allocationRecorder records the allocation count of the process each time the write deadline changes. The API
// sets that deadline when the timeout of a request starts, and clears it when the request ends.
type allocationRecorder struct {
	*httptest.ResponseRecorder

	counts []uint64
}

func (w *allocationRecorder) SetWriteDeadline(time.Time) error {
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	w.counts = append(w.counts, stats.Mallocs)
	return nil
}

// The first request builds the Prometheus router. Allocations measure this work, because elapsed time depends on
// the load of the machine.
func TestSetupDoesNotUseTimeoutOfFirstRequest(t *testing.T) {
	allocations := func(h http.Handler) uint64 {
		w, ctx := &allocationRecorder{ResponseRecorder: httptest.NewRecorder()}, tenant.WithID(t.Context(), "a")
		h.ServeHTTP(w, httptest.NewRequestWithContext(ctx, http.MethodGet, "/api/v1/query?query=up", nil))
		require.Equal(t, http.StatusOK, w.Code, w.Body)
		require.Len(t, w.counts, 2)
		return w.counts[1] - w.counts[0]
	}
	h := newEmptyAPI(t).Handler("")
	first, second := allocations(h), allocations(h)
	require.Less(t, first, 100*second) // The build allocates over 1,000 times as often as the query.
}

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// newEmptyAPI returns an API over an empty TSDB. The tests of package querier cover APIs with data.
func newEmptyAPI(t *testing.T) *API {
	t.Helper()
	return newAPIOver(querytest.OpenDB(t))
}

func newAPIOver(db *tsdb.DB) *API {
	log, limits := slog.New(slog.DiscardHandler), tenant.StaticLimits(tenant.Values{})
	recent, manifests := &querytest.TSDBRecent{DB: db},
		&querytest.Manifests{Latest: &manifest.Manifest{Version: 1}}
	store := tiered.New(tiered.Options{}, recent, querytest.BrokenStore{}, manifests, limits, querytest.Now, log, nil)
	cfg := engine.Config{
		Timeout: time.Minute, MaxSamples: 1000, MaxConcurrent: 4, EnableArrayEvaluation: true,
	}
	e := engine.New(cfg, engine.Resources{}, store, limits, querytest.Now, log, nil)
	return New(cfg, Options{}, e, store, noExtras{}, manifests, limits, querytest.Now, log, nil)
}

// noExtras is an ingester without exemplars, metadata or series.
type noExtras struct{ Extras }

func (noExtras) Exemplars(context.Context, string, int64, int64, ...[]*labels.Matcher) ([]exemplar.QueryResult, error) {
	return []exemplar.QueryResult{}, nil
}

func (noExtras) Metadata(context.Context, string, string) ([]ingesterapi.Metadata, error) {
	return nil, nil
}

func (noExtras) HeadStats(context.Context, string, int) (ingesterapi.HeadStats, error) {
	return ingesterapi.HeadStats{}, nil
}
