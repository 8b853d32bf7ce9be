package engine

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/protocol/delta"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/readcost"
	"github.com/duramendb/duramen/test/querytest"
)

const (
	rangePods = 120
	// rangeSlotBytes holds the series of all pods, but not their values at the 201 steps of rangeQuery.
	rangeSlotBytes = 180_000
	rangeJoin      = `rate(c_total[5m]) * on (pod) group_left (team) info`
)

// openPods returns a TSDB with the four hours before now. The series are created in the order of their labels.
// All values are integers. Every third pod exists only in the second half.
func openPods(t *testing.T) *tsdb.DB {
	options := tsdb.DefaultOptions()
	options.EnableSharding = true
	options.MinBlockDuration, options.MaxBlockDuration = 24*hour, 24*hour
	db, err := tsdb.Open(t.TempDir(), nil, nil, options, nil)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })

	app := db.AppenderV2(t.Context())
	add := func(first, last int, value func(minute int) int, kv ...string) {
		for minute := first; minute <= last; minute++ {
			at, v := now.Add(time.Duration(minute-240)*time.Minute).UnixMilli(), value(minute)
			var h *histogram.Histogram
			if kv[1] == "native" {
				h = &histogram.Histogram{Count: uint64(v), ZeroCount: uint64(v), Sum: float64(v)}
			}
			_, err := app.Append(0, labels.FromStrings(kv...), 0, at, float64(v), h, nil, storage.AOptions{})
			require.NoError(t, err)
		}
	}
	one := func(int) int { return 1 }
	for i := range rangePods {
		pod, first := fmt.Sprintf("%03d", i), 0
		if i%3 == 0 {
			first = 120
		}
		counter := func(minute int) int { return 60 * minute * (i + 1) }
		add(first, 240, counter, "__name__", "c_total", "pod", pod)
		add(first, 240, counter, "__name__", "native", "pod", pod)
		add(first, 240, counter, "__name__", "d_total", "pod", pod, delta.Label, delta.Value)
		add(first, 240, func(minute int) int { return (i*37 + minute*11) % 127 }, "__name__", "g", "pod", pod)
		add(first, 240, one, "__name__", "info", "pod", pod, "team", strconv.Itoa(i%2))
		add(first, 240, func(minute int) int { // Some buckets are not monotonic at some steps.
			if i%40 == 3 && minute%17 < 3 {
				return 0
			}
			return minute + i%30
		}, "__name__", "b_bucket", "g", strconv.Itoa(i/30), "le", []string{pod, "+Inf"}[(i%30)/29])
	}
	add(0, 60, one, "__name__", "early", "pod", "001")
	add(200, 240, one, "__name__", "late", "pod", "001")
	require.NoError(t, app.Commit())
	return db
}

// newRangeEngine returns an engine whose large slot has the given bytes. 0 means no limit.
func newRangeEngine(db *tsdb.DB, slotBytes int64, limits tenant.Values, change func(*testSetup)) *Engine {
	cfg := testConfig()
	cfg.MemoryBytes, cfg.EnablePromQLExperimentalFunctions = 2*slotBytes, true
	if change != nil {
		change(&cfg)
	}
	recent := &querytest.UnchangedRecent{TSDBRecent: querytest.TSDBRecent{DB: db, Floor: math.MinInt64}}
	manifests := querytest.FixedManifest{Manifest: &manifest.Manifest{Tenant: tenantID, Version: 1}}
	return newEngineWith(cfg, recent, querytest.BrokenStore{}, manifests, tenant.StaticLimits(limits))
}

// rangeOutcome is everything that a client sees of a range query.
type rangeOutcome struct {
	matrix, err     string
	warnings, infos []string
	samples, pieces int64
	divided         bool
}

