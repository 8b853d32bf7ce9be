package querier

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/config"
	"github.com/prometheus/prometheus/model/exemplar"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/metadata"
	"github.com/prometheus/prometheus/scrape"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/index"
	v1 "github.com/prometheus/prometheus/web/api/v1"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/querytest"
)

// tsdbExtras implements api.Extras for tenantID with a TSDB. If db is nil, the tenant has no data.
type tsdbExtras struct {
	t        testing.TB
	db       *tsdb.DB
	metadata []ingesterapi.Metadata
	chunks   int64
	err      error

	cardinality ingesterapi.Cardinality
	lastArgs    string // arguments of the last Cardinality call
}

func (e *tsdbExtras) Exemplars(
	ctx context.Context, id string, mint, maxt int64, matchers ...[]*labels.Matcher,
) ([]exemplar.QueryResult, error) {
	require.Equal(e.t, tenantID, id)
	if e.err != nil || e.db == nil {
		return []exemplar.QueryResult{}, e.err
	}
	q, err := e.db.ExemplarQuerier(ctx)
	if err != nil {
		return nil, err
	}
	return q.Select(mint, maxt, matchers...)
}

func (e *tsdbExtras) Metadata(_ context.Context, id, family string) ([]ingesterapi.Metadata, error) {
	require.Equal(e.t, tenantID, id)
	var out []ingesterapi.Metadata
	for _, m := range e.metadata {
		if family == "" || m.Family == family {
			out = append(out, m)
		}
	}
	return out, e.err
}

func (e *tsdbExtras) HeadStats(_ context.Context, id string, limit int) (ingesterapi.HeadStats, error) {
	require.Equal(e.t, tenantID, id)
	if e.err != nil || e.db == nil {
		return ingesterapi.HeadStats{}, e.err
	}
	s := e.db.Head().Stats(labels.MetricName, limit)
	counts := func(stats []index.Stat) (out []ingesterapi.Count) {
		for _, s := range stats {
			out = append(out, ingesterapi.Count{Name: s.Name, Value: s.Count})
		}
		return out
	}
	p := s.IndexPostingStats
	return ingesterapi.HeadStats{
		Series: s.NumSeries, LabelPairs: p.NumLabelPairs, Chunks: e.chunks, MinTime: s.MinTime, MaxTime: s.MaxTime,
		SeriesByMetric: counts(p.CardinalityMetricsStats), SeriesByPair: counts(p.LabelValuePairsStats),
		ValuesByLabel: counts(p.CardinalityLabelStats), BytesByLabel: counts(p.LabelValueStats),
	}, nil
}

func (e *tsdbExtras) Cardinality(_ context.Context, id string, names []string, limit int, matchers ...*labels.Matcher) (
	ingesterapi.Cardinality, error,
) {
	require.Equal(e.t, tenantID, id)
	e.lastArgs = fmt.Sprint(names, limit, matchers)
	return e.cardinality, e.err
}

// tsdbAdmin serves status/tsdb and series deletion for the reference server.
type tsdbAdmin struct {
	v1.TSDBAdminStats
	db *tsdb.DB
}

func (a tsdbAdmin) Delete(ctx context.Context, mint, maxt int64, ms ...*labels.Matcher) error {
	return a.db.Delete(ctx, mint, maxt, ms...)
}

func (a tsdbAdmin) Stats(name string, limit int) (*tsdb.Stats, error) {
	return a.db.Head().Stats(name, limit), nil
}

// If the ingesters fail, the response must be an error with the status of its kind, not an empty
// result.
func TestExtrasErrorsAreReported(t *testing.T) {
	extras := &tsdbExtras{t: t, err: errkind.New(errkind.Unavailable, "ingester is starting")}
	q, err := newStack(testConfig(t), nil, extras, nil, &querytest.Manifests{}, noLimits, clock, nopLog)
	require.NoError(t, err)
	for _, path := range []string{"query_exemplars", "metadata", "status/tsdb", "cardinality/label_names"} {
		w := querytest.Do(t, q.Handler("/prometheus"), http.MethodGet, path, querytest.Form("query=up"))
		require.Equal(t, http.StatusServiceUnavailable, w.Code, path)
		require.Contains(t, w.Body.String(), "ingester is starting", path)
		require.Contains(t, w.Body.String(), `"status":"error"`, path)
	}
}

// metadataTargets provides scrape targets with given metadata. The nth entry of each metric family
// belongs to the nth target.
type metadataTargets struct {
	v1.TargetRetriever
	targets []*scrape.Target
}

func newMetadataTargets(all []ingesterapi.Metadata) *metadataTargets {
	var stores []metadataOfTarget
	count := map[string]int{}
	for _, m := range all {
		n := count[m.Family]
		count[m.Family]++
		if n == len(stores) {
			stores = append(stores, metadataOfTarget{})
		}
		stores[n][m.Family] = scrape.MetricMetadata{
			MetricFamily: m.Family, Type: model.MetricType(m.Type), Help: m.Help, Unit: m.Unit,
		}
	}
	out := &metadataTargets{}
	for _, s := range stores {
		target := scrape.NewTarget(labels.EmptyLabels(), &config.ScrapeConfig{}, nil, nil)
		target.SetMetadataStore(s)
		out.targets = append(out.targets, target)
	}
	return out
}

