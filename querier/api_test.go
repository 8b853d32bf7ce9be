package querier

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/grafana/regexp"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/common/route"
	"github.com/prometheus/prometheus/config"
	"github.com/prometheus/prometheus/model/exemplar"
	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/tsdbutil"
	v1 "github.com/prometheus/prometheus/web/api/v1"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/bucketstore"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/test/querytest"
)

var build = BuildInfo{Version: "3.15.0", Revision: "abc", GoVersion: "go1.26"}

// fill writes a fixed day of samples to db, skipping samples before from, and compacts the head
// into blocks.
func fill(t testing.TB, db *tsdb.DB, from int64) {
	t.Helper()
	stale, end := math.Float64frombits(value.StaleNaN), now.UnixMilli()
	for ts := end - 24*hour; ts <= end; ts += 60_000 {
		if ts < from {
			continue
		}
		app := db.AppenderV2(t.Context())
		n := (ts - end) / 60_000
		add := func(v float64, h *histogram.Histogram, fh *histogram.FloatHistogram, name string, kv ...string) {
			lset := labels.FromStrings(append([]string{labels.MetricName, name}, kv...)...)
			_, err := app.Append(0, lset, 0, ts, v, h, fh, storage.AOptions{})
			require.NoError(t, err)
		}
		for i := range 3 {
			inst := fmt.Sprint(i)
			add(float64((n+int64(i))%7%2), nil, nil, "up", "instance", inst, "job", "a")
			add(float64((n+2000)%500*int64(i+1)), nil, nil, "requests_total", "code", "200", "instance", inst)
		}
		add(math.NaN(), nil, nil, "special", "kind", "nan")
		add(math.Inf(1), nil, nil, "special", "kind", "inf")
		add(math.Inf(-1), nil, nil, "special", "kind", "neg")
		add([]float64{1, stale}[n&1], nil, nil, "special", "kind", "stale")
		add(0, tsdbutil.GenerateTestHistogram((n+2000)%300), nil, "hist", "le_kind", "exponential")
		add(0, tsdbutil.GenerateTestCustomBucketsHistogram(n+2000), nil, "hist", "le_kind", "custom")
		add(0, nil, tsdbutil.GenerateTestFloatHistogram(n+2000), "fhist")
		add(float64(n), nil, nil, "weird.name", "with.dots", "ü")
		if n < -900 {
			add(1, nil, nil, "only_old", "age", "old")
		}
		if n > -60 {
			add(1, nil, nil, "only_new", "age", "new")
		}
		require.NoError(t, app.Commit())
	}
	require.NoError(t, db.Compact(t.Context()))
	require.NotEmpty(t, db.Blocks())
	app := db.Appender(t.Context())
	for ts := end - 10*60_000; ts <= end; ts += 60_000 {
		for i := range 3 {
			e := exemplar.Exemplar{
				Labels: labels.FromStrings("trace_id", fmt.Sprint(ts, "é<", i)), Value: float64(i) / 3, Ts: ts,
			}
			_, err := app.AppendExemplar(0, labels.FromStrings(
				labels.MetricName, "requests_total", "code", "200", "instance", fmt.Sprint(i)), e)
			require.NoError(t, err)
		}
	}
	require.NoError(t, app.Commit())
}

// upload uploads all blocks that end at or before maxt, and returns a manifest that lists them.
func upload(t testing.TB, db *tsdb.DB, bkt bucket.Bucket, maxt int64) *manifest.Manifest {
	t.Helper()
	m := &manifest.Manifest{Tenant: tenantID, Version: 1}
	for _, b := range db.Blocks() {
		if b.MaxTime() > maxt {
			continue
		}
		uploaded, err := block.Upload(t.Context(), bkt, tenantID, b.Dir(), "test")
		require.NoError(t, err)
		m.Blocks = append(m.Blocks, uploaded)
	}
	require.NotEmpty(t, m.Blocks)
	return m
}