// rangeQuery evaluates 201 steps. The end of the query is not a step.
func rangeQuery(t *testing.T, e *Engine, opts Options, expr string) (o rangeOutcome) {
	t.Helper()
	ctx, cost := readcost.New(tenantContext(t, tenantID))
	before := testutil.ToFloat64(e.metrics.inRanges)
	query, err := e.NewQuery(opts).NewRangeQuery(
		ctx, nil, expr, now.Add(-200*time.Minute), now.Add(time.Second), time.Minute)
	require.NoError(t, err)
	defer query.Close()
	result := query.Exec(ctx)
	requireNoneRunning(t, e)
	if result.Err != nil {
		return rangeOutcome{err: result.Err.Error()}
	}

	o.matrix, o.samples = result.Value.String(), query.Stats().Samples.TotalSamples
	o.pieces = cost.Count(readcost.Pieces)
	o.warnings, o.infos = result.Warnings.AsStrings(expr, 0, 0)
	o.divided = testutil.ToFloat64(e.metrics.inRanges) > before
	return o
}

func requireSameOutcome(t *testing.T, want, got rangeOutcome) {
	t.Helper()
	require.Equal(t, want.err, got.err)
	require.Equal(t, want.matrix, got.matrix)
	require.ElementsMatch(t, want.warnings, got.warnings)
	require.ElementsMatch(t, want.infos, got.infos)
	require.Equal(t, want.err == "", got.divided)
}

func TestRangesOfStepsEqualOneEvaluation(t *testing.T) {
	db := openPods(t)
	for name, change := range map[string]func(*testSetup){
		"arrays":       nil,
		"engine":       func(c *testSetup) { c.EnableArrayEvaluation = false },
		"result cache": func(c *testSetup) { c.ResultCacheBytes = 8 << 20 },
	} {
		whole, small := newRangeEngine(db, 0, tenant.Values{}, change),
			newRangeEngine(db, rangeSlotBytes, tenant.Values{}, change)
		for _, expr := range []string{
			`sum by (team) (` + rangeJoin + `)`,
			`avg(sum by (team) (` + rangeJoin + `))`,
			`sort(sum by (team) (` + rangeJoin + `))`,
			`sum(g * info{team="none"} or g * g) < 0`,
			`histogram_quantile(0.9, b_bucket)`,
			`histogram_quantile(0.9, rate(b_bucket[5m]))`,
			`topk(3, g)`, `bottomk(scalar(g{pod="001"}) % 3, g)`, `limitk(2, g)`, `quantile(2, g)`,
			`count_values("v", g % 2)`,
			`sum(g - g @ start())`, `sum(g * rate(c_total[5m] @ end()))`,
			`sum(g * g) + start() + end() + range() + step()`,
			`sum(g * max_over_time(g[range() / 10]))`,
			`sum(max_over_time((g * g)[5m:90s] offset 1m))`,
			`sum(g * max_over_time(g[5m:1m] @ start()))`,
			`max_over_time(g{pod="001"}[1m:1s])`, // The estimate shows that the steps do not fit.
			`sum(increase(native[5m]) * on (pod) info)`,
			`sum(increase(d_total[5m]) * on (pod) g)`,
			`sum(g * g) + on () group_left () (late or early or label_replace(late, "a", "b", "", ""))`,
		} {
			t.Run(name+"/"+expr, func(t *testing.T) {
				want, got := rangeQuery(t, whole, Options{}, expr), rangeQuery(t, small, Options{}, expr)
				for _, infos := range [][]string{want.infos, got.infos} {
					for i := 0; name == "engine" && i < len(infos); i++ {
						infos[i] = querytest.WithoutSampleCount(infos[i])
					}
				}
				requireSameOutcome(t, want, got)
			})
		}
	}
}

// Only arrays can check that the order of the groups, which depends on the range, makes no difference.
func TestRangesOfStepsRankGroupsWithoutTies(t *testing.T) {
	db, expr := openPods(t), `topk(2, sum by (pod) (c_total))`
	requireSameOutcome(t, rangeQuery(t, newRangeEngine(db, 0, tenant.Values{}, nil), Options{}, expr),
		rangeQuery(t, newRangeEngine(db, rangeSlotBytes, tenant.Values{}, nil), Options{}, expr))
}