func (m *metadataTargets) TargetsActive() map[string][]*scrape.Target {
	return map[string][]*scrape.Target{"pool": m.targets}
}

type metadataOfTarget map[string]scrape.MetricMetadata

func (s metadataOfTarget) GetMetadata(family string) (scrape.MetricMetadata, bool) {
	m, ok := s[family]
	return m, ok
}

func (s metadataOfTarget) ListMetadata() (out []scrape.MetricMetadata) {
	for _, m := range s {
		out = append(out, m)
	}
	return out
}
func (s metadataOfTarget) SizeMetadata() int   { return 0 }
func (s metadataOfTarget) LengthMetadata() int { return len(s) }

var someMetadata = []ingesterapi.Metadata{
	{Family: "a", Type: "counter", Help: "New <text>, \"quoted\" & ünïcode\n.", Unit: "seconds"},
	{Family: "a", Type: "counter", Help: "Old text."},
	{Family: "a", Type: "gauge", Help: "Old text."},
	{Family: "b", Type: "histogram"},
	{Family: "c", Type: "unknown", Help: "c"},
	{Family: "c", Type: "unknown", Help: "c c"},
	{Family: "d.dots", Type: "info"},
}

// Headers and status codes must always match Prometheus. If limits make Prometheus choose entries
// at random, only the number of entries is compared.
func TestMetadataMatchesPrometheus(t *testing.T) {
	for _, stored := range [][]ingesterapi.Metadata{nil, someMetadata} {
		q, err := newStack(testConfig(t), nil, &tsdbExtras{t: t, metadata: stored}, nil, nil, noLimits, clock, nopLog)
		require.NoError(t, err)
		duramen, reference := q.Handler("/prometheus"), referenceHandler(nil, newMetadataTargets(stored), nil)
		for _, params := range []string{
			"", "metric=a", "metric=nothing", "metric=d.dots", "limit=2", "limit=0", "limit=-1", "limit=x", "limit=100",
			"limit_per_metric=1", "limit_per_metric=0", "limit_per_metric=-3", "limit_per_metric=x",
			"limit=1&limit_per_metric=2",
			"limit=&limit_per_metric=", "metric=a&limit=0", "metric=a&limit_per_metric=2",
		} {
			target := "metadata?" + params
			want, got := querytest.Do(t, reference, http.MethodGet, target, nil), querytest.Do(t, duramen,
				http.MethodGet, target, nil)
			require.Equal(t, want.Code, got.Code, "%s: %s", params, got.Body)
			require.Equal(t, want.Header(), got.Header(), params)
			if want.Code != http.StatusOK {
				require.JSONEq(t, want.Body.String(), got.Body.String(), params)
				continue
			}
			wantFamilies, gotFamilies := parseFamilies(t, want.Body.Bytes()), parseFamilies(t, got.Body.Bytes())
			require.Len(t, gotFamilies, len(wantFamilies), params)
			if !strings.Contains(params, "limit=") {
				require.Equal(t, countEntries(wantFamilies), countEntries(gotFamilies), params)
			}
			if !strings.Contains(params, "limit") {
				require.Equal(t, wantFamilies, gotFamilies, params)
			}
		}
		w := querytest.Do(t, duramen, http.MethodPost, "metadata", querytest.Form("metric=a"))
		require.Equal(t, http.StatusMethodNotAllowed, w.Code, "Prometheus also rejects POST")
	}
}

// The limits must keep the first metrics and their most recent metadata.
func TestMetadataLimitsAreDeterministic(t *testing.T) {
	q, err := newStack(testConfig(t), nil, &tsdbExtras{t: t, metadata: someMetadata}, nil, nil, noLimits, clock, nopLog)
	require.NoError(t, err)
	w := querytest.Do(t, q.Handler("/prometheus"), http.MethodGet, "metadata?limit=3&limit_per_metric=2", nil)
	require.JSONEq(t, `{"status":"success","data":{`+
		`"a":[{"type":"counter","unit":"seconds","help":"New \u003ctext\u003e, \"quoted\" \u0026 ünïcode\n."},`+
		`{"type":"counter","unit":"","help":"Old text."}],`+
		`"b":[{"type":"histogram","unit":"","help":""}],`+
		`"c":[{"type":"unknown","unit":"","help":"c"},{"type":"unknown","unit":"","help":"c c"}]}}`, w.Body.String())
}

// parseFamilies parses a metadata response and sorts the entries of each family.
func parseFamilies(t *testing.T, body []byte) map[string][]metadata.Metadata {
	t.Helper()
	var v struct {
		Status string                         `json:"status"`
		Data   map[string][]metadata.Metadata `json:"data"`
	}
	require.NoError(t, json.Unmarshal(body, &v))
	require.Equal(t, "success", v.Status)
	require.NotNil(t, v.Data)
	for _, ms := range v.Data {
		slices.SortFunc(ms, func(a, b metadata.Metadata) int { return strings.Compare(fmt.Sprint(a), fmt.Sprint(b)) })
	}
	return v.Data
}