// serverPair holds two API handlers over the same samples. reference is the Prometheus API over one
// TSDB. duramen is a querier over an ingester with the last 13 hours and a bucket with all but the
// last 9 hours.
type serverPair struct {
	reference, duramen http.Handler
	querier            *stack
	whole              *tsdb.DB
	recent             *querytest.TSDBRecent
	extras             *tsdbExtras
	manifests          *querytest.Manifests
	bkt                *bucket.InMemory
	limits             *adminLimits
	clockErr           error // result of the clock check
}

func newServerPair(t testing.TB) *serverPair {
	t.Helper()
	full, part := querytest.OpenDB(t), querytest.OpenDB(t)
	floor := now.UnixMilli() - 13*hour
	fill(t, full, math.MinInt64)
	fill(t, part, floor)
	p := &serverPair{whole: full, recent: &querytest.TSDBRecent{DB: part, Floor: floor}, bkt: bucket.NewInMemory()}
	p.manifests = &querytest.Manifests{Latest: upload(t, full, p.bkt, now.UnixMilli()-9*hour)}
	store, err := bucketstore.Open(bucketstore.Config{}, bucketstore.Options{
		Dir: t.TempDir(), DirectoryCacheBytes: 64 << 20, PageCacheBytes: 128 << 20, ChunkBufferBytes: 256 << 20,
	}, p.bkt, nil, noLimits, time.Now, nopLog, nil)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, store.Close()) })
	cfg := testConfig(t)
	cfg.BuildInfo, cfg.MaxSamples = build, 100_000
	cfg.ClockCheck = func(time.Time) error { return p.clockErr }
	p.extras = &tsdbExtras{t: t, db: full}
	p.limits = &adminLimits{LimitsSource: noLimits}
	q, err := newStack(cfg, p.recent, p.extras, store.Reader, p.manifests, p.limits, clock, nopLog)
	require.NoError(t, err)
	p.querier, p.duramen = q, q.Handler("/prometheus")

	p.reference = referenceHandler(full, nil, nil)
	return p
}

// referenceHandler returns the API of a Prometheus server with default settings.
func referenceHandler(db *tsdb.DB, targets v1.TargetRetriever, gatherer prometheus.Gatherer) http.Handler {
	return referenceHandlerWith(db, targets, gatherer, false)
}

// referenceHandlerWith is like referenceHandler, but can enable the admin API.
func referenceHandlerWith(
	db *tsdb.DB, targets v1.TargetRetriever, gatherer prometheus.Gatherer, admin bool,
) http.Handler {
	p := parser.NewParser(parser.Options{ExperimentalDurationExpr: true})
	engine := promql.NewEngine(promql.EngineOpts{
		Logger: nopLog, MaxSamples: 100_000, Timeout: time.Minute, LookbackDelta: 5 * time.Minute,
		NoStepSubqueryIntervalFn: func(int64) int64 { return 60_000 },
		EnableAtModifier:         true, EnableNegativeOffset: true, Parser: p,
	})
	api := v1.NewAPI(
		engine, db, nil, nil, db, nil, func(context.Context) v1.TargetRetriever { return targets }, nil,
		func() config.Config { return config.Config{} }, nil, v1.GlobalURLOptions{},
		func(f http.HandlerFunc) http.HandlerFunc { return f }, tsdbAdmin{nil, db}, "", admin, true, 0, nopLog, nil,
		0, 1, 0, false, regexp.MustCompile("^(?s:.*)$"), nil,
		&v1.PrometheusVersion{Version: build.Version, Revision: build.Revision, GoVersion: build.GoVersion},
		nil, nil, gatherer, nil, nil, false, nil, false, false, false, false, 5*time.Minute, false, false, nil, nil,
		v1.OpenAPIOptions{}, p,
	)
	router := route.New().WithPrefix("/prometheus/api/v1")
	api.Register(router)
	return router
}

