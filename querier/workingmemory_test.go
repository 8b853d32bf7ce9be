package querier

import (
	"fmt"
	"net/http"
	"runtime"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/tenant/budget/memory"
	"github.com/duramendb/duramen/test/querytest"
)

// stackOver returns a querier whose only samples are those of db.
func stackOver(t *testing.T, cfg testSetup, db *tsdb.DB) *stack {
	t.Helper()
	q, err := newStack(cfg, &querytest.TSDBRecent{DB: db}, nil, querytest.BrokenStore{},
		querytest.FixedManifest{Manifest: &manifest.Manifest{Version: 1}}, noLimits, clock, nopLog)
	require.NoError(t, err)
	return q
}

// The chunks and the results of these queries are small, but their decoded windows are not.
func TestDecodedWindowsNeedLargeSlot(t *testing.T) {
	db := querytest.OpenDB(t)
	wide := &histogram.FloatHistogram{
		Count: 1000, PositiveSpans: []histogram.Span{{Length: 1000}},
		PositiveBuckets: slices.Repeat([]float64{1}, 1000),
	}
	app := db.AppenderV2(t.Context())
	add := func(name string, samples int64, h *histogram.FloatHistogram) {
		for at := now.UnixMilli() - samples; at < now.UnixMilli(); at++ {
			_, err := app.Append(0, labels.FromStrings("__name__", name), 0, at, 0, nil, h, storage.AOptions{})
			require.NoError(t, err)
		}
	}
	add("floats", 100_000, nil)
	add("histograms", 200, wide)
	require.NoError(t, app.Commit())

	for _, name := range []string{"floats", "histograms"} {
		cfg := testConfig(t)
		cfg.MemoryBytes = 8 << 20 // A regular slot has 1 MiB.
		q := stackOver(t, cfg, db)
		w := querytest.Do(t, q.Handler("/prometheus"), http.MethodGet, "query",
			querytest.Form("query=sum_over_time("+name+"[1h])", "time="+querytest.Ago(0)))
		require.Equal(t, http.StatusOK, w.Code, w.Body)
		require.InDelta(t, 1, q.metric(t, "memory_retries_total"), 0, name)
	}
}

func TestWaitingQueriesKeepNoSeries(t *testing.T) {
	db := querytest.OpenDB(t)
	app := db.AppenderV2(t.Context())
	for i := range 2500 {
		lset := labels.FromStrings("__name__", "m", "v", fmt.Sprint(i))
		_, err := app.Append(0, lset, 0, now.Add(-5*time.Minute).UnixMilli(), 0, nil, nil, storage.AOptions{})
		require.NoError(t, err)
	}
	require.NoError(t, app.Commit())
	cfg := testConfig(t)
	cfg.MemoryBytes, cfg.EnableArrayEvaluation = 8<<20, false
	q := stackOver(t, cfg, db)
	h := q.Handler("/prometheus")
	querytest.Do(t, h, http.MethodGet, "query", querytest.Form("query=1")) // This builds the router.
	live := func() int64 {
		runtime.GC()
		runtime.GC() // The second collection empties the pools.
		return memory.ReadUsage().Live
	}

	var wg sync.WaitGroup
	defer wg.Wait()
	release, err := q.takeLargeSlot(t.Context(), tenantID)
	require.NoError(t, err)
	defer release()
	const queries = 40
	before := live()
	for range queries {
		wg.Go(func() {
			querytest.Do(t, h, http.MethodGet, "query_range",
				querytest.Form("query=m", "start="+querytest.Ago(5*time.Minute), "end="+querytest.Ago(0), "step=3"))
		})
	}
	require.Eventually(t, func() bool { return q.metric(t, "memory_retries_total") == queries+1 },
		time.Minute, time.Millisecond)
	require.Less(t, (live()-before)/queries, int64(200<<10))
}
