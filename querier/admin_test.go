package querier

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/prompb"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/tsdb"
	v1 "github.com/prometheus/prometheus/web/api/v1"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/querytest"
)

// adminLimits holds limits that a test can change between queries.
type adminLimits struct {
	tenant.LimitsSource

	retention time.Duration
	deletions int
	series    int // Overrides the limit on fetched series, unless it is 0.
	rules     *tenant.RetentionRules
}

func (l *adminLimits) For(id string) *tenant.Limits {
	v := *l.LimitsSource.For(id)
	v.RetentionPeriod, v.RetentionRules, v.MaxDeletions = l.retention, l.rules, l.deletions
	v.MaxFetchedSeriesPerQuery = cmp.Or(l.series, v.MaxFetchedSeriesPerQuery)
	return &v
}

// markAsShipped marks the blocks in the manifest as uploaded by an ingester, so that series
// deletions apply to them.
func (p *serverPair) markAsShipped() *serverPair {
	for i := range p.manifests.Latest.Blocks {
		p.manifests.Latest.Blocks[i].Writer = manifest.IngesterWriter + "0"
	}
	return p
}

// delete deletes the same series from both servers. start and end are in milliseconds.
func (p *serverPair) delete(t *testing.T, start, end int64, selectors ...string) {
	t.Helper()
	f := url.Values{"match[]": selectors, "start": {seconds(start)}, "end": {seconds(end)}}
	w := querytest.Do(t, p.duramen, http.MethodPost, "admin/tsdb/delete_series", f)
	require.Equal(t, http.StatusNoContent, w.Code, w.Body)
	p.deleteInReference(t, start, end, selectors...)
}

func (p *serverPair) deleteInReference(t *testing.T, start, end int64, selectors ...string) {
	t.Helper()
	for _, s := range selectors {
		matchers, err := parser.NewParser(parser.Options{}).ParseMetricSelector(s)
		require.NoError(t, err)
		// Delete from one block at a time, because DB.Delete lets the blocks sort the same matchers
		// concurrently.
		for _, b := range p.whole.Blocks() {
			require.NoError(t, b.Delete(t.Context(), start, end, slices.Clone(matchers)...))
		}
		require.NoError(t, p.whole.Head().Delete(t.Context(), start, end, slices.Clone(matchers)...))
	}
}

func seconds(ms int64) string { return fmt.Sprintf("%.3f", float64(ms)/1000) }

func ago(d time.Duration) int64 { return now.Add(-d).UnixMilli() }

// After the same deletions, all query results must equal the results of Prometheus.
func TestQueriesAfterDeletionMatchPrometheus(t *testing.T) {
	p := newServerPair(t).markAsShipped()
	p.delete(t, ago(22*time.Hour), ago(14*time.Hour), `up{instance="1"}`)                // in the bucket
	p.delete(t, ago(3*time.Hour), ago(time.Hour), `requests_total{instance!="0"}`)       // in the ingester
	p.delete(t, ago(15*time.Hour), ago(2*time.Hour), `hist`, `special{kind=~"nan|inf"}`) // in both tiers
	p.delete(t, math.MinInt64/2, ago(0), `{"weird.name"}`, `only_old`)                   // whole series
	p.delete(t, ago(16*time.Hour)+1, ago(16*time.Hour)+90_000, `fhist`)                  // in the middle of a chunk
	p.requireSameQueryResults(t)
	for _, w := range []struct {
		window []string
		want   string
	}{
		{
			nil,
			`["fhist","hist","hist","only_new","requests_total","requests_total","requests_total","special","special",` +
				`"special","special","up","up","up"]`,
		},
		{
			[]string{"start=" + querytest.Ago(20*time.Hour), "end=" + querytest.Ago(16*time.Hour)},
			`["fhist","hist","hist","requests_total",` +
				`"requests_total","requests_total","special","special","special","special","up","up"]`,
		},
		{
			[]string{"start=" + querytest.Ago(150*time.Minute), "end=" + querytest.Ago(130*time.Minute), "limit=3"},
			`["fhist","requests_total","special"]`,
		},
		{
			[]string{
				"start=" + querytest.Ago(16*time.Hour-time.Second),
				"end=" + querytest.Ago(16*time.Hour-89*time.Second), "match[]=fhist",
			}, `[]`,
		},
	} {
		f := querytest.Form(append([]string{`match[]={__name__=~".+"}`}, w.window...)...)
		if f.Has("match[]") && len(f["match[]"]) > 1 {
			f["match[]"] = f["match[]"][1:]
		}
		require.JSONEq(t, w.want, metricNames(t, querytest.Do(t, p.duramen, http.MethodGet, "series", f)), "%v",
			w.window)
	}
}

