package engine

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier/resultcache"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/querytest"
	"github.com/duramendb/duramen/test/testseed"
)

// countingRecent is a fake ingester that reports write counts.
type countingRecent struct {
	querytest.Recent

	points []querytest.Point
	counts [256]uint32
}

func newCountingRecent(t *testing.T) *countingRecent {
	c := &countingRecent{}
	c.Recent = querytest.Recent{
		TB: t,
		Respond: func(
			_ ingesterapi.PinnedManifest, mint, maxt int64,
		) (*querytest.ListQuerier, ingesterapi.Coverage, error) {
			s := ingesterapi.CommitCounts{Life: 1, From: ingesterapi.StoredInterval(mint)}
			for n := s.From; n <= ingesterapi.StoredInterval(maxt) && len(s.Counts) < len(c.counts); n++ {
				s.Counts = append(s.Counts, c.counts[uint64(n)%256])
			}
			return &querytest.ListQuerier{Points: c.points}, ingesterapi.Coverage{
				Floor: math.MinInt64, Stored: []ingesterapi.CommitCounts{s},
			}, nil
		},
	}
	return c
}

func (c *countingRecent) store(series int, at time.Time) {
	c.points = append(c.points, querytest.Point{Series: series, Time: at.UnixMilli(), Value: float64(len(c.points))})
	c.counts[uint64(ingesterapi.StoredInterval(at.UnixMilli()))%256]++
}

// queryRange evaluates a query from start to end with a step of one minute.
func queryRange(t *testing.T, q *Engine, query string, start, end time.Time) *promql.Result {
	t.Helper()
	r, err := q.NewQuery(Options{}).NewRangeQuery(tenantContext(t, tenantID), nil, query, start, end, time.Minute)
	require.NoError(t, err)
	defer r.Close()
	result := r.Exec(tenantContext(t, tenantID))
	return &promql.Result{Err: result.Err, Value: parser.Value(copyMatrix(result)), Warnings: result.Warnings}
}

// copyMatrix returns a copy of the result's matrix that stays valid after the query is closed.
func copyMatrix(r *promql.Result) promql.Matrix {
	m, _ := r.Value.(promql.Matrix)
	return (&resultcache.Result{}).Join(resultcache.Steps{Start: math.MinInt64 / 4, End: math.MaxInt64 / 4, Step: 1},
		[]resultcache.Piece{
			{Steps: resultcache.Steps{Start: math.MinInt64 / 4, End: math.MaxInt64 / 4, Step: 1}, Matrix: m},
		})
}

func newCachingEngine(t *testing.T, recent tiered.Recent, limits tenant.LimitsSource) *Engine {
	cfg := testConfig()
	cfg.ResultCacheBytes = 8 << 20
	return newEngineWith(cfg, recent, &querytest.Store{TB: t}, &querytest.Manifests{}, limits)
}

// A querier whose clock is behind must see new samples, no matter how far in its future they are.
func TestCacheSeesSamplesInTheFuture(t *testing.T) {
	c := newCountingRecent(t)
	q := newCachingEngine(t, c, noLimits)
	for i := range 5 {
		c.store(i, now.Add(3*time.Hour))
		got := queryRange(t, q, "count(m)", now.Add(-4*time.Hour), now.Add(4*time.Hour))
		require.NoError(t, got.Err)
		require.InDelta(t, i+1, got.Value.(promql.Matrix)[0].Floats[0].F, 0)
	}
	require.NoError(t, queryRange(t, q, "count(m)", now, now.Add(time.Hour)).Err)
}

// A query that has timed out must fail even if its whole result is cached.
func TestCachedQueryHonorsTimeout(t *testing.T) {
	q := newCachingEngine(t, newCountingRecent(t), noLimits)
	for _, timeout := range []time.Duration{time.Minute, 0} {
		ctx, cancel := context.WithTimeout(tenantContext(t, tenantID), timeout)
		defer cancel()
		r, err := q.NewQuery(Options{}).NewRangeQuery(ctx, nil, "count(m)", now.Add(-time.Hour), now, time.Minute)
		require.NoError(t, err)
		defer r.Close()
		require.Equal(t, timeout == 0, r.Exec(ctx).Err != nil)
	}
}

// Each sub-range has few series, but the whole range eventually exceeds the series limit.
func TestCachedQueryHonorsSeriesLimit(t *testing.T) {
	c := newCountingRecent(t)
	q := newCachingEngine(t, c, tenant.StaticLimits(tenant.Values{MaxFetchedSeriesPerQuery: 6}))
	start := now.Add(-5 * time.Hour)
	for i := range 7 {
		c.store(i, start.Add(time.Duration(i)*30*time.Minute))
		got := queryRange(t, q, "m", start, start.Add(4*time.Hour))
		require.Equal(t, i == 6, got.Err != nil, "%d: %v", i, got.Err)
	}
}

