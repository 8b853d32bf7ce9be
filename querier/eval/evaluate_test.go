package eval

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/util/kahansum"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/querier/eval/array"
	"github.com/duramendb/duramen/querier/eval/leaf"
	"github.com/duramendb/duramen/test/testseed"
)

// plainDB returns a TSDB with the given number of series of x. Each has a sample every minute for an
// hour. The labels n and le hold the number of the series.
func plainDB(t *testing.T, series int) db {
	stored := openDB(t)
	app := stored.AppenderV2(t.Context())
	for i := range int64(60) {
		for n := range series {
			lset := labels.FromStrings(labels.MetricName, "x", "le", fmt.Sprint(n), "n", fmt.Sprint(n))
			_, err := app.Append(0, lset, 0, begin+minute*i, float64(i), nil, nil, storage.AOptions{})
			require.NoError(t, err)
		}
	}
	require.NoError(t, app.Commit())
	return db{stored}
}

// planAndSource plans q, and returns a source whose memory counts against b.
func planAndSource(t *testing.T, q testQuery, from db, b *budget) (*Plan, leaf.Source) {
	query, err := q.prepare(newPrometheusEngine(), nil)
	require.NoError(t, err)
	t.Cleanup(query.Close)
	chunks, err := from.ChunkQuerier(math.MinInt64, math.MaxInt64)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, chunks.Close()) })
	return NewPlan(query.Statement().(*parser.EvalStmt), time.Minute), sourceOf(chunks, b, new(int))
}

func TestSubMillisecondDurationsAreLeftToTheEngine(t *testing.T) {
	from, engine := plainDB(t, 3), newPrometheusEngine()
	for _, text := range []string{
		"max_over_time(sum(x)[5m:0.0001])",
		"rate(x[120.0001]) / rate(x[120.0009])",
		"rate(x[2m] offset 1.0009) / rate(x[2m] offset 1.0001)",
	} {
		q := testQuery{text: text, start: begin + 5*minute}
		got := q.runOverArrays(engine, from, nil)
		require.Equal(t, q.run(engine, from), got.text)
		require.Zero(t, got.reads)
	}
}

// If a node cannot be evaluated, the engine receives its operands, and nothing is read twice.
func TestEngineEvaluatesOnlyTheRemainder(t *testing.T) {
	from, engine := db{randomDB(t, rand.New(rand.NewPCG(1, 1)))}, newPrometheusEngine()
	for text, want := range map[string]string{
		"sum(celsius) / max(odd)":                        "sum(celsius) / max(odd): ",
		"histogram_count(sum(sum by (ns) (native))) * 2": "histogram_count(sum(sum by (ns) (native))) * 2: ",
		"sum(native) / max(celsius) > 1": "sum(native): ; max(celsius): ; " +
			"sum(native) / max(celsius): native histograms",
		"quantile(0.5, celsius * 2)":       "celsius * 2: ; quantile(0.5, celsius * 2): aggregation quantile",
		"histogram_quantile(0.5, celsius)": "celsius: ; histogram_quantile(0.5, celsius): invalid le label",
		"absent(celsius > 1e9)":            "celsius > 1e9: ; absent(celsius > 1e9): function absent",
	} {
		q := testQuery{text: text, start: begin + hour, end: begin + 2*hour, step: minute}
		got := q.runOverArrays(engine, from, nil)
		require.Equal(t, q.run(engine, from), got.text, text)

		var parts []string
		for _, p := range got.plan.Parts {
			parts = append(parts, text[p.Position.Start:p.Position.End]+": "+p.Reason)
		}
		require.Equal(t, want, strings.Join(parts, "; "))
		require.LessOrEqual(t, got.reads, 2, text)
	}
}

// The engine evaluates operators that would need much memory, or would hold a shared core for long.
func TestExpensiveOperatorsAreLeftToTheEngine(t *testing.T) {
	from, engine := plainDB(t, 3), newPrometheusEngine()
	names := "n" + strings.Repeat(", n", maxLabelNames)
	for text, reason := range map[string]string{
		"x * on (" + names + ") x":       "operator",
		"sum by (" + names + ") (x * x)": "aggregation sum",
		`label_replace(x, "a", "b", "n", "` + strings.Repeat("(a|b|c){0,999}", 70) + `")`: "function label_replace",
		"max_over_time(x[2d:1s])":                          "function max_over_time",
		`label_replace(x, "a", "b", "n", "[0-9]{0,1000}")`: "",
	} {
		q := testQuery{text: text, start: begin, end: begin + hour, step: minute}
		got := q.runOverArrays(engine, from, nil)
		require.Equal(t, q.run(engine, from), got.text, text)
		require.Equal(t, reason, got.plan.Parts[len(got.plan.Parts)-1].Reason, text)
	}
}