func (p *serverPair) requireSameQueryResults(t *testing.T) {
	compared := 0
	for _, r := range comparisonRequests() {
		if r.path != "query" && r.path != "query_range" {
			continue
		}
		want, ok := tryRequest(t, p.reference, r)
		if !ok {
			continue
		}
		got := querytest.Do(t, p.duramen, http.MethodGet, r.path, r.form)
		require.Equal(t, want.Code, got.Code, "%s %v: %s", r.path, r.form, got.Body)
		unordered := !strings.Contains(r.form.Get("query"), "sort")
		require.Equal(t, normalize(t, want.Body.Bytes(), unordered), normalize(t, got.Body.Bytes(), unordered), "%v",
			r.form)
		compared++
	}
	require.Greater(t, compared, 100)
}

// tryRequest sends a request to the reference server. ok is false if Prometheus panics, which
// happens if a chunk is trimmed at both ends and has a deletion after its end.
func tryRequest(t *testing.T, h http.Handler, r request) (w *httptest.ResponseRecorder, ok bool) {
	t.Helper()
	defer func() { _ = recover() }()
	w = querytest.Do(t, h, http.MethodGet, r.path, r.form)
	return w, !strings.Contains(w.Body.String(), "index out of range") && !strings.Contains(w.Body.String(),
		"unexpected error")
}

// metricNames returns the metric names in a response of the series endpoint, as JSON.
func metricNames(t *testing.T, w *httptest.ResponseRecorder) string {
	t.Helper()
	var response struct{ Data []map[string]string }
	require.NoError(t, json.Unmarshal(w.Body.Bytes(), &response), w.Body)
	out := []string{}
	for _, lset := range response.Data {
		out = append(out, lset[labels.MetricName])
	}
	data, err := json.Marshal(out)
	require.NoError(t, err)
	return string(data)
}

// testRemoteReadOfDeletedSeries compares both response types with Prometheus after the same
// deletions. It ignores series without samples, which Prometheus still returns from its head.
func testRemoteReadOfDeletedSeries(t *testing.T, p *serverPair) {
	p.delete(t, ago(25*time.Hour), ago(0), `up{instance="1"}`, `hist{le_kind="custom"}`)
	stock, seriesCount := referenceReadHandler(p), 0
	for name, queries := range readQueries() {
		if strings.HasSuffix(name, " hinted") {
			continue
		}
		body := readRequest(t, []prompb.ReadRequest_ResponseType{samples}, queries...)
		want, got := decodeSamples(t, read(t, stock, body)), decodeSamples(t, read(t, p.duramen, body))
		if lists := strings.HasSuffix(name, " series"); !lists {
			want = slices.DeleteFunc(want, func(s readSeries) bool { return len(s.samples) == 0 && s.labels != "" })
			requireSame(t, want, got, name+", samples")
		}
		require.NotContains(t, fmt.Sprint(got), `{__name__="up", instance="1"`, name)

		body = readRequest(t, []prompb.ReadRequest_ResponseType{streamed, samples}, queries...)
		want, _, err := decodeFrames(t, read(t, stock, body).Body)
		require.NoError(t, err)
		got, _, err = decodeFrames(t, read(t, p.duramen, body).Body)
		require.NoError(t, err)
		requireSame(t, want, got, name+", chunks")
		seriesCount += len(got)
	}
	require.Greater(t, seriesCount, 150)
	require.Equal(t, http.StatusNoContent,
		querytest.Do(t, p.duramen, http.MethodDelete, "admin/tsdb/deletions/1", nil).Code)
}

