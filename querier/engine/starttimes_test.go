package engine

import (
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/querytest"
)

// startTimestampsFor enables start timestamps for one tenant.
type startTimestampsFor string

func (l startTimestampsFor) For(id string) *tenant.Limits {
	return &tenant.Limits{Values: tenant.Values{StartTimestamps: id == string(l)}}
}

// openDeltas returns a TSDB with the hour before now. Its series increase by 1 per second. The metrics
// "m_total" and "h" have deltas, and the counter "plain_total" has no start timestamps.
func openDeltas(t *testing.T, series int) *tsdb.DB {
	options := tsdb.DefaultOptions()
	options.EnableSTStorage, options.EnableHistogramSTEncoding = true, true
	options.FloatChunkEncoding, options.EnableSharding = chunkenc.EncXOR2, true
	db, err := tsdb.Open(t.TempDir(), nil, nil, options, nil)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })

	app := db.AppenderV2(t.Context())
	for at := now.Add(-time.Hour).UnixMilli(); at <= now.UnixMilli(); at += 60_000 {
		for i := range series {
			add := func(name string, start int64, f float64, h *histogram.Histogram) {
				lset := labels.FromStrings("__name__", name, "i", strconv.Itoa(i))
				_, err := app.Append(0, lset, start, at, f, h, nil, storage.AOptions{})
				require.NoError(t, err)
			}
			add("m_total", at-60_000, 60, nil)
			add("h", at-60_000, 0, &histogram.Histogram{Count: 60, ZeroCount: 60})
			add("plain_total", 0, float64(at/1000), nil)
		}
	}
	require.NoError(t, app.Commit())
	return db
}

// Queries and rules must use stored start timestamps, also after the limit was disabled. They must use
// leaves unless a queried tenant has the limit.
func TestStoredStartTimestampsAreUsedWithAndWithoutLimit(t *testing.T) {
	e := newEngine(t, &querytest.TSDBRecent{DB: openDeltas(t, 1)}, querytest.BrokenStore{},
		querytest.FixedManifest{Manifest: &manifest.Manifest{Version: 1}})
	e.limits = startTimestampsFor("deltas")

	for expr, want := range map[string]float64{
		"max(rate(m_total[5m]))":                          1,
		"max(increase(m_total[5m]))":                      300,
		"max(irate(m_total[5m]))":                         1,
		"max(resets(m_total[5m]))":                        4,
		"max(histogram_count(rate(h[5m])))":               1,
		"max(max_over_time(rate(m_total[5m])[9m:1m]))":    1,
		"max(rate(m_total[5m]) + timestamp(m_total) * 0)": 1,
		"max(rate(plain_total[5m]))":                      1,
		"max(sum_over_time(m_total[5m]))":                 300,
	} {
		needsEngine := !strings.Contains(expr, "plain") && !strings.Contains(expr, "sum_over_time")
		for _, tenants := range [][]string{{"deltas"}, {"a", "deltas"}, {"a"}, {"a", "b"}} {
			ctx := tenant.WithScope(t.Context(), tenant.Scope{Tenants: tenants})
			for _, opts := range []Options{{}, {EngineStats: true}} {
				state := e.NewQuery(opts)
				query, err := state.NewInstantQuery(ctx, nil, expr, now)
				require.NoError(t, err)
				got, err := query.Exec(ctx).Vector()
				require.NoError(t, err)
				require.InDelta(t, want, got[0].F, 1e-9, "%s over %v", expr, tenants)
				query.Close()

				overArrays := !needsEngine && !opts.EngineStats && !slices.Contains(tenants, "deltas")
				require.Equal(t, overArrays, len(state.Evaluation().Arrays) > 0, "%s over %v", expr, tenants)
			}

			got, _, err := e.QueryRule(t.Context(), "owner", tenants, expr, now)
			require.NoError(t, err)
			require.InDelta(t, want, got[0].F, 1e-9, "rule %s over %v", expr, tenants)
		}
	}
}

// Pieces and the result cache cannot use start timestamps, so they must not serve a query that needs them.
func TestStoredStartTimestampsBypassPiecesAndResultCache(t *testing.T) {
	cfg := testConfig()
	cfg.ResultCacheBytes = 8 << 20
	for _, series := range []int{30, 60} { // The fixture splits the second query.
		f := newSplitFixture(t, cfg)
		f.recent.DB = openDeltas(t, series)
		for _, metric := range []string{"m_total", "m_total", "plain_total", "plain_total"} {
			require.Zero(t, testutil.ToFloat64(f.metrics.steps.WithLabelValues(stepCached)))
			result := queryRange(t, f.Engine, "max(rate("+metric+"[5m]))", now.Add(-30*time.Minute), now)
			if metric == "m_total" && series > 40 {
				require.ErrorContains(t, result.Err, "max_fetched_series_per_query")
				continue
			}
			require.NoError(t, result.Err)
			for _, p := range result.Value.(promql.Matrix)[0].Floats {
				require.InDelta(t, 1, p.F, 1e-9, metric)
			}
		}
		require.Positive(t, testutil.ToFloat64(f.metrics.steps.WithLabelValues(stepCached)))
	}
}

// A query with start timestamps must neither read nor fill the result cache.
func TestStartTimestampsBypassResultCache(t *testing.T) {
	recent := newCountingRecent(t)
	recent.store(0, now.Add(-time.Hour))
	e := newCachingEngine(t, recent, noLimits)
	usesCache := func(enabledFor string) bool {
		e.limits = startTimestampsFor(enabledFor)
		before := testutil.ToFloat64(e.metrics.steps.WithLabelValues(stepCached))
		result := queryRange(t, e, "count(m)", now.Add(-2*time.Hour), now)
		require.NoError(t, result.Err)
		require.Len(t, result.Value.(promql.Matrix), 1)
		return testutil.ToFloat64(e.metrics.steps.WithLabelValues(stepCached)) > before
	}

	require.False(t, usesCache(tenantID))
	require.False(t, usesCache("other"), "the first query must not have filled the cache")
	require.True(t, usesCache("other"))
	require.False(t, usesCache(tenantID))
}