func TestSparseJoinIsLeftToTheEngine(t *testing.T) {
	stored := openDB(t)
	app := stored.AppenderV2(t.Context())
	for i := range int64(100) {
		for _, lset := range []labels.Labels{
			labels.FromStrings(labels.MetricName, "x"),
			labels.FromStrings(labels.MetricName, "build_info", "version", fmt.Sprint(i)),
		} {
			_, err := app.Append(0, lset, 0, begin+i*10*minute, 1, nil, nil, storage.AOptions{})
			require.NoError(t, err)
		}
	}
	require.NoError(t, app.Commit())

	from, engine := db{stored}, newPrometheusEngine()
	for include, reason := range map[string]string{"version": "sparse join", "": ""} {
		q := testQuery{
			text:  "x * on () group_left (" + include + ") build_info",
			start: begin, end: begin + 1000*minute, step: minute,
		}
		got := q.runOverArrays(engine, from, nil)
		require.Equal(t, q.run(engine, from), got.text)
		require.Equal(t, reason, got.plan.Parts[len(got.plan.Parts)-1].Reason)
	}
}

// operators has an expression for each operator whose work grows with the series of x.
var operators = []string{
	"x * 2", "x / x", "x > on (n) group_left () x", "x and x", "x or x", "sum(x or x)", "stddev by (n) (x or x)",
	"topk(3, x)", "histogram_quantile(0.5, sum by (le) (x))", "x / scalar(x)", "x * (x @ start())",
	`label_replace(x, "a", "$1$1", "n", "(.*)")`, "x + on () group_left () vector(1)", "x unless x > 30",
	"max_over_time(x[1m:1s])",
	"sum(" + strings.Repeat("abs(", 20) + "x" + strings.Repeat(")", 21),
}

// nativeQuantile is like an element of operators, but needs the series of randomDB.
const nativeQuantile = "histogram_quantile(0.9, native)"

// The memory that is still reachable after an evaluation must have been counted.
func TestMemoryIsAccounted(t *testing.T) {
	check := func(q testQuery, from db) {
		b := &budget{}
		plan, source := planAndSource(t, q, from, b)
		source.Arena, source.Buffers = array.NewArena(&array.Pool{}, b), nil
		before := liveBytes()
		m, err := plan.Evaluate(t.Context(), source, math.MaxInt)
		require.NoError(t, err, q.text)
		live := liveBytes() - before
		require.Greater(t, live, int64(300_000), q.text)
		require.Greater(t, b.used*5/4+128<<10, live, q.text) // The allocator rounds sizes up.
		runtime.KeepAlive(m)
		runtime.KeepAlive(plan)
		runtime.KeepAlive(source)

		plan, source = planAndSource(t, q, from, &budget{limit: b.used - 1})
		_, err = plan.Evaluate(t.Context(), source, math.MaxInt)
		require.ErrorIs(t, err, errBudget, q.text)
	}

	floats, native := plainDB(t, 200), db{randomDB(t, rand.New(rand.NewPCG(1, 1)))}
	for _, text := range operators {
		check(testQuery{text: text, start: begin, end: begin + hour, step: 2000}, floats)
	}
	for _, text := range []string{
		"rate(native[5m])", "sum by (pod) (native)", "sum(sum by (pod) (rate(native[5m])))", "delta(native[5m:1m])",
	} {
		check(testQuery{text: text, start: begin + hour, end: begin + 2*hour, step: 2000}, native)
	}
	check(testQuery{text: nativeQuantile, start: begin + hour, end: begin + 2*hour, step: 400}, native)
}

// liveBytes returns the size of the reachable heap. The second collection empties the sync.Pools.
func liveBytes() int64 {
	runtime.GC()
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}