// normalize removes the nondeterministic parts of a response: timings, the order of annotations
// and, if unordered is true, the order of series.
func normalize(t testing.TB, body []byte, unordered bool) string {
	t.Helper()
	var v map[string]any
	if json.Unmarshal(body, &v) != nil {
		return string(body)
	}
	if data, ok := v["data"].(map[string]any); ok {
		if stats, ok := data["stats"].(map[string]any); ok {
			for k := range stats["timings"].(map[string]any) {
				stats["timings"].(map[string]any)[k] = 0
			}
			delete(stats, "storage") // Prometheus has no storage statistics.
		}
		if list, ok := data["result"].([]any); ok && unordered {
			slices.SortFunc(list, func(a, b any) int { return strings.Compare(fmt.Sprint(a), fmt.Sprint(b)) })
		}
	}
	for _, k := range []string{"warnings", "infos"} {
		if list, ok := v[k].([]any); ok {
			slices.SortFunc(list, func(a, b any) int { return strings.Compare(a.(string), b.(string)) })
		}
	}
	out, err := json.Marshal(v)
	require.NoError(t, err)
	return querytest.WithoutSampleCount(string(out))
}

type request struct {
	path string
	form url.Values
}

// comparisonRequests returns the requests for which both servers must send equal responses.
func comparisonRequests() []request {
	var out []request
	instant := func(query string, more ...string) {
		for _, ago := range []time.Duration{5 * time.Minute, 11 * time.Hour, 20 * time.Hour} {
			out = append(out,
				request{"query", querytest.Form(append(more, "query="+query, "time="+querytest.Ago(ago))...)})
		}
	}
	ranges := func(query string, more ...string) {
		day := append([]string{
			"query=" + query, "start=" + querytest.Ago(24*time.Hour), "end=" + querytest.Ago(0), "step=600",
		}, more...)
		cut := append([]string{
			"query=" + query, "start=" + querytest.Ago(12*time.Hour), "end=" + querytest.Ago(10*time.Hour), "step=1m",
		}, more...)
		out = append(out, request{"query_range", querytest.Form(day...)},
			request{"query_range", querytest.Form(cut...)})
	}
	for _, query := range []string{
		`up`, `sum by (job) (up)`, `special`, `hist`, `fhist`, `{"weird.name"}`,
		`{__name__=~".+_total", instance!="1"}`,
		`rate(requests_total[5m])`, `histogram_quantile(0.9, rate(hist[10m]))`, `histogram_count(fhist)`,
		`max_over_time(rate(requests_total[5m])[1h:])`, `up offset 3h`, `up @ ` + querytest.Ago(15*time.Hour),
		`requests_total[3m]`,
		`topk(2, requests_total)`, `count_values("v", up)`, `absent(nothing)`, `special == special`, `1 + 1`, `"text"`,
		`sum(rate(hist{le_kind="exponential"}[30m]))`, `label_replace(up, "x", "$1", "job", "(.*)")`, `time()`,
		`only_old`, `only_new or only_old`, `rate(only_old[2h])`, `changes(up[12h])`, `requests_total[6h:30m]`,
		`up{`, `sum(`, `foo bar`, `rate(up)`, `up == on(job) requests_total`, `sort_by_label(up, "job")`, `1[5m]`,
		`sum_over_time({__name__=~"up|requests_total|special"}[24h:2s])`, `info(up)`,
	} {
		instant(query)
		ranges(query)
	}
	instant(`requests_total`, "limit=2")
	instant(`up`, "stats=all")
	instant(`up`, "stats=odd")
	instant(`up`, "lookback_delta=1ms")
	instant(`up`, "timeout=0.000000001")
	instant(`up`, "timeout=x")
	ranges(`up`, "stats=true")
	ranges(`up`, "limit=1")
	add := func(path string, params ...string) { out = append(out, request{path, querytest.Form(params...)}) }
	add("query")
	add("query", "query=up", "time=yesterday")
	add("query", "query=up", "limit=-1")
	add("query_range", "query=up")
	add("query_range", "query=up", "start="+querytest.Ago(time.Hour), "end="+querytest.Ago(2*time.Hour), "step=60")
	add("query_range", "query=up", "start="+querytest.Ago(time.Hour), "end="+querytest.Ago(0), "step=0")
	add("query_range", "query=up", "start=0", "end="+querytest.Ago(0), "step=1")
	for _, window := range [][]string{
		nil,
		{"start=" + querytest.Ago(time.Hour)},
		{"start=" + querytest.Ago(20*time.Hour), "end=" + querytest.Ago(15*time.Hour)},
		{"start=x"},
		{"limit=2"},
		{"limit=0"},
		{"limit=x"},
		{"start=" + querytest.Ago(-48*time.Hour)},
	} {
		add("labels", window...)
		add("labels", append([]string{"match[]=up"}, window...)...)
		add("labels", append([]string{"match[]=up", `match[]={age="old"}`}, window...)...)
		add("series", window...)
		add("series", append([]string{"match[]=up"}, window...)...)
		add("series", append([]string{`match[]={__name__=~"only.*"}`, "match[]=special"}, window...)...)
		for _, name := range []string{"instance", "__name__", "kind", "with.dots", "U__with_2e_dots", "nothing"} {
			add("label/"+name+"/values", window...)
			add("label/"+name+"/values", append([]string{`match[]={__name__=~"up|special"}`}, window...)...)
			add("label/"+name+"/values", append([]string{"match[]=up", "match[]=only_old"}, window...)...)
		}
	}
	for _, params := range [][]string{
		nil,
		{"search[]=total"},
		{"search[]=RTOT", "case_sensitive=false", "include_score=true", "sort_by=score", "limit=2"},
		{"limit=1"},
		{"search[]=up", "search[]=only", "fuzz_alg=jarowinkler", "sort_by=alpha", "sort_dir=dsc"},
		{"match[]=up", "match[]=only_old"},
		{"fuzz_threshold=x"},
		{"match[]=up{"},
	} {
		params = append(params, "start="+querytest.Ago(24*time.Hour), "end="+querytest.Ago(0))
		add("search/metric_names", params...)
		add("search/label_names", params...)
		add("search/label_values", append([]string{"label=instance"}, params...)...)
	}
	add("search/label_values")
	add("series", "match[]={}")
	add("series", "match[]=up{")
	add("labels", "match[]={}")
	add("label/instance/values", "match[]=up{")
	add("label/%ff/values")
	add("format_query", "query=sum by(a)(rate( x [5m]))")
	add("format_query", "query=sum(")
	add("parse_query", "query=sum by(a)(rate(x[5m]))")
	add("parse_query", "query=(")
	add("parse_query")
	add("status/buildinfo")
	for _, query := range []string{
		"requests_total", `rate(requests_total{code="200"}[5m]) / on() up`, "up", "1", "x{", "",
	} {
		add("query_exemplars", "query="+query)
		add("query_exemplars", "query="+query, "start="+querytest.Ago(3*time.Minute), "end="+querytest.Ago(time.Minute))
	}
	add("query_exemplars", "query=up", "start="+querytest.Ago(0), "end="+querytest.Ago(time.Hour))
	add("query_exemplars", "query=up", "start=x")
	add("query_exemplars")
	return out
}

