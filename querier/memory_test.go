package querier

import (
	"context"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/test/querytest"
)

// withMemory returns a querier with the given query memory, four regular slots and one large slot.
// Its ingester has the given number of series, with 60 samples each.
func withMemory(t *testing.T, series int, bytes int64) (*stack, http.Handler) {
	t.Helper()
	recent := &querytest.Recent{
		TB: t,
		Respond: func(ingesterapi.PinnedManifest, int64, int64) (*querytest.ListQuerier, ingesterapi.Coverage, error) {
			return &querytest.ListQuerier{Points: querytest.RecentPoints(series, 60)}, ingesterapi.Coverage{}, nil
		},
	}
	cfg := testConfig(t)
	cfg.MemoryBytes = bytes
	listing := querytest.FixedManifest{Manifest: &manifest.Manifest{Version: 1}} // safe for concurrent queries
	q, err := newStack(cfg, &serializedRecent{Recent: recent}, &tsdbExtras{t: t}, querytest.BrokenStore{}, listing,
		noLimits, clock, nopLog)
	require.NoError(t, err)
	return q, q.Handler("/prometheus")
}

func TestQueryIsRetriedWithLargeSlot(t *testing.T) {
	wide := querytest.Form("query=m", "start="+querytest.Ago(11*time.Hour),
		"end="+querytest.Ago(10*time.Hour), "step=60")
	list := querytest.Form("match[]=m", "start="+querytest.Ago(11*time.Hour))
	for _, c := range []struct {
		name    string
		series  int
		bytes   int64
		status  int
		retries int
		wantErr string
	}{
		{"no limit", 50, 0, 200, 0, ""},
		{"fits a small slot", 10, 8 * 40_000, 200, 0, ""},
		{"too many samples for a small slot", 50, 8 * 50 * 61 * sampleBytes / 2, 200, 1, ""},
		{
			"too many samples", 50, 2 * 50 * 50 * sampleBytes, 422, 1,
			"query processing would load too many samples into memory in query execution: querier.memory_fraction " +
				"allows only 2500 samples, although querier.max_samples is 50000000",
		},
		{
			"too many series", 50, 2 * 50 * seriesBytes, 422, 1,
			"bytes of memory, which exceeds the limit of 10000 (querier.memory_fraction)",
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			q, h := withMemory(t, c.series, c.bytes)
			w := querytest.Do(t, h, http.MethodGet, "query_range", wide)
			require.Equal(t, c.status, w.Code, w.Body)
			require.InDelta(t, c.retries, q.metric(t, "memory_retries_total"), 0)
			if c.status == http.StatusOK {
				_, unbounded := withMemory(t, c.series, 0)
				require.Equal(t, querytest.Do(t, unbounded, http.MethodGet, "query_range", wide).Body, w.Body)
			} else {
				require.Contains(t, w.Body.String(), c.wantErr)
				require.Contains(t, w.Body.String(), `"errorType":"execution"`)
				require.InDelta(t, 1, q.metric(t, "too_large_queries_total"), 0)
			}
			w = querytest.Do(t, h, http.MethodGet, "series", list)
			if strings.Contains(c.name, "series") {
				require.Equal(t, http.StatusUnprocessableEntity, w.Code, w.Body)
				require.Contains(t, w.Body.String(), c.wantErr)
			} else {
				require.Equal(t, http.StatusOK, w.Code, w.Body)
			}
			requireNoneRunning(t, q)
		})
	}
}

// Queries that wait for the large slot must not hold a regular slot, so that small queries can
// still run.
func TestWaitingLargeQueriesHoldNoSlot(t *testing.T) {
	q, h := withMemory(t, 50, 8*50*61*sampleBytes/2)
	release, err := q.takeLargeSlot(t.Context(), tenantID)
	require.NoError(t, err)
	var wg sync.WaitGroup
	for range 8 { // There are 4 regular slots.
		wg.Go(func() {
			w := querytest.Do(t, h, http.MethodGet, "query_range", querytest.Form("query=m",
				"start="+querytest.Ago(11*time.Hour), "end="+querytest.Ago(10*time.Hour), "step=60"))
			if w.Code != http.StatusOK {
				t.Errorf("%d: %s", w.Code, w.Body)
			}
		})
	}
	require.Eventually(t, func() bool { return q.metric(t, "queued_queries") == 8 }, time.Minute, time.Millisecond)
	require.Zero(t, q.metric(t, "running_queries"))
	require.Equal(t, http.StatusOK,
		querytest.Do(t, h, http.MethodGet, "query", querytest.Form("query=1", "time="+querytest.Ago(0))).Code)
	release()
	wg.Wait()
	requireNoneRunning(t, q)
}

// A histogram bucket needs more memory as JSON than in the engine, and the limit must account for
// that.
func TestEncodedHistogramsCountTowardsMemoryLimit(t *testing.T) {
	db := querytest.OpenDB(t)
	h := &histogram.FloatHistogram{
		PositiveSpans: []histogram.Span{{Length: 1000}}, PositiveBuckets: make([]float64, 1000),
	}
	for i := range h.PositiveBuckets {
		h.PositiveBuckets[i] = 1
		h.Count++
	}
	app := db.AppenderV2(t.Context())
	_, err := app.Append(0, labels.FromStrings("__name__", "m"), 0, now.UnixMilli(), 0, nil, h, storage.AOptions{})
	require.NoError(t, err)
	require.NoError(t, app.Commit())
	for memory, status := range map[int64]int{
		2 * 1100 * bucketBytes: http.StatusOK, 2 * 900 * bucketBytes: http.StatusUnprocessableEntity,
	} {
		cfg := testConfig(t)
		cfg.MemoryBytes = memory
		q, err := newStack(cfg, &querytest.TSDBRecent{DB: db}, nil, querytest.BrokenStore{},
			querytest.FixedManifest{Manifest: &manifest.Manifest{Version: 1}}, noLimits, clock, nopLog)
		require.NoError(t, err)
		w := querytest.Do(t, q.Handler("/prometheus"), http.MethodGet, "query",
			querytest.Form("query=m", "time="+querytest.Ago(0)))
		require.Equal(t, status, w.Code, w.Body)
		if status != http.StatusOK {
			require.Contains(t, w.Body.String(),
				"the query needs at least 120030 bytes of memory, which exceeds the limit of 108000 (")
		}
		w = querytest.Do(t, q.Handler("/prometheus"), http.MethodGet, "query",
			querytest.Form("query=histogram_count(m)", "time="+querytest.Ago(0)))
		require.Equal(t, http.StatusOK, w.Code, w.Body)
	}
}

// serializedRecent makes a fake ingester safe for concurrent queries.
type serializedRecent struct {
	tiered.Recent
	mu sync.Mutex
}

func (r *serializedRecent) ChunkQuerier(
	ctx context.Context, id string, v ingesterapi.PinnedManifest, mint, maxt int64,
) (storage.ChunkQuerier, ingesterapi.Coverage, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.Recent.ChunkQuerier(ctx, id, v, mint, maxt)
}