// The subtests share one fixture, because it is slow to build.
func TestDeletionsInOtherEndpoints(t *testing.T) {
	p := newServerPair(t).markAsShipped()
	t.Run("remote read", func(t *testing.T) { testRemoteReadOfDeletedSeries(t, p) })
	t.Run("list, clean tombstones and cancel", func(t *testing.T) { testDeletionLifecycle(t, p) })
}

// testDeletionLifecycle checks that a deletion hides samples and exemplars, and that canceling it
// makes them visible again.
func testDeletionLifecycle(t *testing.T, p *serverPair) {
	exemplars := func() string {
		f := querytest.Form("query=requests_total", "start="+querytest.Ago(time.Hour), "end="+querytest.Ago(0))
		return querytest.Do(t, p.duramen, http.MethodGet, "query_exemplars", f).Body.String()
	}
	before, all := exemplars(), querytest.Do(t, p.duramen, http.MethodGet, "query",
		querytest.Form("query=count_over_time(requests_total[20h])", "time="+querytest.Ago(0)))
	p.delete(t, ago(25*time.Hour), ago(5*time.Minute), `requests_total{instance="1"}`)
	after := exemplars()
	require.Equal(t, 11, strings.Count(before, "é<1"))
	require.Equal(t, 5, strings.Count(after, "é<1"))
	require.Equal(t, strings.Count(before, "é<2"), strings.Count(after, "é<2"))
	now := querytest.Do(t, p.duramen, http.MethodGet, "query",
		querytest.Form("query=count_over_time(requests_total[20h])", "time="+querytest.Ago(0)))
	require.NotEqual(t, all.Body.String(), now.Body.String())

	list := querytest.Do(t, p.duramen, http.MethodGet, "admin/tsdb/deletions", nil)
	require.JSONEq(t, fmt.Sprintf(`{"status":"success","data":[{"id":2,"match":["requests_total{instance=\"1\"}"],
		"min_time":%d,"max_time":%d,"created_at":%d,"urgent":false,"pending_blocks":%d}]}`,
		ago(25*time.Hour), ago(5*time.Minute), ago(0), len(p.manifests.Latest.Blocks)), list.Body.String())
	require.Equal(t, http.StatusNoContent,
		querytest.Do(t, p.duramen, http.MethodPut, "admin/tsdb/clean_tombstones", nil).Code)
	require.True(t, p.manifests.Latest.Deletions[0].Urgent)

	require.Equal(t, http.StatusNoContent,
		querytest.Do(t, p.duramen, http.MethodDelete, "admin/tsdb/deletions/2", nil).Code)
	require.Equal(t, before, exemplars())
	again := querytest.Do(t, p.duramen, http.MethodGet, "query",
		querytest.Form("query=count_over_time(requests_total[20h])", "time="+querytest.Ago(0)))
	require.Equal(t, all.Body.String(), again.Body.String())
	for id, code := range map[string]int{"2": http.StatusNotFound, "x": http.StatusBadRequest} {
		w := querytest.Do(t, p.duramen, http.MethodPost, "admin/tsdb/deletions/"+id, nil)
		require.Equal(t, code, w.Code, w.Body)
	}
}

