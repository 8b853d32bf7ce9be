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

// BenchmarkQuery is a panel of a dashboard over 500 series, and the part of it that bounds what a query may cost.
func BenchmarkQuery(b *testing.B) {
	db := querytest.OpenDB(b)
	var all []labels.Labels
	for i := range 500 {
		all = append(all, labels.FromStrings("__name__", "requests_total", "instance", "10.0.0."+strconv.Itoa(i), "job", "job-"+strconv.Itoa(i%9)))
	}
	for minute := range 60 {
		app := db.AppenderV2(b.Context())
		for _, lset := range all {
			_, err := app.Append(0, lset, 0, now.Add(time.Duration(minute-60)*time.Minute).UnixMilli(), float64(minute), nil, nil, storage.AOptions{})
			require.NoError(b, err)
		}
		require.NoError(b, app.Commit())
	}
	const panel = `sum by (job) (rate(requests_total{job=~"job-.*"}[5m]))`
	b.Run("whole", func(b *testing.B) {
		cfg := testConfig(b)
		cfg.MemoryBytes = 1 << 30
		q, err := New(cfg, &querytest.TSDBRecent{DB: db}, nil, querytest.BrokenStore{}, querytest.FixedManifest{Manifest: &manifest.Manifest{Version: 1}}, noLimits, clock, nopLog, nil)
		require.NoError(b, err)
		h := q.Handler("/prometheus")
		querytest.Do(b, h, http.MethodGet, "query", nil) // makes the API
		for b.Loop() {
			w := querytest.Do(b, h, http.MethodGet, "query_range", querytest.Form("query="+panel, "start="+querytest.Ago(time.Hour), "end="+querytest.Ago(0), "step=60"))
			require.Equal(b, http.StatusOK, w.Code)
		}
	})
	b.Run("bounds", func(b *testing.B) {
		q := newQuerier(b, nil, querytest.BrokenStore{}, nil)
		statement := stated(b, panel, 61)
		for b.Loop() {
			c := costOf(statement, time.Minute)
			require.NoError(b, c.check(1e6))
			require.NoError(b, c.fits(1<<30))
			_, leave := q.guard.enter(b.Context(), c, nil)
			h := memoryUse{most: 1 << 30, growth: newGrowth(c)}
			for _, lset := range all {
				if err := h.hold(&storage.ChunkSeriesEntry{Lset: lset}); err != nil {
					b.Fatal(err)
				}
			}
			leave()
		}
	})
}

// BenchmarkSmallQuery is a query of which only its way costs anything.
func BenchmarkSmallQuery(b *testing.B) {
	q, err := New(testConfig(b), &querytest.TSDBRecent{DB: querytest.OpenDB(b)}, nil, querytest.BrokenStore{}, querytest.FixedManifest{Manifest: &manifest.Manifest{Version: 1}}, noLimits, clock, nopLog, nil)
	require.NoError(b, err)
	h := q.Handler("/prometheus")
	querytest.Do(b, h, http.MethodGet, "query", nil) // makes the API
	for b.Loop() {
		w := querytest.Do(b, h, http.MethodGet, "query", querytest.Form("query=up", "time="+querytest.Ago(0)))
		require.Equal(b, http.StatusOK, w.Code)
	}
}