func TestAPI(t *testing.T) {
	p := newServerPair(t)
	t.Run("responses match Prometheus", func(t *testing.T) { testResponsesMatchPrometheus(t, p) })
	t.Run("experimental functions need a flag", func(t *testing.T) { testExperimentalFunctions(t, p) })
	// This subtest corrupts p, so it must run last.
	t.Run("error status codes", func(t *testing.T) { testErrorStatusCodes(t, p) })
}

func testResponsesMatchPrometheus(t *testing.T, p *serverPair) {
	statuses := map[int]int{}
	for _, r := range comparisonRequests() {
		methods := []string{http.MethodGet}
		if !strings.HasPrefix(r.path, "label/") && r.path != "status/buildinfo" {
			methods = append(methods, http.MethodPost)
		}
		for _, method := range methods {
			want, got := querytest.Do(t, p.reference, method, r.path, r.form), querytest.Do(t, p.duramen,
				method, r.path, r.form)
			name := fmt.Sprintf("%s %s %v", method, r.path, r.form)
			require.Equal(t, want.Code, got.Code, "%s: %s", name, got.Body)
			if got.Header().Get("Content-Length") != "" { // Prometheus leaves it to the HTTP server.
				want.Header().Set("Content-Length", strconv.Itoa(got.Body.Len()))
			}
			require.Equal(t, want.Header(), got.Header(), name)
			unordered := strings.HasPrefix(r.form.Get("query"), "count_values") // The engine iterates over a map.
			require.Equal(t, normalize(t, want.Body.Bytes(), unordered),
				normalize(t, got.Body.Bytes(), unordered), name)
			statuses[got.Code]++
		}
	}
	w := querytest.Do(t, p.duramen, http.MethodGet, "search/metric_names", querytest.Form("include_metadata=true"))
	require.Equal(t, http.StatusBadRequest, w.Code)
	require.Contains(t, w.Body.String(), "/api/v1/metadata")
	for _, code := range []int{200, 400, 422, 503} {
		require.Positive(t, statuses[code], "no response had status %d: %v", code, statuses)
	}
}