// In an instant query, the count of Prometheus' engine is correct.
func TestMonotonicityAnnotationCountsEachSampleOnce(t *testing.T) {
	const expr = `histogram_quantile(0.9, b_bucket)`
	count := func(infos []string) (n int) {
		for _, info := range infos {
			_, rest, _ := strings.Cut(info, ", over ")
			_, err := fmt.Sscan(rest, &n)
			require.NoError(t, err, info)
		}
		return n
	}

	db, want := openPods(t), 0
	reference := newRangeEngine(db, 0, tenant.Values{}, func(c *testSetup) { c.EnableArrayEvaluation = false })
	for at := now.Add(-200 * time.Minute); !at.After(now); at = at.Add(time.Minute) {
		query, err := reference.NewQuery(Options{}).NewInstantQuery(tenantContext(t, tenantID), nil, expr, at)
		require.NoError(t, err)
		_, infos := query.Exec(tenantContext(t, tenantID)).Warnings.AsStrings(expr, 0, 0)
		want += count(infos)
		query.Close()
	}
	require.Greater(t, want, 1)

	for _, slotBytes := range []int64{0, rangeSlotBytes} {
		got := rangeQuery(t, newRangeEngine(db, slotBytes, tenant.Values{}, nil), Options{}, expr)
		require.Equal(t, want, count(got.infos))
	}
}

func TestResultOfRangesIsCached(t *testing.T) {
	db, expr := openPods(t), `sum by (team) (`+rangeJoin+`)`
	e := newRangeEngine(db, rangeSlotBytes, tenant.Values{}, func(c *testSetup) { c.ResultCacheBytes = 8 << 20 })
	first, second := rangeQuery(t, e, Options{}, expr), rangeQuery(t, e, Options{}, expr)
	require.True(t, first.divided)
	require.False(t, second.divided)
	require.Equal(t, first.matrix, second.matrix)
}

func TestRangesOfStepsAddUpEngineStatistics(t *testing.T) {
	db, opts, expr := openPods(t), Options{EngineStats: true}, `sum(`+rangeJoin+`)`
	want := rangeQuery(t, newRangeEngine(db, 0, tenant.Values{}, nil), opts, expr)
	got := rangeQuery(t, newRangeEngine(db, rangeSlotBytes, tenant.Values{}, nil), opts, expr)
	requireSameOutcome(t, want, got)
	require.Positive(t, want.samples)
	require.Equal(t, want.samples, got.samples)
}

func TestPiecesOfARangeUseTheBoundsOfTheQuery(t *testing.T) {
	db, expr := openPods(t), `sum(max by (pod) (g * (end() - start())) * max by (pod) (g @ end()))`
	want := rangeQuery(t, newRangeEngine(db, 0, tenant.Values{}, nil), Options{}, expr)
	sharded := newRangeEngine(db, 64<<20, tenant.Values{MaxFetchedSeriesPerQuery: rangePods - 1},
		func(c *testSetup) { c.SplitSeries, c.MaxSamples = 1, 5000 })
	got := rangeQuery(t, sharded, Options{}, expr)
	requireSameOutcome(t, want, got)
	require.Positive(t, got.pieces)
}

func TestRangesOfStepsKeepRejections(t *testing.T) {
	db := openPods(t)
	e := newRangeEngine(db, rangeSlotBytes, tenant.Values{}, nil)
	for reason, expr := range map[string]string{
		"large result":       `g * g`,
		"large step":         `count(g * on (pod) c_total * on (pod) info * g * g * g * g * g)`,
		"collision":          `sum(g * g) or rate({__name__=~"early|late"}[5m])`,
		"order of groups":    `limitk(1, sum by (pod) (g))`,
		"tie between groups": `topk(1, sum by (pod) (info))`,
		"varying quantile":   `quantile(time(), g)`,
		"first parameter":    `sum(g * g) + sum(topk(time() % 7 + 1, g @ end()))`,
	} {
		require.Contains(t, rangeQuery(t, e, Options{}, expr).err, "querier.memory_fraction", reason)
	}

	// Only the selector that is read last exceeds the limit.
	limits, expr := tenant.Values{MaxQueryLength: 4 * time.Hour}, `sum(g * g) + sum(max_over_time(g[30m:] offset 1h))`
	require.True(t, rangeQuery(t, newRangeEngine(db, rangeSlotBytes, limits, nil), Options{}, expr).divided)
	limits.MaxQueryLength = 210 * time.Minute
	for _, bytes := range []int64{0, rangeSlotBytes} {
		require.Contains(t, rangeQuery(t, newRangeEngine(db, bytes, limits, nil), Options{}, expr).err,
			"exceeds the limit of 3h30m (max_query_length)")
	}
}
