package querier

import (
	"compress/gzip"
	"context"
	"fmt"
	"io"
	"math"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/tsdbutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/querytest"
)

// The end-to-end tests compare federation with a real Prometheus.

func getFederate(
	ctx context.Context, h http.Handler, header http.Header, match ...string,
) *httptest.ResponseRecorder {
	r := httptest.NewRequestWithContext(tenant.WithID(ctx, tenantID), http.MethodGet,
		"/federate?"+url.Values{"match[]": match}.Encode(), nil)
	r.Header = header
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	return w
}

// newFederationDB returns a TSDB whose series end with samples of every type and of various ages.
func newFederationDB(t *testing.T) *tsdb.DB {
	t.Helper()
	db := querytest.OpenDB(t)
	app := db.AppenderV2(t.Context())
	add := func(ago time.Duration, v float64, h *histogram.Histogram, fh *histogram.FloatHistogram, kv ...string) {
		_, err := app.Append(0, labels.FromStrings(kv...), 0, now.Add(-ago).UnixMilli(), v, h, fh, storage.AOptions{})
		require.NoError(t, err)
	}
	stale := math.Float64frombits(value.StaleNaN)
	gauge := tsdbutil.GenerateTestFloatHistogram(2)
	gauge.CounterResetHint = histogram.GaugeType
	staleHistogram := &histogram.Histogram{Sum: stale}
	add(4*time.Minute, 1, nil, nil, "__name__", "up", "instance", "b")
	add(time.Minute, 2, nil, nil, "__name__", "up", "instance", "b")
	add(0, math.NaN(), nil, nil, "__name__", "up", "instance", "a", "job", "x y\"z")
	add(-time.Minute, 9, nil, nil, "__name__", "up", "instance", "a", "job", "x y\"z") // Future samples are ignored.
	add(5*time.Minute, 3, nil, nil, "__name__", "edge")
	add(5*time.Minute+time.Millisecond, 3, nil, nil, "__name__", "old")
	add(2*time.Minute, 3, nil, nil, "__name__", "gone")
	add(time.Minute, stale, nil, nil, "__name__", "gone")
	add(2*time.Minute, 0, tsdbutil.GenerateTestHistogram(1), nil, "__name__", "gone_hist")
	add(time.Minute, 0, staleHistogram, nil, "__name__", "gone_hist")
	add(time.Minute, stale, nil, nil, "__name__", "back")
	add(0, 4, nil, nil, "__name__", "back")
	add(time.Minute, 0, tsdbutil.GenerateTestHistogram(1), nil, "__name__", "both", "k", "hist")
	add(time.Minute, 7, nil, nil, "__name__", "both", "k", "float")
	add(time.Minute, 0, nil, gauge, "__name__", "both", "k", "gauge")
	add(time.Minute, 0, tsdbutil.GenerateTestCustomBucketsHistogram(1), nil, "__name__", "custom")
	require.NoError(t, app.Commit())
	return db
}

func newFederationHandler(t *testing.T, change func(*testSetup)) (http.Handler, *querytest.TSDBRecent, *stack) {
	t.Helper()
	cfg := testConfig(t)
	change(&cfg)
	recent := &querytest.TSDBRecent{DB: newFederationDB(t)}
	q, err := newStack(cfg, recent, &tsdbExtras{t: t}, querytest.BrokenStore{},
		&querytest.Manifests{Latest: &manifest.Manifest{Version: 1}}, noLimits, clock, nopLog)
	require.NoError(t, err)
	return q.Federate(), recent, q
}