// An operator must release its core regularly, and must stop at the next turn after a cancellation.
func TestOperatorsTakeTurnsAndStopOnCancellation(t *testing.T) {
	check := func(text string, from db) {
		// run evaluates the query, and cancels it during the given turn of the outermost operator.
		run := func(cancelAt int) (turns int, err error) {
			q := testQuery{text: text, start: begin, end: begin + hour, step: 1000}
			plan, source := planAndSource(t, q, from, &budget{})
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			held, operator := 0, plan.root.operator
			plan.root.operator = func(e *evaluation, in []*array.Matrix) (*array.Matrix, error) {
				e.source.AcquireCPU = func(context.Context) (func(), error) {
					held++
					if turns++; turns == cancelAt {
						cancel()
					}
					require.Equal(t, 1, held)
					return func() { held-- }, nil
				}
				return operator(e, in)
			}
			_, err = plan.Evaluate(ctx, source, math.MaxInt)
			require.Zero(t, held, text)
			return turns, err
		}

		turns, err := run(-1)
		require.NoError(t, err, text)
		require.GreaterOrEqual(t, turns, 2, text)
		turns, err = run(1)
		require.ErrorIs(t, err, context.Canceled, text)
		require.Equal(t, 1, turns, text)
	}

	floats := plainDB(t, 200)
	for _, text := range operators {
		check(text, floats)
	}
	check(nativeQuantile, db{randomDB(t, rand.New(rand.NewPCG(1, 1)))})
}

func TestSampleLimitAppliesToIntermediateResults(t *testing.T) {
	from := plainDB(t, 10)
	for limit, want := range map[int]error{599: ErrTooManySamples, 600: nil} {
		q := testQuery{text: "topk(1, x)", start: begin - hour, end: begin + 59*minute, step: minute}
		plan, source := planAndSource(t, q, from, &budget{})
		_, err := plan.Evaluate(t.Context(), source, limit)
		require.Equal(t, want, err)
	}
}

// Series that replace each other are not duplicates. Only a common step makes them so.
func TestDuplicatesAreFoundPerStep(t *testing.T) {
	stored := openDB(t)
	app := stored.AppenderV2(t.Context())
	for _, s := range []struct {
		name, uid string
		at        int64
	}{{"a", "1", 0}, {"b", "1", 0}, {"b", "2", 20}, {"a", "2", 20}, {"b", "3", 22}, {"c", "1", 0}} {
		lset := labels.FromStrings(labels.MetricName, s.name, "pod", "p", "uid", s.uid)
		_, err := app.Append(0, lset, 0, begin+s.at*minute, 1, nil, nil, storage.AOptions{})
		require.NoError(t, err)
	}
	require.NoError(t, app.Commit())

	from, engine := db{stored}, newPrometheusEngine()
	for text, duplicate := range map[string]bool{
		"a * on (pod) a":                           false,
		"a * on (pod) group_left (uid) a":          false,
		`label_replace(a, "uid", "", "uid", ".*")`: false,
		"a * on (pod) b":                           true,
		"a * on (uid, pod) (a * on (__name__) b)":  true, // The duplicates match nothing.
		"b * on (pod) a":                           true,
		"b < on (pod) a":                           true, // No pair passes the filter.
		"b < on (pod) group_left (uid) a":          true,
		`{__name__=~"a|c"} == ignoring (uid) a`:    true, // The results would keep different names.
		`label_replace(b, "uid", "", "uid", ".*")`: true,
	} {
		q := testQuery{text: text, start: begin, end: begin + hour, step: minute}
		want, got := q.run(engine, from), q.runOverArrays(engine, from, nil)
		require.Equal(t, duplicate, strings.HasPrefix(want, "error"), text)
		if duplicate {
			require.Equal(t, "duplicate series", got.fallback, text)
		} else {
			require.Equal(t, want, got.text, text)
		}
	}
}