// TestCachedQueryHasSameLimitsAsUncachedQuery queries a partly cached range with many different
// limits. An engine with a cache must reject exactly the queries that an engine without a cache
// rejects.
func TestCachedQueryHasSameLimitsAsUncachedQuery(t *testing.T) {
	if testing.Short() {
		t.Skip("takes several CPU-seconds")
	}

	db, start, end := querytest.OpenDB(t), now.Add(-4*time.Hour), now.Add(-4*time.Hour+126*time.Minute)
	h := &histogram.FloatHistogram{
		Count: 99, PositiveSpans: []histogram.Span{{Length: 99}}, PositiveBuckets: slices.Repeat([]float64{1}, 99),
	}
	for i := range 127 {
		app, at := db.AppenderV2(t.Context()), start.Add(time.Duration(i)*time.Minute).UnixMilli()
		_, err := app.Append(0, labels.FromStrings("__name__", "h"), 0, at, 0, nil, h, storage.AOptions{})
		require.NoError(t, err)
		for n := range 10 {
			_, err := app.Append(0, labels.FromStrings("__name__", "m", "i", fmt.Sprint(n)), 0, at, float64(i), nil,
				nil, storage.AOptions{})
			require.NoError(t, err)
			// Series churn.
			lset := labels.FromStrings("__name__", "long", "i", fmt.Sprint(i/4+n), "text", strings.Repeat("b", 100_000))
			_, err = app.Append(0, lset, 0, at, float64(i), nil, nil, storage.AOptions{})
			require.NoError(t, err)
		}
		require.NoError(t, app.Commit())
	}
	cached, wholeOnly := 0.0, 0
	check := func(query string, memory int64, samples int) {
		cfg := testConfig()
		cfg.MemoryBytes, cfg.MaxSamples, cfg.MaxConcurrent = memory, samples, 1
		newEngine := func(cache int64) *Engine {
			cfg.ResultCacheBytes = cache
			return newEngineWith(cfg, &querytest.UnchangedRecent{TSDBRecent: querytest.TSDBRecent{DB: db}},
				&querytest.Store{TB: t}, &querytest.Manifests{}, noLimits)
		}
		q := newEngine(8 << 20)
		part, got := queryRange(t, q, query, start, end.Add(-time.Hour)), queryRange(t, q, query, start, end)
		want := queryRange(t, newEngine(0), query, start, end)
		require.Equal(t, want.Err == nil, got.Err == nil, "%s: %d %d: %v %v", query, memory, samples, want.Err, got.Err)
		if cached += testutil.ToFloat64(q.metrics.steps.WithLabelValues(stepCached)); part.Err == nil &&
			want.Err != nil {
			wholeOnly++
		}
	}
	const many = 50_000_000
	for _, query := range []string{
		"m", "m > 1e9", "m * on (i) m", "max_over_time(m[30m:1m])", "timestamp(m)", "h", "histogram_count(h)",
		"topk by (i) (99, m)", "none",
		`label_replace(m, "b", "$1$1$1$1$1$1$1$1$1$1", "i", "(.*)")`,
		`label_replace(none, "b", "` + strings.Repeat("b", 1000) + `", "i", "")`,
	} {
		for limit := 100; limit < 60_000; limit += limit / 8 {
			check(query, 0, limit)
			check(query, 2*int64(limit)*sampleBytes, many)
		}
	}
	for n := 400; n < 700; n += 20 { // increasing regex work
		check(fmt.Sprintf(`count(label_replace(long, "b", "$1", "text", "a{0,%d}"))`, n), 0, many)
	}
	t.Logf("%v steps were cached, %d queries were rejected only for the whole range", cached, wholeOnly)
	require.NotZero(t, cached)
	require.NotZero(t, wholeOnly)
}