func TestFederation(t *testing.T) {
	h, recent, q := newFederationHandler(t, func(*testSetup) {})
	for name, c := range map[string]struct {
		match  []string
		status int
		body   string
	}{
		"no match parameter": {nil, 200, ""},
		"nothing found":      {[]string{"nothing"}, 200, ""},
		"invalid selector":   {[]string{"up", "up{"}, 400, "1:4: parse error: unexpected end of input inside braces\n"},
		"empty selector":     {[]string{"{}"}, 200, ""},
		"newest of each": {[]string{"up"}, 200, `# TYPE up untyped
up{instance="a",job="x y\"z"} NaN 1772366400000
up{instance="b"} 2 1772366340000
`},
		"ages": {[]string{`{__name__=~"edge|old|gone|gone_hist|back"}`}, 200, `# TYPE back untyped
back{instance=""} 4 1772366400000
# TYPE edge untyped
edge{instance=""} 3 1772366100000
`},
		"overlapping selectors": {[]string{"up", `{instance="b"}`, "edge"}, 200, `# TYPE edge untyped
edge{instance=""} 3 1772366100000
# TYPE up untyped
up{instance="a",job="x y\"z"} NaN 1772366400000
up{instance="b"} 2 1772366340000
`},
		"sample types as text": {[]string{"both", "custom"}, 200, `# TYPE both untyped
both{k="float",instance=""} 7 1772366340000
# TYPE custom histogram
custom_bucket{instance="",le="0"} 2 1772366340000
custom_bucket{instance="",le="1"} 5 1772366340000
custom_bucket{instance="",le="2"} 5 1772366340000
custom_bucket{instance="",le="3"} 7 1772366340000
custom_bucket{instance="",le="4"} 9 1772366340000
custom_bucket{instance="",le="+Inf"} 9 1772366340000
custom_sum{instance=""} 36.8 1772366340000
custom_count{instance=""} 9 1772366340000
`},
	} {
		w := getFederate(t.Context(), h, nil, c.match...)
		require.Equal(t, c.status, w.Code, name)
		require.Equal(t, c.body, w.Body.String(), name)
	}

	w := getFederate(t.Context(), h, http.Header{"Accept": {
		"application/vnd.google.protobuf;proto=io.prometheus.client.MetricFamily;encoding=text",
	}}, "both")
	require.Equal(t, http.StatusOK, w.Code)
	require.Contains(t, w.Header().Get("Content-Type"), "encoding=text")
	for _, part := range []string{"UNTYPED", "GAUGE_HISTOGRAM", ":HISTOGRAM", "sample_count_float", "positive_span"} {
		require.Contains(t, strings.ReplaceAll(w.Body.String(), " ", ""), part)
	}

	// Only a large response is compressed.
	w = getFederate(t.Context(), h, http.Header{"Accept-Encoding": {"gzip"}, "Accept": {
		"application/vnd.google.protobuf;proto=io.prometheus.client.MetricFamily;encoding=text",
	}}, `{__name__=~".+"}`)
	require.Equal(t, "gzip", w.Header().Get("Content-Encoding"))
	zr, err := gzip.NewReader(w.Body)
	require.NoError(t, err)
	plain, err := io.ReadAll(zr)
	require.NoError(t, err)
	require.Contains(t, string(plain), `"edge"`)

	for kind, status := range map[errkind.Kind]int{errkind.Unavailable: 503, errkind.Corrupt: 500} {
		recent.Err = errkind.New(kind, "ingester error: %s", kind)
		w := getFederate(t.Context(), h, nil, "up")
		require.Equal(t, status, w.Code)
		require.Contains(t, w.Body.String(), "ingester error: "+kind.String()+"\n")
	}
	recent.Err = nil

	// Occupy all concurrency slots.
	var taken []func()
	for i := range testConfig(t).MaxConcurrent {
		release, err := q.takeSlot(t.Context(), fmt.Sprint("other-", i))
		require.NoError(t, err)
		taken = append(taken, release)
	}
	late, cancel := context.WithTimeout(t.Context(), 0)
	defer cancel()
	w = getFederate(late, h, nil, "up")
	require.Equal(t, http.StatusServiceUnavailable, w.Code)
	for _, release := range taken {
		release()
	}
	require.Equal(t, http.StatusOK, getFederate(t.Context(), h, nil, "up").Code)
	requireNoneRunning(t, q)
}

func TestFederationHonorsMaxSamples(t *testing.T) {
	h, _, _ := newFederationHandler(t, func(cfg *testSetup) { cfg.MaxSamples = 1 })
	w := getFederate(t.Context(), h, nil, "up")
	require.Equal(t, http.StatusUnprocessableEntity, w.Code)
	require.Contains(t, w.Body.String(), "too many samples")
	require.Equal(t, http.StatusOK, getFederate(t.Context(), h, nil, "edge").Code)
}

func TestFederationFailsOnReadError(t *testing.T) {
	for name, next := range readFaults() {
		cfg := testConfig(t)
		if name == "the timeout" {
			cfg.Timeout = 50 * time.Millisecond
		}
		q, err := newStack(cfg, &scriptedRecent{next: next}, &tsdbExtras{t: t}, querytest.BrokenStore{},
			&querytest.Manifests{}, noLimits, clock, nopLog)
		require.NoError(t, err)
		get := func() int { return getFederate(t.Context(), q.Federate(), nil, `{__name__=~".+"}`).Code }
		if name == "a panic" {
			require.Panics(t, func() { get() }) // The server's router handles the panic. Nothing has been sent yet.
			continue
		}
		require.GreaterOrEqual(t, get(), 500, name)
		requireNoneRunning(t, q)
	}
}