func TestOrderFreeSumsHaveOneResult(t *testing.T) {
	r, accepted, varied := rand.New(rand.NewPCG(1, 2)), 0, 0
	for range 5000 {
		rows, spread := make([]array.Row, 2+r.IntN(60)), 1+r.IntN(90)
		for i := range rows {
			rows[i].Values = []float64{math.Ldexp(r.Float64()-0.5, r.IntN(spread))}
			if i%2 == 1 && r.IntN(8) > 0 && array.IsFinite(rows[i-1].Values[0]) {
				rows[i].Values[0] = -rows[i-1].Values[0] // Cancellation exposes an inexact compensation.
			}
			if r.IntN(1000) == 0 {
				rows[i].Values[0] = math.Inf(1)
			}
		}
		sums := map[float64]bool{}
		for range 20 {
			r.Shuffle(len(rows), func(i, j int) { rows[i], rows[j] = rows[j], rows[i] })
			sum, compensation := 0.0, 0.0
			for _, row := range rows {
				sum, compensation = kahansum.Inc(row.Values[0], sum, compensation)
			}
			sums[sum+compensation] = true
		}
		if sumIsOrderFree(rows) {
			accepted++
			require.Len(t, sums, 1)
		} else if len(sums) > 1 {
			varied++
		}
	}
	require.Greater(t, accepted, 1000)
	require.Positive(t, varied)
}

func TestNarrowedBucketsHaveTheSameQuantile(t *testing.T) {
	r, narrowed := rand.New(rand.NewPCG(1, 2)), 0
	for range 200_000 {
		buckets, count := make(promql.Buckets, 1+r.IntN(8)), 0.0
		for i := range buckets {
			if count += float64(r.IntN(3)); r.IntN(20) == 0 {
				count = []float64{count * (1 + 1e-13), count - 2, 1e-320, 1e308, math.NaN(), math.Inf(1)}[r.IntN(6)]
			}
			buckets[i] = promql.Bucket{UpperBound: float64(i - 2 - r.IntN(30)/29), Count: count}
		}
		if r.IntN(10) > 0 {
			buckets[len(buckets)-1].UpperBound = math.Inf(1)
		}

		q := []float64{0, 0.25, 0.5, 0.99, 1}[r.IntN(5)]
		fewer := narrow(q, slices.Clone(buckets))
		if len(fewer) < len(buckets) {
			narrowed++
		}
		want := fmt.Sprint(promql.BucketQuantile(q, slices.Clone(buckets)))
		if got := fmt.Sprint(promql.BucketQuantile(q, fewer)); got != want {
			t.Fatalf("quantile %v of %v: got %s, want %s", q, buckets, got, want)
		}
	}
	require.Greater(t, narrowed, 50_000)
}

func TestFunctionsOverSubqueriesMatchPrometheus(t *testing.T) {
	for seed := range testseed.Each(t, 2) {
		r := rand.New(rand.NewPCG(seed, 1))
		from, engine, generator := db{randomDB(t, r)}, newPrometheusEngine(), exprGenerator{r: r}
		overArrays := 0
		for range 200 {
			q := testQuery{start: begin + r.Int64N(2*hour), step: r.Int64N(3) * 50_000}
			if r.IntN(2) == 0 { // Steps of the subquery then lie on the borders of windows.
				q.start -= q.start % minute
			}
			q.end = q.start + q.step*r.Int64N(200)
			generator.native = r.IntN(3) == 0
			q.text = generator.rangeFunction(generator.selector() +
				generator.pick("[10m:1m]", "[1h:]", "[7m:50s]", "[20s:45s]", "[1m:1m]") +
				generator.pick("", "", " offset 7m1s", " offset -3m"))
			got := q.runOverArrays(engine, from, nil)
			if len(got.plan.Parts) == 1 && got.plan.Parts[0].OverArrays() {
				overArrays++
				require.Equal(t, q.run(engine, from), got.text, "%+v", q)
			}
		}
		require.Greater(t, overArrays, 100)
	}
}

func TestMetadataLabelsInSubqueriesMatchPrometheus(t *testing.T) {
	from, engine := plainDB(t, 3), newPrometheusEngine()
	for _, inner := range []string{
		"x > bool on (n) group_left (__name__) x",
		`label_replace(-x, "__type__", "gauge", "", "")`,
		`label_replace(-x, "__name__", "y", "", "")`,
	} {
		q := testQuery{text: "last_over_time((" + inner + ")[10m:1m])", start: begin, end: begin + hour, step: minute}
		require.Equal(t, q.run(engine, from), q.runOverArrays(engine, from, nil).text, inner)
	}
}