// TestCacheMergesHistogramQuantileAnnotations refreshes a 12-hour dashboard whose histogram buckets
// are rarely, often or always non-monotonic. The annotations report when and how often this
// happened. They must equal the uncached annotations, and most steps must still come from the
// cache.
func TestCacheMergesHistogramQuantileAnnotations(t *testing.T) {
	rnd := rand.New(rand.NewPCG(testseed.New(t), 0))
	const query = `histogram_quantile(0.5, max by (le) (label_replace(label_replace(m, "le", "$1", "i", "(.*)"), ` +
		`"le", "+Inf", "i", "0")))`
	for _, every := range []int{100, 30, 5, 1} {
		c := newCountingRecent(t)
		q, uncached := newCachingEngine(t, c, noLimits), newCachingEngine(t, c, noLimits)
		uncached.results = nil
		end := now
		scrape := func() {
			end = end.Add(time.Minute)
			c.store(1, end)
			c.store(0, end)
			if rnd.IntN(every) == 0 {
				c.points[len(c.points)-1].Value = rnd.Float64()
			}
		}
		for range 12 * 60 {
			scrape()
		}
		for range 120 {
			scrape()
			got, want := queryRange(t, q, query, end.Add(-12*time.Hour), end), queryRange(t, uncached, query,
				end.Add(-12*time.Hour), end)
			require.NoError(t, got.Err)
			require.Equal(t, want.Value, got.Value)
			_, gotNotes := got.Warnings.AsStrings(query, 0, 0)
			_, wantNotes := want.Warnings.AsStrings(query, 0, 0)
			require.Equal(t, wantNotes, gotNotes)
		}
		evaluated := testutil.ToFloat64(q.metrics.steps.WithLabelValues(stepEvaluated))
		share := evaluated / (evaluated + testutil.ToFloat64(q.metrics.steps.WithLabelValues(stepCached)))
		t.Logf("1 in %d scrapes is non-monotonic: %.2f of the steps were evaluated", every, share)
		require.Less(t, share, 0.4)
	}
}

// The order of the inner groups depends on the range of the query. A result may be cached only if
// that order cannot have changed a value.
func TestCacheChecksNestedAggregations(t *testing.T) {
	for _, c := range []struct {
		query  string
		values []float64 // of the series, which start in the reverse order of their labels
		cached bool
	}{
		{"sum(max by (i) (m))", []float64{0.1, 0.2, 0.3, 1e6}, true},
		{"sum(max by (i) (m))", []float64{1e40, 1e20, 1, -1e20, -1e40}, false},
		{"topk(1, max by (i) (m))", []float64{1, 1, 2}, true},
		{"topk(1, max by (i) (m))", []float64{1, 2, 2}, false},
		{"topk(1, max by (i) (m))", []float64{1, 2, math.NaN()}, false},
		{"min(max by (i) (m))", []float64{0, 0, 1}, true},
		{"avg(max by (i) (m))", []float64{1, 2, 3}, false},
		{"topk(scalar(count(m)), max by (i) (m))", []float64{1, 2, 3}, false}, // The engine does not check.
		{"sort_desc(sum(max by (i) (m)))", []float64{1, 2, 3}, true},
		{"sort(m) + sort(m)", []float64{1, 2, 3}, false},
	} {
		recent, end := newCountingRecent(t), now
		q, uncached := newCachingEngine(t, recent, noLimits), newCachingEngine(t, recent, noLimits)
		uncached.results = nil
		for minute := range 130 {
			end = end.Add(time.Minute)
			for i, value := range c.values {
				if minute >= len(c.values)-i {
					recent.store(i, end)
					recent.points[len(recent.points)-1].Value = value
				}
			}
			if minute < 120 {
				continue
			}

			start := end.Add(-100 * time.Minute)
			got, want := queryRange(t, q, c.query, start, end), queryRange(t, uncached, c.query, start, end)
			require.NoError(t, got.Err)
			require.Equal(t, want.Value, got.Value, c)
			wantWarnings, _ := want.Warnings.AsStrings(c.query, 0, 0)
			gotWarnings, _ := got.Warnings.AsStrings(c.query, 0, 0)
			require.Equal(t, wantWarnings, gotWarnings, c)
		}
		require.Equal(t, c.cached, testutil.ToFloat64(q.metrics.steps.WithLabelValues(stepCached)) > 0, c)
	}
}

// The first of 0 and -0 is both the minimum and the maximum, and the order of the inner groups depends on the range.
func TestCachedMinAndMaxKeepSignOfZero(t *testing.T) {
	for _, query := range []string{"min(max by (j) (%s))", "max(min by (j) (%s))"} {
		query = fmt.Sprintf(query, `label_replace(m, "j", "even", "i", "0|2")`)
		recent := newCountingRecent(t)
		store := func(series, minute int, value float64) {
			recent.store(series, now.Add(time.Duration(minute)*time.Minute))
			recent.points[len(recent.points)-1].Value = value
		}
		store(0, 0, 1) // While this sample is in the range, the group "even" is the first group.
		for minute := range 100 {
			store(1, minute, 0)
			store(2, minute, math.Copysign(0, -1))
		}

		q, uncached := newCachingEngine(t, recent, noLimits), newCachingEngine(t, recent, noLimits)
		uncached.results = nil
		for _, start := range []time.Time{now, now.Add(10 * time.Minute)} {
			end := start.Add(80 * time.Minute)
			got, want := queryRange(t, q, query, start, end), queryRange(t, uncached, query, start, end)
			require.NoError(t, got.Err)
			require.Equal(t, want.Value.String(), got.Value.String(), query)
		}
	}
}