// TestInvalidDeletionRequestsMatchPrometheus compares the status codes and error messages.
func TestInvalidDeletionRequestsMatchPrometheus(t *testing.T) {
	db := querytest.OpenDB(t)
	duramen := newAdminHandler(t, db, &querytest.Manifests{Latest: &manifest.Manifest{Version: 1}},
		&adminLimits{LimitsSource: noLimits})
	reference := referenceHandlerWith(db, nil, nil, true)
	for _, f := range []url.Values{
		nil, querytest.Form("match[]="), querytest.Form("match[]=up{"), querytest.Form("match[]=sum(up)"),
		querytest.Form("match[]=up", "match[]=}"),
		querytest.Form("match[]=up", "start=x"), querytest.Form("match[]=up", "end=2026-13-01T00:00:00Z"),
		querytest.Form("match[]=up", "start=2", "end=1"),
		querytest.Form("match[]=nothing", "start="+v1.MinTime.Format(time.RFC3339Nano),
			"end="+v1.MaxTime.Format(time.RFC3339Nano)),
		querytest.Form("match[]=nothing", "start=-1e300", "end=1e300"), querytest.Form("match[]=nothing", "start=1.5"),
		querytest.Form("start=x"),
	} {
		want := querytest.Do(t, reference, http.MethodPost, "admin/tsdb/delete_series", f)
		got := querytest.Do(t, duramen, http.MethodPost, "admin/tsdb/delete_series", f)
		require.Equal(t, want.Code, got.Code, "%v: %s", f, got.Body)
		require.Equal(t, want.Body.String(), strings.TrimSpace(got.Body.String()), "%v", f)
	}
	for _, path := range []string{"delete_series", "clean_tombstones"} {
		got := querytest.Do(t, duramen, http.MethodGet, "admin/tsdb/"+path, nil)
		want := querytest.Do(t, reference, http.MethodGet, "admin/tsdb/"+path, nil)
		require.Equal(t, want.Code, got.Code)
		require.Equal(t, "POST, PUT", got.Header().Get("Allow"))
	}
}

// Prometheus accepts these selectors. Duramen rejects them, because they can delete all series by accident.
func TestDeletionRequiresNonEmptyMatcher(t *testing.T) {
	manifests := &querytest.Manifests{Latest: &manifest.Manifest{Version: 1}}
	h := newAdminHandler(t, querytest.OpenDB(t), manifests, &adminLimits{LimitsSource: noLimits})
	for _, selector := range []string{`{}`, `{job=""}`, `{job=~".*"}`, `{job!="a",instance=""}`} {
		f := querytest.Form("match[]=up", "match[]="+selector)
		w := querytest.Do(t, h, http.MethodPost, "admin/tsdb/delete_series", f)
		require.Equal(t, http.StatusBadRequest, w.Code, selector)
		require.Contains(t, w.Body.String(), `{__name__=~\".+\"}`)
	}
	require.Empty(t, manifests.Latest.Deletions)

	f := querytest.Form(`match[]={__name__=~".+"}`, `match[]=up{job=""}`)
	require.Equal(t, http.StatusNoContent, querytest.Do(t, h, http.MethodPost, "admin/tsdb/delete_series", f).Code)
}

