package api

import (
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/golang/snappy"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/prompb"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/util/annotations"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/protocol/incomplete"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier/engine"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/querytest"
)

// gapRecent is an ingester that counts its queriers, and can add a warning to all of their reads.
type gapRecent struct {
	querytest.UnchangedRecent

	warning error
	opened  atomic.Int64
}

func (r *gapRecent) ChunkQuerier(
	ctx context.Context, id string, view ingesterapi.PinnedManifest, mint, maxt int64,
) (storage.ChunkQuerier, ingesterapi.Coverage, error) {
	r.opened.Add(1)
	q, held, err := r.UnchangedRecent.ChunkQuerier(ctx, id, view, mint, maxt)
	if r.warning != nil {
		q = gapQuerier{q, r.warning}
	}
	return q, held, err
}

type gapQuerier struct {
	storage.ChunkQuerier

	warning error
}

func (q gapQuerier) LabelNames(context.Context, *storage.LabelHints, ...*labels.Matcher) (
	[]string, annotations.Annotations, error,
) {
	return nil, annotations.New().Add(q.warning), nil
}

func (q gapQuerier) LabelValues(ctx context.Context, _ string, _ *storage.LabelHints, _ ...*labels.Matcher) (
	[]string, annotations.Annotations, error,
) {
	return q.LabelNames(ctx, nil)
}

func (q gapQuerier) Select(
	ctx context.Context, sorted bool, hints *storage.SelectHints, matchers ...*labels.Matcher,
) storage.ChunkSeriesSet {
	return &lateWarningSet{ChunkSeriesSet: q.ChunkQuerier.Select(ctx, sorted, hints, matchers...), warning: q.warning}
}

// lateWarningSet has a warning only after its last series, like the stream of a remote ingester.
type lateWarningSet struct {
	storage.ChunkSeriesSet

	warning error
	ended   bool
}

func (s *lateWarningSet) Next() bool {
	s.ended = !s.ChunkSeriesSet.Next()
	return !s.ended
}

func (s *lateWarningSet) Warnings() annotations.Annotations {
	if !s.ended {
		return nil
	}
	return annotations.New().Add(s.warning)
}

func (noExtras) Cardinality(context.Context, string, []string, int, ...*labels.Matcher) (
	ingesterapi.Cardinality, error,
) {
	return ingesterapi.Cardinality{}, nil
}

// gapFixture is a querier whose reads all have a gap. It must split a query of the metric "big".
type gapFixture struct {
	*API

	recent *gapRecent
	mux    *http.ServeMux
}

// newGapFixture returns a querier whose ingester returns the warning. If it is nil, the manifest has a lost range.
func newGapFixture(t *testing.T, warning error, allow bool) gapFixture {
	recent, now := &gapRecent{warning: warning}, querytest.Now().UnixMilli()
	recent.DB = querytest.OpenDB(t)
	app := recent.DB.Appender(t.Context())
	for name, series := range map[string]int{"m": 100, "big": 600} {
		for i := range series {
			_, err := app.Append(0, labels.FromStrings("__name__", name, "le", fmt.Sprint("bad", i)), now, 1)
			require.NoError(t, err)
		}
	}
	require.NoError(t, app.Commit())
	manifests := querytest.FixedManifest{Manifest: &manifest.Manifest{Version: 1}}
	if warning == nil {
		manifests.Manifest.Lost = []manifest.LostRange{{MinTime: now - 1000, MaxTime: now, Reason: "test"}}
	}

	limits := tenant.StaticLimits(tenant.Values{AllowIncompleteReads: allow, MaxFetchedSeriesPerQuery: 500})
	log := slog.New(slog.DiscardHandler)
	s := tiered.New(tiered.Options{}, recent, querytest.BrokenStore{}, manifests, limits, querytest.Now, log, nil)
	cfg := engine.Config{
		EnableArrayEvaluation: true, EnablePromQLExperimentalFunctions: true, Timeout: time.Minute,
		LookbackDelta: time.Minute, MaxSamples: 1e6, MaxConcurrent: 4, SplitSeries: 1,
	}
	e := engine.New(cfg, engine.Resources{ResultCacheBytes: 8 << 20}, s, limits, querytest.Now, log, nil)
	a := New(cfg, Options{}, e, s, noExtras{}, manifests, limits, querytest.Now, log, nil)
	mux := http.NewServeMux()
	mux.Handle("/", a.Handler(""))
	mux.Handle("/api/v1/federate", a.Federate())
	return gapFixture{a, recent, mux}
}

// outcome sends a request and classifies the response. The result is empty if the request read no series.
func (f gapFixture) outcome(t *testing.T, r *http.Request, tenants ...string) (outcome string) {
	defer func() {
		if p := recover(); p != nil {
			require.Equal(t, http.ErrAbortHandler, p)
			outcome = "aborted"
		}
	}()
	w, opened := httptest.NewRecorder(), f.recent.opened.Load()
	r.Header.Set("Accept-Encoding", "gzip")
	f.mux.ServeHTTP(w, r.WithContext(tenant.WithScope(t.Context(), tenant.Scope{Tenants: tenants})))
	body := w.Body.Bytes()
	if unzipped, err := gzip.NewReader(w.Body); err == nil {
		body, err = io.ReadAll(unzipped)
		require.NoError(t, err)
	}

	switch named := bytes.Contains(body, []byte("may be missing")); {
	case f.recent.opened.Load() == opened:
		return ""
	case w.Code == http.StatusOK && named:
		return "warned"
	case w.Code == http.StatusOK:
		return "silent"
	case w.Code == http.StatusServiceUnavailable && named:
		return "rejected"
	}
	return fmt.Sprintf("status %d: %s", w.Code, body)
}

