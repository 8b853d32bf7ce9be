package engine

import (
	"fmt"
	"strconv"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/delta"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/querytest"
)

// openOverlappingDeltas returns a TSDB with the hour before now. Two senders each add 60 per minute to the
// series of "d_total" and "h". The counter "c_total" increases by 1 per second. "once_total" has one delta of 7.
func openOverlappingDeltas(t *testing.T, series int) *tsdb.DB {
	options := tsdb.DefaultOptions()
	options.EnableSharding = true
	db, err := tsdb.Open(t.TempDir(), nil, nil, options, nil)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })

	app := db.AppenderV2(t.Context())
	add := func(name string, i int, temporality string, at int64, f float64, h *histogram.Histogram) {
		lset := labels.FromStrings("__name__", name, "i", strconv.Itoa(i), delta.Label, temporality).WithoutEmpty()
		_, err := app.Append(0, lset, 0, at, f, h, nil, storage.AOptions{})
		require.NoError(t, err)
	}
	for at := now.Add(-time.Hour).UnixMilli(); at <= now.UnixMilli(); at += 60_000 {
		for i := range series {
			for _, at := range []int64{at - 7000, at} {
				add("d_total", i, delta.Value, at, 60, nil)
				add("h", i, delta.Value, at, 0,
					&histogram.Histogram{CounterResetHint: histogram.GaugeType, Count: 60, ZeroCount: 60})
			}
			add("c_total", i, "", at, float64(at/1000), nil)
		}
	}
	add("once_total", 0, delta.Value, now.UnixMilli()-1000, 7, nil)
	require.NoError(t, app.Commit())
	return db
}

func TestCounterFunctionsSumDeltas(t *testing.T) {
	e := newEngine(t, &querytest.TSDBRecent{DB: openOverlappingDeltas(t, 1)}, querytest.BrokenStore{},
		querytest.FixedManifest{Manifest: &manifest.Manifest{Version: 1}})
	e.limits = startTimestampsFor("starts")

	for expr, want := range map[string]float64{
		"rate(d_total[5m])":        2,
		"irate(d_total[5m])":       2,
		"resets(d_total[5m])":      0,
		"increase(once_total[5m])": 7,
		"increase( (d_total{i='0'} [5m] offset 9m) ) # comment":   600,
		fmt.Sprintf("increase(d_total[1m] @ %d)", now.Unix()-120): 120,
		"histogram_count(rate(h[5m]))":                            2,
		"max_over_time(rate(d_total[5m])[9m:1m])":                 2,
		"2 ^ rate(d_total[5m])/-rate(c_total[5m])":                -4,
		"rate(d_total[5m]) + timestamp(c_total) * 0":              2,
		`sum(rate({__name__=~"c_total|d_total"}[5m]))`:            3,
		"topk(scalar(max(rate(d_total[5m]))), rate(d_total[2m]))": 2,
		`rate({"d_total", __temporality__="delta"}[5m]) unless h`: 2,
		"sum_over_time(d_total[5m])":                              600,
	} {
		for _, tenants := range [][]string{{"a"}, {"starts"}} {
			ctx := tenant.WithScope(t.Context(), tenant.Scope{Tenants: tenants})
			for _, opts := range []Options{{}, {EngineStats: true}} {
				query, err := e.NewQuery(opts).NewInstantQuery(ctx, nil, expr, now)
				require.NoError(t, err)
				result := query.Exec(ctx)
				got, err := result.Vector()
				require.NoError(t, err, expr)
				require.Len(t, got, 1, expr)
				require.InDelta(t, want, got[0].F, 1e-9, "%s over %v", expr, tenants)
				require.Empty(t, result.Warnings, expr)
				query.Close()
			}
		}

		got, _, err := e.QueryRule(t.Context(), "owner", []string{"a"}, expr, now)
		require.NoError(t, err, expr)
		require.InDelta(t, want, got[0].F, 1e-9, "rule %s", expr)
	}

	got, _, err := e.QueryRule(t.Context(), "owner", []string{"a", "b"}, "sum(rate(d_total[5m]))", now)
	require.NoError(t, err)
	require.InDelta(t, 4, got[0].F, 1e-9, "several tenants")

	_, _, err = e.QueryRule(t.Context(), "owner", []string{"a"}, "rate(d_total[5m:1m])", now)
	require.ErrorContains(t, err, "a subquery repeats or skips deltas")
	require.NotEqual(t, errkind.Internal, errkind.Of(err))
}

func TestDeltasUsePiecesAndResultCache(t *testing.T) {
	cfg := testConfig()
	cfg.ResultCacheBytes = 8 << 20
	f := newSplitFixture(t, cfg)
	f.recent.DB = openOverlappingDeltas(t, 60)
	// The second selector exceeds the series limit, unless it is split by the text of the rewritten query.
	const expr = `sum(rate(d_total{i=~"."}[5m])) + count(c_total)`
	for range 2 {
		result := queryRange(t, f.Engine, expr, now.Add(-30*time.Minute), now)
		require.NoError(t, result.Err)
		for _, p := range result.Value.(promql.Matrix)[0].Floats {
			require.InDelta(t, 2*10+60, p.F, 1e-9)
		}
	}
	require.Positive(t, testutil.ToFloat64(f.metrics.steps.WithLabelValues(stepCached)))
}