func TestDeletionLimits(t *testing.T) {
	manifests, limits := &querytest.Manifests{Latest: &manifest.Manifest{Version: 1}},
		&adminLimits{LimitsSource: noLimits, deletions: 2}
	h := newAdminHandler(t, querytest.OpenDB(t), manifests, limits)
	for range 2 {
		require.Equal(t, http.StatusNoContent,
			querytest.Do(t, h, http.MethodPost, "admin/tsdb/delete_series", querytest.Form("match[]=up")).Code)
	}
	w := querytest.Do(t, h, http.MethodPost, "admin/tsdb/delete_series", querytest.Form("match[]=up"))
	require.Equal(t, http.StatusUnprocessableEntity, w.Code)
	require.Contains(t, w.Body.String(), "tenant t1 has 2 deletion requests")
	require.Contains(t, w.Body.String(), "the limit is 2 (max_deletions)")
	limits.deletions = 3
	require.Equal(t, http.StatusNoContent,
		querytest.Do(t, h, http.MethodPost, "admin/tsdb/delete_series", querytest.Form("match[]=up")).Code)

	limits.deletions = 0
	many := url.Values{}
	for range maxSelectors + 1 {
		many.Add("match[]", "up")
	}
	for _, f := range []url.Values{many, querytest.Form("match[]=" + strings.Repeat("u", maxSelectorBytes+1))} {
		w := querytest.Do(t, h, http.MethodPost, "admin/tsdb/delete_series", f)
		require.Equal(t, http.StatusBadRequest, w.Code)
		require.Contains(t, w.Body.String(), "split the request")
	}
	require.Len(t, manifests.Latest.Deletions, 3)

	// A deletion that lies in the future is not recorded.
	f := querytest.Form("match[]=up", "start="+querytest.Ago(-time.Hour))
	require.Equal(t, http.StatusNoContent, querytest.Do(t, h, http.MethodPost, "admin/tsdb/delete_series", f).Code)
	require.Len(t, manifests.Latest.Deletions, 3)

	// A deletion must not create the first manifest of a tenant that has unlisted blocks.
	manifests.Latest, manifests.UnlistedBlock = nil, querytest.BlockID(7)
	w = querytest.Do(t, h, http.MethodPost, "admin/tsdb/delete_series", querytest.Form("match[]=up"))
	require.Equal(t, http.StatusServiceUnavailable, w.Code)
	require.Nil(t, manifests.Latest)
}

// The subtests share one fixture, because it is slow to build.
func TestRetentionAndBackfill(t *testing.T) {
	p := newServerPair(t)
	t.Run("retention is exact", func(t *testing.T) { testRetentionIsExact(t, p) })
	t.Run("deletion spares later backfill", func(t *testing.T) { testDeletionSparesLaterBackfill(t, p) })
}

// testRetentionIsExact checks in both tiers that a sample at the retention boundary is returned,
// and a sample one millisecond older is not. A change of the limit must apply immediately.
func testRetentionIsExact(t *testing.T, p *serverPair) {
	for _, oldest := range []time.Duration{20 * time.Hour, 5 * time.Hour} {
		for _, plus := range []time.Duration{0, time.Millisecond, -time.Millisecond} {
			p.limits.retention = oldest + plus
			f := querytest.Form("query=up{instance=\"0\"}[30h]", "time="+querytest.Ago(0))
			var response struct {
				Data struct {
					Result []struct{ Values [][2]any }
				}
			}
			w := querytest.Do(t, p.duramen, http.MethodGet, "query", f)
			require.NoError(t, json.Unmarshal(w.Body.Bytes(), &response))
			want := now.Add(-oldest)
			if plus < 0 {
				want = want.Add(time.Minute) // the next sample
			}
			require.InDelta(t, float64(want.UnixMilli())/1000, response.Data.Result[0].Values[0][0], 0.0001, "%v",
				p.limits.retention)
		}
	}
	p.limits.retention = 2 * time.Hour
	for path, f := range map[string]url.Values{
		"series":                querytest.Form("match[]=only_old"),
		"query":                 querytest.Form("query=only_old", "time="+querytest.Ago(20*time.Hour)),
		"label/__name__/values": querytest.Form("match[]=only_old"),
		"query_exemplars": querytest.Form("query=requests_total", "start="+querytest.Ago(24*time.Hour),
			"end="+querytest.Ago(3*time.Hour)),
		"labels": querytest.Form("start="+querytest.Ago(24*time.Hour),
			"end="+querytest.Ago(3*time.Hour)),
		"label/instance/values": querytest.Form("start="+querytest.Ago(24*time.Hour),
			"end="+querytest.Ago(3*time.Hour)),
		"query_range": querytest.Form("query=up", "start="+querytest.Ago(24*time.Hour),
			"end="+querytest.Ago(3*time.Hour), "step=60"),
	} {
		w := querytest.Do(t, p.duramen, http.MethodGet, path, f)
		require.Equal(t, http.StatusOK, w.Code, path)
		require.Regexp(t, `"(data|result)":\[\]`, w.Body.String(), path)
	}
	p.clockErr = errors.New("the clock is ahead")
	require.Equal(t, `["only_old"]`,
		metricNames(t, querytest.Do(t, p.duramen, http.MethodGet, "series", querytest.Form("match[]=only_old"))))
	p.clockErr, p.limits.retention = nil, 0
	require.Equal(t, `["only_old"]`,
		metricNames(t, querytest.Do(t, p.duramen, http.MethodGet, "series", querytest.Form("match[]=only_old"))))
}