func gapRequest(route, expr string) *http.Request {
	form := querytest.Form("query="+expr, "match[]=m", "match[]=other", "label_names[]=le", "label=le", "step=60",
		"time="+querytest.Ago(0), "start="+querytest.Ago(10*time.Minute), "end="+querytest.Ago(0))
	return httptest.NewRequest(http.MethodGet, "/api/v1/"+strings.ReplaceAll(route, "*", "le")+"?"+form.Encode(), nil)
}

func gapReadRequest(t *testing.T, response prompb.ReadRequest_ResponseType) *http.Request {
	body, err := (&prompb.ReadRequest{
		AcceptedResponseTypes: []prompb.ReadRequest_ResponseType{response},
		Queries: []*prompb.Query{{
			EndTimestampMs: querytest.Now().UnixMilli(),
			Matchers:       []*prompb.LabelMatcher{{Name: "__name__", Value: "m"}},
		}},
	}).Marshal()
	require.NoError(t, err)
	return httptest.NewRequest(http.MethodPost, "/api/v1/read", bytes.NewReader(snappy.Encode(nil, body)))
}

// The test takes the routes from the API, so it also covers a new route that reads series.
func TestNoReadHidesAGap(t *testing.T) {
	expressions := []string{
		"m", "absent(other)", "scalar(m)", "sum(big)", "quantile(0.5, m)", "max_over_time(m[2m:1m])",
		"quantile(scalar(count(m)), vector(1))", "topk(0, m)", "info(m)",
		"histogram_quantile(0.5, m)", // This causes 100 other warnings.
	}
	for _, warning := range []error{nil, incomplete.Warning("samples", "of a test")} {
		f := newGapFixture(t, warning, false)
		for _, tenants := range [][]string{{"a"}, {"a", "b"}} {
			for _, route := range slices.AppendSeq(slices.Clone(prometheusRoutes), maps.Keys(f.endpoints())) {
				want := []string{"", "warned", "rejected"}
				if _, name := matchRoute(route); selectingRoutes[name] && slices.Contains(prometheusRoutes, route) {
					want = []string{"warned"}
				}
				require.Contains(t, want, f.outcome(t, gapRequest(route, "m"), tenants...), route)
			}
			for _, expr := range expressions {
				for _, route := range []string{"query", "query_range", "query_range"} { // The last could be cached.
					require.Equal(t, "warned", f.outcome(t, gapRequest(route, expr), tenants...), "%s %s", route, expr)
				}
				_, gaps, err := f.engine.QueryRule(t.Context(), "a", tenants, expr, querytest.Now())
				require.NoError(t, err, expr)
				require.Len(t, gaps, 1, expr)
			}
		}
	}
}

func TestReadsWithoutWarningsFailUnlessTheTenantOptsOut(t *testing.T) {
	unknown := errors.New("a new kind of warning")
	for _, c := range []struct {
		warning         error
		allow           bool
		whole, streamed string
	}{
		{nil, false, "rejected", "rejected"},
		{unknown, false, "rejected", "aborted"},
		{nil, true, "silent", "silent"},
	} {
		f := newGapFixture(t, c.warning, c.allow)
		require.Equal(t, c.whole, f.outcome(t, gapRequest("federate", ""), "a"))
		require.Equal(t, c.whole, f.outcome(t, gapRequest("federate", ""), "a", "b"))
		require.Equal(t, c.whole, f.outcome(t, gapReadRequest(t, prompb.ReadRequest_SAMPLES), "a"))
		require.Equal(t, c.streamed, f.outcome(t, gapReadRequest(t, prompb.ReadRequest_STREAMED_XOR_CHUNKS), "a"))
		require.Equal(t, c.whole, f.outcome(t, gapReadRequest(t, prompb.ReadRequest_STREAMED_XOR_CHUNKS), "a", "b"))
		require.Equal(t, "warned", f.outcome(t, gapRequest("query", "m"), "a"))
	}
}

func TestStateIsRestoredDespiteAGap(t *testing.T) {
	f, now := newGapFixture(t, nil, false), querytest.Now().UnixMilli()
	m := labels.MustNewMatcher(labels.MatchEqual, "__name__", "m")
	read := func(set storage.SeriesSet) error {
		require.True(t, set.Next())
		require.Len(t, set.Warnings(), 1)
		return set.Err()
	}
	require.NoError(t, f.engine.Scan(t.Context(), "a", 0, now, m, read))
	q, err := f.engine.QueryableOf("a").Querier(0, now)
	require.NoError(t, err)
	defer q.Close()
	require.NoError(t, read(q.Select(t.Context(), false, nil, m)))
}
