package querier

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/querier/activity"
	"github.com/duramendb/duramen/test/querytest"
)

// TestStopCancelsRunningAndQueuedQueries stops a query that waits for blocks and a query that waits
// for a concurrency slot. Both clients must get an error that reports the stop.
func TestStopCancelsRunningAndQueuedQueries(t *testing.T) {
	cfg := testConfig(t)
	cfg.MaxConcurrent = 1
	store := newHangingStore()
	block := manifest.Block{ULID: querytest.BlockID(1), MinTime: 0, MaxTime: defaultCut}
	listing := querytest.FixedManifest{
		Manifest: &manifest.Manifest{Tenant: tenantID, Version: 1, Blocks: []manifest.Block{block}},
	}
	q, err := newStack(cfg, querytest.EmptyRecent{TB: t}, nil, store, listing, noLimits, clock, nopLog)
	require.NoError(t, err)
	h := q.Handler("/prometheus")
	start, end := "start="+querytest.Ago(24*time.Hour), "end="+querytest.Ago(0)
	requests := []request{
		{"query", querytest.Form("query=sum(up)", "time="+querytest.Ago(24*time.Hour))},
		{"query_range", querytest.Form("query=sum(rate(up[5m]))", start, end, "step=1m")},
		{"query_range", querytest.Form("query=up", start, end, "step=60", "stats=all")},
		{"series", querytest.Form("match[]=up", start)},
		{"labels", querytest.Form(start)},
		{"label/job/values", querytest.Form(start)},
	}
	for _, r := range requests {
		ended := make(chan *httptest.ResponseRecorder, 2)
		send := func() { ended <- querytest.Do(t, h, http.MethodGet, r.path, r.form) }
		go send()
		<-store.entered
		running := q.Activity().Running(tenantID, "")
		require.Len(t, running, 1)
		require.Equal(t, now.Add(-24*time.Hour).UnixMilli(), running[0].Start)
		require.Eventually(t, func() bool {
			return q.Activity().Running("", running[0].ID)[0].State == "blocks"
		}, time.Minute, time.Millisecond)

		go send()
		var waiting []activity.Running
		require.Eventually(t, func() bool {
			waiting = q.Activity().Running(tenantID, "")
			return len(waiting) == 2 && (waiting[0].State == "queued" || waiting[1].State == "queued")
		}, time.Minute, time.Millisecond)
		for _, state := range []string{"queued", "blocks"} {
			for _, w := range waiting {
				if w.State == state {
					require.Equal(t, 1, q.Activity().Stop(tenantID, w.ID))
				}
			}
			w := <-ended
			require.Equal(t, 499, w.Code, "%s %s: %s", r.path, state, w.Body)
			if strings.HasPrefix(r.path, "query") { // For other routes, Prometheus reports every error as "execution".
				require.Contains(t, w.Body.String(), `"errorType":"canceled"`)
			}
			require.Contains(t, w.Body.String(), "query was stopped by a user")
		}
	}
	require.Empty(t, q.Activity().Running("", ""))
	requireNoneRunning(t, q)
	heavy := q.Activity().Heavy(tenantID)
	require.Len(t, heavy, 6)
	for _, h := range heavy {
		if h.Query == "up" && h.Kind == "query_range" {
			require.Equal(t, int64(60_000), h.Step)
			require.Equal(t, int64(2), h.Count)
		}
	}
}

// With stats=storage, the response must contain only the storage cost. Other values must return
// only the statistics of Prometheus.
func TestStorageStatistics(t *testing.T) {
	db := querytest.OpenDB(t)
	fill(t, db, 0)
	q := newQuerier(t, &querytest.TSDBRecent{DB: db}, querytest.BrokenStore{},
		querytest.FixedManifest{Manifest: &manifest.Manifest{Version: 1}})
	h := q.Handler("/prometheus")
	for _, path := range []string{"query", "query_range"} {
		for _, stats := range []string{"true", "all", "storage"} {
			params := querytest.Form("query=sum(rate(requests_total[5m]))", "time="+querytest.Ago(0),
				"start="+querytest.Ago(time.Hour), "end="+querytest.Ago(0), "step=60", "stats="+stats)
			for range 2 { // The second request could use a cached result.
				w := querytest.Do(t, h, http.MethodGet, path, params)
				var got struct {
					Warnings []string
					Data     struct{ Stats map[string]json.RawMessage }
				}
				require.NoError(t, json.Unmarshal(w.Body.Bytes(), &got), w.Body)
				require.Empty(t, got.Warnings)
				require.Len(t, got.Data.Stats, 2, w.Body)
				if stats != "storage" {
					continue
				}
				var use activity.Use
				require.NoError(t, json.Unmarshal(got.Data.Stats["storage"], &use))
				require.Positive(t, use.Seconds)
				require.Equal(t, int64(3), use.Series)
			}
		}
	}
}

// TestActivityRecordsCostAndOrigin checks the recorded cost and dashboard of queries over recent
// samples, with and without leaves.
func TestActivityRecordsCostAndOrigin(t *testing.T) {
	db := querytest.OpenDB(t)
	fill(t, db, 0)
	q := newQuerier(t, &querytest.TSDBRecent{DB: db}, querytest.BrokenStore{},
		querytest.FixedManifest{Manifest: &manifest.Manifest{Version: 1}})
	h := q.Handler("/prometheus")
	for _, query := range []string{`sum(rate(requests_total[5m]))`, `requests_total + 0`} {
		r := httptest.NewRequestWithContext(tenantContext(t, tenantID), http.MethodGet,
			"/prometheus/api/v1/query_range?"+
				querytest.Form("query="+query, "start="+querytest.Ago(time.Hour), "end="+querytest.Ago(0),
					"step=60").Encode(), nil)
		r.Header.Set("X-Dashboard-Uid", "ab12")
		w := httptest.NewRecorder()
		h.ServeHTTP(w, r)
		require.Equal(t, http.StatusOK, w.Code, w.Body)
	}
	for _, found := range q.Activity().Heavy("") {
		require.Equal(t, "ab12", found.Source.Dashboard)
		require.Positive(t, found.Series, found.Query)
		require.GreaterOrEqual(t, found.Samples, 60*found.Series, found.Query)
		require.Positive(t, found.CPUSeconds)
		require.LessOrEqual(t, found.CPUSeconds, 64*found.Seconds)
	}
	require.Len(t, q.Activity().Heavy(""), 2)
}

// An ingester lists label values in insertion order, but a limited search must return the first
// values in sort order.
func TestSearchLimitReturnsFirstValues(t *testing.T) {
	db := querytest.OpenDB(t)
	app := db.AppenderV2(t.Context())
	for _, name := range []string{"c", "d", "b", "a"} {
		_, err := app.Append(0, labels.FromStrings("__name__", name), 0, now.UnixMilli(), 1, nil,
			nil, storage.AOptions{})
		require.NoError(t, err)
	}
	require.NoError(t, app.Commit())
	q := newQuerier(t, &querytest.TSDBRecent{DB: db}, querytest.BrokenStore{},
		querytest.FixedManifest{Manifest: &manifest.Manifest{Version: 1}})
	w := querytest.Do(t, q.Handler("/prometheus"), http.MethodGet, "search/metric_names",
		querytest.Form("limit=1", "start="+querytest.Ago(time.Hour), "end="+querytest.Ago(0)))
	require.Contains(t, w.Body.String(), `{"name":"a"}`)
	require.Contains(t, w.Body.String(), `"has_more":true`)
}