func testExperimentalFunctions(t *testing.T, p *serverPair) {
	cfg := testConfig(t)
	cfg.EnablePromQLExperimentalFunctions = true
	q, err := newStack(cfg, p.recent, p.extras, querytest.BrokenStore{}, p.manifests, noLimits, clock, nopLog)
	require.NoError(t, err)
	f := querytest.Form(`query=sort_by_label(up, "instance")`, "time="+querytest.Ago(time.Minute))
	require.Equal(t, http.StatusOK, querytest.Do(t, q.Handler("/prometheus"), http.MethodGet, "query", f).Code)
	require.Equal(t, http.StatusBadRequest, querytest.Do(t, p.duramen, http.MethodGet, "query", f).Code)
}

func TestQueueTimeoutIsRetryable(t *testing.T) {
	cfg := testConfig(t)
	cfg.MaxConcurrent, cfg.Timeout = 1, time.Minute
	recent := &querytest.Recent{TB: t}
	q, err := newStack(cfg, recent, nil, querytest.BrokenStore{}, &querytest.Manifests{}, noLimits, clock, nopLog)
	require.NoError(t, err)
	h := q.Handler("/prometheus")
	recent.Respond = func(
		ingesterapi.PinnedManifest, int64, int64,
	) (*querytest.ListQuerier, ingesterapi.Coverage, error) {
		// The outer query holds the only concurrency slot.
		w := querytest.Do(t, h, http.MethodGet, "query",
			querytest.Form("query=up", "time="+querytest.Ago(time.Minute), "timeout=0.001"))
		require.Equal(t, http.StatusServiceUnavailable, w.Code, w.Body)
		require.Contains(t, w.Body.String(), "timed out in the queue for queries")
		return &querytest.ListQuerier{}, ingesterapi.Coverage{}, nil
	}
	w := querytest.Do(t, h, http.MethodGet, "query", querytest.Form("query=up", "time="+querytest.Ago(time.Minute)))
	require.Equal(t, http.StatusOK, w.Code, w.Body)
	require.Len(t, recent.Views, 1)
}