// countEntries returns the number of metadata entries per family.
func countEntries(families map[string][]metadata.Metadata) map[string]int {
	out := map[string]int{}
	for name, ms := range families {
		out[name] = len(ms)
	}
	return out
}

// TestTSDBStatusMatchesPrometheus compares both servers over the same head.
func TestTSDBStatusMatchesPrometheus(t *testing.T) {
	reg := prometheus.NewRegistry()
	db := querytest.OpenDBWith(t, reg)
	app := db.AppenderV2(t.Context())
	for i := range 20 {
		for j := range i {
			lset := labels.FromStrings("__name__", fmt.Sprint("m", i), "j", fmt.Sprint(j), "x", "é<>")
			_, err := app.Append(0, lset, 0, now.UnixMilli()+int64(j), 1, nil, nil, storage.AOptions{})
			require.NoError(t, err)
		}
	}
	require.NoError(t, app.Commit())
	q, err := newStack(testConfig(t), nil, &tsdbExtras{t: t, db: db, chunks: 190}, nil, nil, noLimits, clock, nopLog)
	require.NoError(t, err)
	duramen, reference := q.Handler("/prometheus"), referenceHandler(db, nil, reg)
	for _, params := range []string{
		"", "limit=1", "limit=3", "limit=10000", "limit=10001", "limit=0", "limit=-1", "limit=x", "limit=",
	} {
		target := "status/tsdb?" + params
		want, got := querytest.Do(t, reference, http.MethodGet, target, nil), querytest.Do(t, duramen,
			http.MethodGet, target, nil)
		require.Equal(t, want.Code, got.Code, "%s: %s", params, got.Body)
		require.Equal(t, want.Header(), got.Header(), params)
		if want.Code == http.StatusOK {
			require.Equal(t, want.Body.String(), got.Body.String(), params)
		} else {
			require.JSONEq(t, want.Body.String(), got.Body.String(), params)
		}
	}

	q, err = newStack(testConfig(t), nil, &tsdbExtras{t: t}, nil, nil, noLimits, clock, nopLog)
	require.NoError(t, err)
	w := querytest.Do(t, q.Handler("/prometheus"), http.MethodGet, "status/tsdb", nil)
	require.JSONEq(t,
		`{"status":"success","data":{"headStats":{"numSeries":0,"numLabelPairs":0,"chunkCount":0,"minTime":0,`+
			`"maxTime":0},"seriesCountByMetricName":[],"labelValueCountByLabelName":[],"memoryInBytesByLabelName":[],`+
			`"seriesCountByLabelValuePair":[]}}`, w.Body.String(), "a tenant without data")
}

// The size in the error of the memory limit would describe the metadata of hidden series.
func TestRestrictedMetadataErrorHasNoSize(t *testing.T) {
	cfg := testConfig(t)
	cfg.MemoryBytes = 8 << 20
	hidden := slices.Repeat([]ingesterapi.Metadata{{Family: "hidden", Help: strings.Repeat("h", 1000)}}, 10_000)
	q, err := newStack(cfg, nil, &tsdbExtras{t: t, metadata: hidden}, nil, nil, noLimits, clock, nopLog)
	require.NoError(t, err)

	w := querytest.Do(t, restrictedHandler(t, q), http.MethodGet, "metadata", nil)
	require.Equal(t, http.StatusUnprocessableEntity, w.Code, w.Body)
	require.NotRegexp(t, `\d`, w.Body.String())
}

// A failure of the storage must not reveal whether a hidden family exists.
func TestRestrictedMetadataTreatsHiddenFamilyAsUnknown(t *testing.T) {
	broken := &querytest.Recent{TB: t}
	broken.Respond = func(ingesterapi.PinnedManifest, int64, int64) (
		*querytest.ListQuerier, ingesterapi.Coverage, error,
	) {
		return nil, ingesterapi.Coverage{}, errkind.New(errkind.Unavailable, "no quorum")
	}
	extras := &tsdbExtras{t: t, metadata: []ingesterapi.Metadata{{Family: "hidden"}}}
	q, err := newStack(testConfig(t), broken, extras, querytest.BrokenStore{}, &querytest.Manifests{}, noLimits,
		clock, nopLog)
	require.NoError(t, err)
	for _, family := range []string{"hidden", "unknown"} {
		w := querytest.Do(t, restrictedHandler(t, q), http.MethodGet, "metadata", url.Values{"metric": {family}})
		require.Equal(t, http.StatusServiceUnavailable, w.Code, "%s: %s", family, w.Body)
	}
}

// restrictedHandler serves the API of q to a token that can see only the series with team="shop".
func restrictedHandler(t *testing.T, q *stack) http.Handler {
	h := q.Handler("/prometheus")
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		scope, err := tenant.ScopeFromContext(r.Context())
		require.NoError(t, err)
		scope.Only = []*labels.Matcher{labels.MustNewMatcher(labels.MatchEqual, "team", "shop")}
		h.ServeHTTP(w, r.WithContext(tenant.WithScope(r.Context(), scope)))
	})
}
