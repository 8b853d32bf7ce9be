package engine

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier/activity"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/querytest"
)

// The ruler uses the error kind to retry only temporary errors.
func TestQueryRuleErrorKinds(t *testing.T) {
	for _, c := range []struct {
		name, expr string
		recent     error
		change     func(*testSetup, *tenant.Values)
		want       errkind.Kind
	}{
		{name: "syntax", expr: `sum(`, want: errkind.Invalid},
		{name: "a string", expr: `"a"`, want: errkind.Invalid},
		{name: "a matrix", expr: `m[5m]`, want: errkind.Invalid},
		{name: "duplicate label sets", expr: `label_replace(m, "i", "", "", "")`, want: errkind.Unprocessable},
		{
			name:   "series",
			expr:   `m`,
			want:   errkind.Unprocessable,
			change: func(_ *testSetup, v *tenant.Values) { v.MaxFetchedSeriesPerQuery = 1 },
		},
		{
			name:   "samples",
			expr:   `m`,
			want:   errkind.Unprocessable,
			change: func(c *testSetup, _ *tenant.Values) { c.MaxSamples = 1 },
		},
		{
			name:   "memory",
			expr:   `m`,
			want:   errkind.Unprocessable,
			change: func(c *testSetup, _ *tenant.Values) { c.MemoryBytes = 400 },
		},
		{name: "length", expr: `m[2d]`, want: errkind.Invalid},
		{
			name:   "length of a rate",
			expr:   `rate(m[2d])`,
			want:   errkind.Unprocessable,
			change: func(_ *testSetup, v *tenant.Values) { v.MaxQueryLength = time.Hour },
		},
		{
			name:   "no quorum",
			expr:   `m`,
			recent: errkind.New(errkind.Unavailable, "too few ingesters are reachable"),
			want:   errkind.Unavailable,
		},
		{name: "overload", expr: `m`, recent: errkind.New(errkind.Limited, "too many reads"), want: errkind.Limited},
		{name: "corruption", expr: `m`, recent: errkind.New(errkind.Corrupt, "corrupt"), want: errkind.Corrupt},
		{name: "disk error", expr: `m`, recent: errors.New("read: input/output error"), want: errkind.Unavailable},
		{name: "timeout", expr: `m`, recent: context.DeadlineExceeded, want: errkind.Unavailable},
		{name: "bucket required", expr: `m offset 2d`, want: errkind.Unavailable},
	} {
		for _, leaves := range []bool{true, false} {
			t.Run(fmt.Sprint(c.name, leaves), func(t *testing.T) {
				cfg, limits := testConfig(), tenant.Values{}
				cfg.EnableArrayEvaluation = leaves
				if c.change != nil {
					c.change(&cfg, &limits)
				}
				recent := &querytest.Recent{
					TB: t,
					Respond: func(
						ingesterapi.PinnedManifest, int64, int64,
					) (*querytest.ListQuerier, ingesterapi.Coverage, error) {
						return &querytest.ListQuerier{
							Points: []querytest.Point{
								{Series: 0, Time: now.UnixMilli(), Value: 1},
								{Series: 1, Time: now.UnixMilli(), Value: 2},
							},
						}, ingesterapi.Coverage{}, c.recent
					},
				}
				manifests := &querytest.Manifests{Err: errkind.New(errkind.Unavailable, "the bucket is unreachable")}
				q := newEngineWith(cfg, recent, querytest.BrokenStore{}, manifests, tenant.StaticLimits(limits))
				vector, _, err := q.QueryRule(t.Context(), tenantID, nil, c.expr, now)
				require.Error(t, err, "%v", vector)
				require.Equal(t, c.want, errkind.Of(err), "%v", err)
				require.Nil(t, vector)
				requireNoneRunning(t, q)
			})
		}
	}
}

// One lane must admit small and large queries while all slots of the other lane are taken.
func TestRuleAndAPILanesAreIndependent(t *testing.T) {
	cfg := testConfig()
	cfg.MemoryBytes = 16 << 20
	q := newEngineWith(cfg, &querytest.TSDBRecent{DB: querytest.OpenDB(t)}, querytest.BrokenStore{},
		querytest.FixedManifest{Manifest: &manifest.Manifest{Version: 1}}, noLimits)
	for _, c := range []struct{ taken, free *lane }{{&q.lane, &q.rules}, {&q.rules, &q.lane}} {
		var releases []func()
		for _, large := range []bool{false, true} {
			pool := c.taken.queries
			if large {
				pool = c.taken.largeQueries
			}
			for i := 0; ; i++ {
				ctx, cancel := context.WithCancel(t.Context())
				cancel()
				release, err := pool.acquire(ctx, strconv.Itoa(i), false)
				if err != nil {
					break
				}
				releases = append(releases, release)
			}
		}
		query := q.NewQuery(Options{})
		require.NoError(t, query.admit(t.Context(), c.free, "a"))
		query.Release()
		p := q.newSlot(t.Context(), c.free, "a")
		require.NoError(t, p.exchange(t.Context(), false, true))
		p.release()
		for _, release := range releases {
			release()
		}
	}
	requireNoneRunning(t, q)
}