// testDeletionSparesLaterBackfill checks that a deletion does not apply to a block that is
// backfilled after it.
func testDeletionSparesLaterBackfill(t *testing.T, p *serverPair) {
	// The blocks count as backfilled. They were created at the real time, which is long after the
	// querier's fixed clock.
	before := querytest.Do(t, p.duramen, http.MethodGet, "query_range",
		querytest.Form("query=up", "start="+querytest.Ago(24*time.Hour), "end="+querytest.Ago(14*time.Hour), "step=60"))
	f := querytest.Form("match[]=up")
	require.Equal(t, http.StatusNoContent,
		querytest.Do(t, p.duramen, http.MethodPost, "admin/tsdb/delete_series", f).Code)
	require.Len(t, p.manifests.Latest.Deletions, 1)
	after := querytest.Do(t, p.duramen, http.MethodGet, "query_range",
		querytest.Form("query=up", "start="+querytest.Ago(24*time.Hour), "end="+querytest.Ago(14*time.Hour), "step=60"))
	require.Equal(t, before.Body.String(), after.Body.String())
	recent := querytest.Do(t, p.duramen, http.MethodGet, "query", querytest.Form("query=up", "time="+querytest.Ago(0)))
	require.Contains(t, recent.Body.String(), `"result":[]`)
}

// newAdminHandler returns the API of a querier that has only recent samples.
func newAdminHandler(t *testing.T, db *tsdb.DB, m Manifests, limits tenant.LimitsSource) http.Handler {
	t.Helper()
	q, err := newStack(testConfig(t), &querytest.TSDBRecent{DB: db}, nil, querytest.BrokenStore{},
		m, limits, clock, nopLog)
	require.NoError(t, err)
	return q.Handler("/prometheus")
}

// A series deletion that is recorded for a deleted tenant would take effect if the tenant were
// restored.
func TestAdminAPIRejectsDeletedTenant(t *testing.T) {
	pending := manifest.Deletion{ID: 1, Selectors: []string{"up"}, MaxTime: now.UnixMilli()}
	m := &querytest.Manifests{
		Latest: &manifest.Manifest{Version: 1, NextDeletion: 2, Deletions: []manifest.Deletion{pending}},
	}
	h := newAdminHandler(t, querytest.OpenDB(t), m, &adminLimits{LimitsSource: noLimits})
	for _, c := range []struct{ method, path string }{
		{http.MethodPost, "delete_series"},
		{http.MethodPost, "clean_tombstones"},
		{http.MethodGet, "deletions"},
		{http.MethodDelete, "deletions/1"},
	} {
		m.Change(func(m *manifest.Manifest) {
			m.TenantDeletion = &manifest.TenantDeletion{RequestedAt: 1, GraceUntil: 2}
		})
		w := querytest.Do(t, h, c.method, "admin/tsdb/"+c.path, querytest.Form("match[]=up"))
		require.Equal(t, http.StatusGone, w.Code, "%s: %s", c.path, w.Body)
		require.Equal(t, []manifest.Deletion{pending}, m.Latest.Deletions, c.path)
		m.Change(func(m *manifest.Manifest) { m.TenantDeletion = nil })
		w = querytest.Do(t, h, c.method, "admin/tsdb/"+c.path, querytest.Form("match[]=up"))
		require.Less(t, w.Code, 300, "%s for a restored tenant: %s", c.path, w.Body)
		m.Change(func(m *manifest.Manifest) { m.Deletions = []manifest.Deletion{pending} })
	}
}
