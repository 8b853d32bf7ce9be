package querier

import (
	"net/http"
	"strconv"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/test/querytest"
)

// BenchmarkQuery measures a dashboard panel over 500 series.
func BenchmarkQuery(b *testing.B) {
	db := querytest.OpenDB(b)
	var all []labels.Labels
	for i := range 500 {
		all = append(all, labels.FromStrings("__name__", "requests_total", "instance", "10.0.0."+strconv.Itoa(i),
			"job", "job-"+strconv.Itoa(i%9)))
	}
	for minute := range 60 {
		app := db.AppenderV2(b.Context())
		for _, lset := range all {
			_, err := app.Append(0, lset, 0, now.Add(time.Duration(minute-60)*time.Minute).UnixMilli(), float64(minute),
				nil, nil, storage.AOptions{})
			require.NoError(b, err)
		}
		require.NoError(b, app.Commit())
	}
	const panel = `sum by (job) (rate(requests_total{job=~"job-.*"}[5m]))`
	b.Run("whole", func(b *testing.B) {
		cfg := testConfig(b)
		cfg.MemoryBytes = 1 << 30
		q, err := newStack(cfg, &querytest.TSDBRecent{DB: db}, nil, querytest.BrokenStore{},
			querytest.FixedManifest{Manifest: &manifest.Manifest{Version: 1}}, noLimits, clock, nopLog)
		require.NoError(b, err)
		h := q.Handler("/prometheus")
		querytest.Do(b, h, http.MethodGet, "query", nil) // The first request builds the router.
		for b.Loop() {
			w := querytest.Do(b, h, http.MethodGet, "query_range",
				querytest.Form("query="+panel, "start="+querytest.Ago(time.Hour), "end="+querytest.Ago(0), "step=60"))
			require.Equal(b, http.StatusOK, w.Code)
		}
	})
}

// BenchmarkSmallQuery measures the fixed overhead of a query that selects nothing.
func BenchmarkSmallQuery(b *testing.B) {
	q, err := newStack(testConfig(b), &querytest.TSDBRecent{DB: querytest.OpenDB(b)}, nil, querytest.BrokenStore{},
		querytest.FixedManifest{Manifest: &manifest.Manifest{Version: 1}}, noLimits, clock, nopLog)
	require.NoError(b, err)
	h := q.Handler("/prometheus")
	querytest.Do(b, h, http.MethodGet, "query", nil) // The first request builds the router.
	for b.Loop() {
		w := querytest.Do(b, h, http.MethodGet, "query", querytest.Form("query=up", "time="+querytest.Ago(0)))
		require.Equal(b, http.StatusOK, w.Code)
	}
}