// A rule query must be listed as running, with its group, and must be stoppable.
func TestRuleQueryAppearsInActivity(t *testing.T) {
	recent := &querytest.Recent{TB: t}
	q := newEngine(t, recent, querytest.BrokenStore{}, &querytest.Manifests{})
	recent.Respond = func(
		ingesterapi.PinnedManifest, int64, int64,
	) (*querytest.ListQuerier, ingesterapi.Coverage, error) {
		running := q.Activity().Running(tenantID, "")
		require.Len(t, running, 1)
		require.Equal(t, "rule", running[0].Kind)
		require.Equal(t, "up", running[0].Query)
		require.Equal(t, activity.Source{RuleGroup: "team/a/latency"}, running[0].Source)
		require.Equal(t, 1.0, testutil.ToFloat64(q.metrics.rules))
		require.Equal(t, 1, q.Activity().Stop(tenantID, running[0].ID))
		return nil, ingesterapi.Coverage{}, context.Canceled
	}
	ctx := promql.NewOriginContext(t.Context(),
		map[string]any{"ruleGroup": map[string]string{"file": "team/a", "name": "latency"}})
	_, _, err := q.QueryRule(ctx, tenantID, nil, "up", now)
	require.Equal(t, errkind.Canceled, errkind.Of(err))
	require.ErrorIs(t, err, activity.ErrStopped)
	require.Zero(t, testutil.ToFloat64(q.metrics.rules))
}

func TestParserRejectsDeepExpression(t *testing.T) {
	q := newEngine(t, nil, querytest.BrokenStore{}, nil)
	_, err := q.Parser().ParseExpr(`sum(rate(x[5m]))`)
	require.NoError(t, err)
	deep := "1"
	for range MaxOperators + 1 {
		deep = "(" + deep + ")"
	}
	_, err = q.Parser().ParseExpr(deep)
	require.ErrorContains(t, err, "operators")

	_, _, err = q.QueryRule(t.Context(), tenantID, nil, deep, now)
	require.ErrorContains(t, err, "operators", "an earlier release may have stored the rule")
}

// BenchmarkQueryRule compares QueryRule with a Prometheus engine that reads a TSDB directly.
func BenchmarkQueryRule(b *testing.B) {
	db := querytest.OpenDB(b)
	for minute := range 10 {
		app := db.AppenderV2(b.Context())
		for i := range 50 {
			lset := labels.FromStrings("__name__", "x", "instance", strconv.Itoa(i), "job", strconv.Itoa(i%5))
			_, err := app.Append(0, lset, 0, now.Add(time.Duration(minute-9)*time.Minute).UnixMilli(), float64(minute),
				nil, nil, storage.AOptions{})
			require.NoError(b, err)
		}
		require.NoError(b, app.Commit())
	}
	cfg := testConfig()
	cfg.MemoryBytes = 1 << 30
	q := newEngineWith(cfg, &querytest.TSDBRecent{DB: db}, querytest.BrokenStore{},
		querytest.FixedManifest{Manifest: &manifest.Manifest{Version: 1}}, noLimits)
	direct := func(ctx context.Context, _ string, _ []string, expr string, at time.Time) (promql.Vector, error) {
		query, err := q.large[false].NewInstantQuery(ctx, db, nil, expr, at)
		if err != nil {
			return nil, err
		}
		defer query.Close()
		return query.Exec(ctx).Vector()
	}
	cfg.EnableArrayEvaluation = false
	plain := newEngineWith(cfg, &querytest.TSDBRecent{DB: db}, querytest.BrokenStore{},
		querytest.FixedManifest{Manifest: &manifest.Manifest{Version: 1}}, noLimits)
	type queryFunc = func(context.Context, string, []string, string, time.Time) (promql.Vector, error)
	for _, expr := range []string{`vector(1)`, `x{instance="1"} > 0`, `sum by (job) (rate(x[5m]))`} {
		for name, query := range map[string]queryFunc{
			"engine": direct, "rule": withoutGaps(q), "rule without leaves": withoutGaps(plain),
		} {
			b.Run(expr+"/"+name, func(b *testing.B) {
				b.ReportAllocs()
				for b.Loop() {
					v, err := query(b.Context(), tenantID, nil, expr, now)
					if err != nil || len(v) == 0 {
						b.Fatal(v, err)
					}
				}
			})
		}
	}
}

func withoutGaps(e *Engine) func(context.Context, string, []string, string, time.Time) (promql.Vector, error) {
	return func(ctx context.Context, id string, sources []string, expr string, at time.Time) (promql.Vector, error) {
		result, _, err := e.QueryRule(ctx, id, sources, expr, at)
		return result, err
	}
}