// If a tie appears in the newest steps, they cannot be joined with the cached steps.
func TestCacheEvaluatesWholeRangeAfterTie(t *testing.T) {
	recent, end := newCountingRecent(t), now
	q := newCachingEngine(t, recent, noLimits)
	scrape := func(values ...float64) {
		end = end.Add(time.Minute)
		for i, value := range values {
			recent.store(i, end)
			recent.points[len(recent.points)-1].Value = value
		}
		require.NoError(t, queryRange(t, q, "topk(1, max by (i) (m))", end.Add(-100*time.Minute), end).Err)
	}
	for range 20 {
		scrape(1, 2)
	}
	cached := testutil.ToFloat64(q.metrics.steps.WithLabelValues(stepCached))
	require.Positive(t, cached)
	scrape(2, 2)
	require.InDelta(t, cached, testutil.ToFloat64(q.metrics.steps.WithLabelValues(stepCached)), 0)
}

// If the ingester querier reports that it is not cacheable, every query must be evaluated again.
func TestUncacheableResultIsNotCached(t *testing.T) {
	c := newCountingRecent(t)
	q := newCachingEngine(t, uncacheableRecent{c}, noLimits)
	for i := range 3 {
		// The write counts do not change.
		c.points = append(c.points, querytest.Point{Series: i, Time: now.UnixMilli(), Value: 1})
		require.Len(t, queryRange(t, q, "m", now.Add(-time.Hour), now).Value, i+1)
	}
}

// uncacheableRecent is a tiered.ReplicatedRecent whose results must never be cached.
type uncacheableRecent struct{ *countingRecent }

func (d uncacheableRecent) ReplicaQuerier(
	ctx context.Context, _ tiered.ReplicaChoice, id string, v ingesterapi.PinnedManifest, mint, maxt int64,
) (
	tiered.StableQuerier, ingesterapi.Coverage, error,
) {
	q, held, err := d.ChunkQuerier(ctx, id, v, mint, maxt)
	return uncacheableQuerier{q}, held, err
}

type uncacheableQuerier struct{ storage.ChunkQuerier }

func (uncacheableQuerier) Cacheable() bool { return false }
func (uncacheableQuerier) Zones() []string { return nil }

// The API accepts time ranges whose length overflows an int64 of milliseconds.
func TestOverflowingRangeBypassesCache(t *testing.T) {
	q := newCachingEngine(t, newCountingRecent(t), noLimits)
	whole, err := q.small[false].NewRangeQuery(t.Context(), q.Queryable(), nil, "m",
		time.UnixMilli(math.MinInt64/2-1), time.UnixMilli(math.MaxInt64/2+1), time.Hour)
	require.NoError(t, err)
	defer whole.Close()
	require.Same(t, whole, q.NewQuery(Options{}).withCache(whole, nil))
}

func TestIsSplittable(t *testing.T) {
	for query, want := range map[string]bool{
		"m":                                    true,
		"sum(m)":                               true,
		"topk(2, rate(m[5m]))":                 true,
		`label_replace(m, "a", "b", "c", "d")`: true,
		"-m":                                   true,
		"1":                                    false,
		"m @ end()":                            false,
		"m @ 5":                                false,
		"rate(m[range()])":                     false,
		`{a="b"}`:                              true,
		`rate({a="b"}[5m])`:                    false,
		// These operations can make label sets equal, which leaves the series order undefined.
		`avg(label_replace(m, "a", "b", "c", "d"))`: false,
		"stddev(-m)": false,
		"max(-m)":    true,
		// The evaluation checks whether the order matters.
		"topk(1, sum by (a) (m))": true,
		"sum(max by (a) (m))":     true,
		"avg(max by (a) (m))":     false,
	} {
		e, err := parser.NewParser(parser.Options{ExperimentalDurationExpr: true}).ParseExpr(query)
		if err != nil {
			require.Contains(t, query, "range()", err)
			continue
		}
		require.Equal(t, want, isSplittable(query, e), query)
	}
}

func TestOnlyCall(t *testing.T) {
	for query, want := range map[string]bool{
		"histogram_quantile(0.9, m)":                    true,
		"1 - histogram_quantiles(m, 'q', 0.5, 0.9) / 2": true,
		"m": false,
		// The call that the annotation names depends on the steps.
		"histogram_quantile(0.9, m) / histogram_quantile(0.5, m)": false,
		"max_over_time(histogram_quantile(0.9, m)[1h:])":          false,
		"m > scalar(histogram_quantile(0.9, vector(1)))":          false,
	} {
		e, err := parser.NewParser(parser.Options{EnableExperimentalFunctions: true}).ParseExpr(query)
		require.NoError(t, err)
		e, err = promql.PreprocessExpr(e, now, now, time.Minute)
		require.NoError(t, err)
		require.Equal(t, want, onlyCall(e, "histogram_quantile") != nil, query)
	}
}