func testErrorStatusCodes(t *testing.T, p *serverPair) {
	all := []request{
		{"query", querytest.Form("query=up", "time="+querytest.Ago(time.Minute))},
		{
			"query_range", querytest.Form("query=rate(up[5m])", "start="+querytest.Ago(time.Hour),
				"end="+querytest.Ago(0), "step=60"),
		},
		{"series", querytest.Form("match[]=up", "start="+querytest.Ago(time.Hour))},
		{"series", querytest.Form("match[]=up", "match[]=special")},
		{"labels", querytest.Form("start=" + querytest.Ago(time.Hour))},
		{"labels", querytest.Form("match[]=up", "match[]=special")},
		{"label/job/values", nil},
		{"search/metric_names", querytest.Form("start="+querytest.Ago(time.Hour), "end="+querytest.Ago(0))},
	}
	for kind, status := range map[errkind.Kind]int{
		errkind.Unavailable: 503, errkind.Unauthenticated: 401, errkind.Unprocessable: 422, errkind.Limited: 429,
		errkind.Corrupt: 500, errkind.Forbidden: 403,
	} {
		p.recent.Err = errkind.New(kind, "ingester error: %s", kind)
		for _, r := range all {
			w := querytest.Do(t, p.duramen, http.MethodGet, r.path, r.form)
			require.Equal(t, status, w.Code, "%s: %s", r.path, w.Body)
			require.Contains(t, w.Body.String(), `"status":"error"`)
			require.Contains(t, w.Body.String(), "ingester error: "+kind.String())
		}
	}
	p.recent.Err = context.DeadlineExceeded
	require.Equal(t, http.StatusServiceUnavailable, querytest.Do(t, p.duramen, http.MethodGet, "labels", nil).Code)
	p.recent.Err = nil

	// If a block in the newest manifest is missing, the query must fail with status 500 and name
	// the block.
	id := p.manifests.Latest.Blocks[0].ULID.String()
	require.NoError(t, p.bkt.Delete(t.Context(), tenantID+"/"+id+"/chunks/000001"))
	day := querytest.Form("query=up", "start="+querytest.Ago(24*time.Hour), "end="+querytest.Ago(0), "step=600")
	w := querytest.Do(t, p.duramen, http.MethodGet, "query_range", day)
	require.Equal(t, http.StatusInternalServerError, w.Code, w.Body)
	require.Contains(t, w.Body.String(), `"errorType":"internal"`)
	require.Contains(t, w.Body.String(),
		"the newest manifest (block list) includes a block that is missing from the bucket")
	require.Contains(t, w.Body.String(), id)
	require.NotContains(t, w.Body.String(), `"values"`)

	// If the bucket is unavailable, queries of recent samples succeed, and older ranges get status
	// 503.
	p.manifests.Err = errkind.New(errkind.Unavailable, "filesystem bucket /b: input/output error")
	w = querytest.Do(t, p.duramen, http.MethodGet, "query",
		querytest.Form("query=up", "time="+querytest.Ago(20*time.Hour)))
	require.Equal(t, http.StatusServiceUnavailable, w.Code)
	require.Contains(t, w.Body.String(), "filesystem bucket /b")
	require.Equal(t, http.StatusOK, querytest.Do(t, p.duramen, http.MethodGet, "query",
		querytest.Form("query=up", "time="+querytest.Ago(time.Hour))).Code)

	// A request without a tenant is unauthorized.
	r := httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/prometheus/api/v1/labels", nil)
	rec := httptest.NewRecorder()
	p.duramen.ServeHTTP(rec, r)
	require.Equal(t, http.StatusUnauthorized, rec.Code)
}

func TestHandlersOfOneQuerierAreIndependent(t *testing.T) {
	q := newQuerier(t, &querytest.TSDBRecent{DB: querytest.OpenDB(t)}, querytest.BrokenStore{},
		&querytest.Manifests{Latest: &manifest.Manifest{Version: 1}})
	for _, prefix := range []string{"/prometheus", "/api/prom/", ""} {
		r := httptest.NewRequestWithContext(t.Context(), http.MethodGet,
			strings.TrimSuffix(prefix, "/")+"/api/v1/status/config", nil)
		w := httptest.NewRecorder()
		q.Handler(prefix).ServeHTTP(w, r)
		require.Equal(t, http.StatusOK, w.Code, prefix)
	}
}
