package engine

import (
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/admission"
	"github.com/duramendb/duramen/test/querytest"
)

// Cores are shared fairly only if each evaluation requests them under the ID of its tenant.
func TestArraysQueueForCoresByTenant(t *testing.T) {
	recent := &querytest.Recent{TB: t}
	recent.Respond = func(ingesterapi.PinnedManifest, int64, int64) (
		*querytest.ListQuerier, ingesterapi.Coverage, error,
	) {
		points := []querytest.Point{{Time: now.UnixMilli(), Value: 1}}
		return &querytest.ListQuerier{Points: points}, ingesterapi.Coverage{}, nil
	}
	manifests := querytest.FixedManifest{Manifest: &manifest.Manifest{Version: 1}}
	e := newEngine(t, recent, querytest.BrokenStore{}, manifests)

	var mu sync.Mutex
	var queues []string
	e.res.Cores.Semaphore = admission.New(admission.Config{Capacity: 1, MaxWaiting: func(queue string) int {
		mu.Lock()
		defer mu.Unlock()
		queues = append(queues, queue)
		return 0
	}})

	ctx := tenantContext(t, tenantID)
	query, err := e.NewQuery(Options{}).NewInstantQuery(ctx, nil, "sum(m)", now)
	require.NoError(t, err)
	defer query.Close()
	require.NoError(t, query.Exec(ctx).Err)
	_, _, err = e.QueryRule(t.Context(), tenantID, nil, "sum(m)", now)
	require.NoError(t, err)
	require.Equal(t, []string{tenantID, "/" + tenantID}, slices.Compact(queues))
}

func TestArraysEvaluateEveryScope(t *testing.T) {
	db := querytest.OpenDB(t)
	app := db.Appender(t.Context())
	for _, team := range []string{"x", "y", "z"} {
		_, err := app.Append(0, labels.FromStrings("__name__", "m", "team", team), now.UnixMilli(), 1)
		require.NoError(t, err)
	}
	require.NoError(t, app.Commit())
	e := newEngine(t, &querytest.TSDBRecent{DB: db}, querytest.BrokenStore{},
		querytest.FixedManifest{Manifest: &manifest.Manifest{Version: 1}})

	only := []*labels.Matcher{labels.MustNewMatcher(labels.MatchNotEqual, "team", "z")}
	for want, scope := range map[float64]tenant.Scope{
		6: {Tenants: []string{"a", "b"}},
		2: {Tenants: []string{"a"}, Only: only},
		4: {Tenants: []string{"a", "b"}, Only: only},
	} {
		ctx := tenant.WithScope(t.Context(), scope)
		state := e.NewQuery(Options{})
		const text = "sum(sum_over_time(m[1m]) * on (team) group_left () topk by (team) (1, max by (team) (m)))"
		query, err := state.NewInstantQuery(ctx, nil, text, now)
		require.NoError(t, err)
		vector, err := query.Exec(ctx).Vector()
		require.NoError(t, err)
		require.InDelta(t, want, vector[0].F, 0)
		query.Close()

		require.Equal(t, Evaluation{Arrays: []EvaluatedPart{{Expression: text}}}, state.Evaluation(), scope)
	}
}

// seriesWithGaps returns an ingester with 300 series that have a long gap, and the time of the
// first sample. Arrays need memory for every step of these series, and the Prometheus engine does not.
func seriesWithGaps(t *testing.T) (*querytest.UnchangedRecent, time.Time) {
	db, start := querytest.OpenDB(t), now.Add(-5*time.Hour)
	app := db.Appender(t.Context())
	for i := range 2 * 300 {
		at := start.Add(time.Duration(i) * time.Minute / 2).UnixMilli()
		_, err := app.Append(0, labels.FromStrings("__name__", "m", "i", strconv.Itoa(i%300)), at, 1)
		require.NoError(t, err)
	}
	require.NoError(t, app.Commit())
	return &querytest.UnchangedRecent{TSDBRecent: querytest.TSDBRecent{DB: db}}, start
}

// indivisible adds no series to an expression, but prevents its evaluation in ranges of steps.
const indivisible = " or quantile(time() * 0, none)"

func TestEngineEvaluatesQueryThatExceedsMemoryAsArrays(t *testing.T) {
	recent, start := seriesWithGaps(t)
	cfg := testConfig()
	cfg.MemoryBytes, cfg.MaxConcurrent = 1<<20, 1
	e := newEngineWith(cfg, recent, querytest.BrokenStore{},
		querytest.FixedManifest{Manifest: &manifest.Manifest{Version: 1}}, noLimits)

	got := queryRange(t, e, "m"+indivisible, start, now)
	require.NoError(t, got.Err)
	require.Len(t, got.Value, 300)
	require.InDelta(t, 1, testutil.ToFloat64(e.metrics.fallbacks.WithLabelValues("memory")), 0)
}

// With some of these limits, the arrays fit but leave too little memory for the engine's selector.
func TestEngineEvaluatesQueryWhoseRemainderExceedsMemory(t *testing.T) {
	recent, start := seriesWithGaps(t)
	cfg, fallbacks := testConfig(), []float64{}
	cfg.MaxConcurrent = 1
	for cfg.MemoryBytes = 1 << 20; cfg.MemoryBytes < 5<<20; cfg.MemoryBytes += 64 << 10 {
		e := newEngineWith(cfg, recent, &querytest.Store{TB: t}, &querytest.Manifests{}, noLimits)
		require.NoError(t, queryRange(t, e, "m * 2 or timestamp(m)"+indivisible, start, now).Err, cfg.MemoryBytes)
		fallbacks = append(fallbacks, testutil.ToFloat64(e.metrics.fallbacks.WithLabelValues("memory")))
	}
	require.Equal(t, []float64{1, 0}, slices.Compact(fallbacks))
}

func TestResultOfMemoryFallbackIsReused(t *testing.T) {
	recent, start := seriesWithGaps(t)
	cfg := testConfig()
	cfg.MemoryBytes, cfg.MaxConcurrent, cfg.ResultCacheBytes = 1<<20, 1, 8<<20
	e := newEngineWith(cfg, recent, &querytest.Store{TB: t}, &querytest.Manifests{}, noLimits)

	require.NoError(t, queryRange(t, e, "m"+indivisible, start, now.Add(-time.Minute)).Err)
	got := queryRange(t, e, "m"+indivisible, start, now)
	require.NoError(t, got.Err)
	require.Len(t, got.Value, 300)
	require.Positive(t, testutil.ToFloat64(e.metrics.steps.WithLabelValues(stepCached)))
	require.InDelta(t, 1, testutil.ToFloat64(e.metrics.fallbacks.WithLabelValues("memory")), 0)
}
