package eval

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/prometheus/prometheus/tsdb/tsdbutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/codec/samplemerge"
	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/querier/eval/array"
	"github.com/duramendb/duramen/test/testseed"
)

const rollupDays = 3

// TestRollupsMatchPrometheus compares queries over a random mix of raw days and rollup chunks with
// Prometheus' engine over the raw samples.
func TestRollupsMatchPrometheus(t *testing.T) {
	stock, covered := newPrometheusEngine(), map[string]int{}
	for seed := range testseed.Each(t, 6) {
		r := rand.New(rand.NewPCG(seed, 0))
		start, interval := oneOf(r, 20_000*rollup.Day, -2*rollup.Day), oneOf[int64](r, hour, hour, hour/2)
		head := openDB(t)
		head.DisableCompactions()
		names := appendDays(t, head, r, start)
		for _, name := range names {
			series := newRolledUp(t, head, name, interval, oneOf(r, rollup.NewEncoder, rollup.NewPackedEncoder))
			for _, function := range slices.Repeat(rollupFunctions(), 3) {
				q := rollupQuery(r, function, name, start, interval)
				read, err := series.compare(t, r, q, stock, head)
				if err != nil {
					isRate := strings.Contains(function, "rate(") || strings.HasPrefix(function, "increase")
					isSum := strings.HasPrefix(function, "sum") || strings.HasPrefix(function, "avg")
					require.True(t, isRate && !rollup.IsCounterName(name) || isSum && name != "integers", "%+v", q)
				}
				if read {
					covered[function]++
					covered[name]++
				}
			}
		}
	}
	t.Logf("queries with a result from rollups: %v", covered)
	for _, key := range append(rollupFunctions(), "native_total", "native_gauge", "mixed_total", "odd_total") {
		require.Positive(t, covered[key], key)
	}
}

// TestIrregularRollupsMatchPrometheus is like TestRollupsMatchPrometheus, but for series in which each kind of
// irregularity occurs alone and in combination with the others.
func TestIrregularRollupsMatchPrometheus(t *testing.T) {
	stock := newPrometheusEngine()
	for seed := range testseed.Each(t, 4) {
		r, compared := rand.New(rand.NewPCG(seed, 1)), 0
		for range 25 {
			start, interval := oneOf(r, 20_000*rollup.Day, -rollup.Day), oneOf[int64](r, hour, hour/2)
			every := oneOf[int64](r, 2*minute, rollup.Tail, rollup.Tail, 10*minute, 25*minute, hour, 5*hour)
			typ := oneOf(r, chunkenc.ValFloat, chunkenc.ValFloat, chunkenc.ValHistogram, chunkenc.ValFloatHistogram)
			points := irregularSamples(r, irregularTimes(r, start, start+2*rollup.Day, every), typ, r.IntN(5) == 0)
			if len(points) == 0 {
				continue
			}

			name := oneOf(r, "x_total", "x")
			lset := labels.FromStrings(labels.MetricName, name)
			head := seriesList{encodeSeries(t, lset, points, 120, chunkenc.EncXOR)}
			series := newRolledUp(t, head, name, interval, oneOf(r, rollup.NewEncoder, rollup.NewPackedEncoder))
			for _, function := range append(rollupFunctions(), "rate(%s)", "increase(%s)") {
				if read, _ := series.compare(t, r, rollupQuery(r, function, name, start, interval), stock, head); read {
					compared++
				}
			}
		}
		require.Greater(t, compared, 30)
	}
}

// A window must not hold all histograms of a long range, because it would exceed its limit.
func TestLongRateOfHistogramsUsesArrays(t *testing.T) {
	head := openDB(t)
	head.DisableCompactions()
	app := head.Appender(t.Context())
	for i := range int64(20_000) {
		_, err := app.AppendHistogram(0, labels.FromStrings(labels.MetricName, "h"), begin+i*scrape,
			tsdbutil.GenerateTestHistogram(i%7000), nil)
		require.NoError(t, err)
	}
	require.NoError(t, app.Commit())
	stock := newPrometheusEngine()
	q := testQuery{text: "increase(h[80h])", start: begin, end: begin + 99*hour, step: 9 * hour}
	require.Equal(t, q.run(stock, db{head}), q.runOverArrays(stock, db{head}, nil).text)
}

func oneOf[T any](r *rand.Rand, values ...T) T { return values[r.IntN(len(values))] }

func rollupFunctions() (all []string) {
	for name := range strings.FieldsSeq(`rate increase delta irate idelta last_over_time first_over_time min_over_time
		max_over_time count_over_time present_over_time sum_over_time avg_over_time stddev_over_time deriv changes
		resets ts_of_max_over_time`) {
		all = append(all, name+"(%s)")
	}
	return append(all, "%s", "histogram_count(rate(%s))", "histogram_quantile(0.1, last_over_time(%s))")
}

// rollupQuery returns a query whose windows start and end on or near the borders of tails, intervals and days.
func rollupQuery(r *rand.Rand, function, selector string, start, interval int64) (q testQuery) {
	q.start = start + oneOf(r, interval*r.Int64N(90), rollup.Day*r.Int64N(4))
	if q.end = q.start; r.IntN(3) > 0 {
		q.start, q.end = q.start-rollup.Day, start+(rollupDays+1)*rollup.Day
		q.step = interval * oneOf[int64](r, 1, 1, 2, 6, 24)
	}
	if q.step == 0 || r.IntN(8) == 0 {
		q.start += oneOf(r, -1, 0, 1, 2*minute, r.Int64N(hour))
		q.end = max(q.start, q.end)
	}
	window := oneOf(r, 0, 0, interval, q.step, rollup.Day, 2*rollup.Day) +
		oneOf(r, -1, 0, 0, 1, scrape, minute, rollup.Tail-1, rollup.Tail, rollup.Tail, rollup.Tail+1, r.Int64N(hour))
	if function != "%s" {
		selector += fmt.Sprintf("[%dms]", max(window, 1))
	}
	q.text = fmt.Sprintf(function, selector+oneOf(r, "", "", " offset 5h", " offset -1h"))
	return q
}

// withoutHints removes the counter reset hints, which depend on the borders of chunks.
func withoutHints(r *promql.Result) *promql.Result {
	remove := func(h *histogram.FloatHistogram) {
		if h != nil && h.CounterResetHint != histogram.GaugeType {
			h.CounterResetHint = histogram.UnknownCounterReset
		}
	}
	vector, _ := r.Value.(promql.Vector)
	for _, s := range vector {
		remove(s.H)
	}
	matrix, _ := r.Value.(promql.Matrix)
	for _, s := range matrix {
		for _, p := range s.Histograms {
			remove(p.H)
		}
	}
	return r
}

// appendDays appends one series of each kind, with resets, gaps, late scrapes and staleness markers.
func appendDays(t *testing.T, head *tsdb.DB, r *rand.Rand, start int64) (names []string) {
	odd := func(v float64) float64 {
		if r.IntN(40) > 0 {
			return math.Mod(v, 3)
		}
		return oneOf(r, math.Copysign(0, -1), math.NaN(), math.Inf(1), math.Inf(-1), -1, 1e308)
	}
	app := head.AppenderV2(t.Context())
	_, err := app.Append(0, labels.FromStrings(labels.MetricName, "first"), 0, start, 0, nil, nil, storage.AOptions{})
	require.NoError(t, err)
	for _, kind := range []struct {
		name, shape string                      // shape selects the histograms
		float       func(count float64) float64 // nil for histograms
	}{
		{"integers_total", "", func(v float64) float64 { return v }},
		{"decimals_total", "", func(v float64) float64 { return v / 100 }},
		{"fractions_total", "", math.Sqrt},
		{"counter", "", func(v float64) float64 { return v }},
		{"integers", "", func(float64) float64 { return float64(r.IntN(1e6)-1e5) * 4096 }},
		{"large", "", func(float64) float64 { return float64(r.Int64N(1 << 47)) }},
		{"fractions", "", func(float64) float64 { return r.NormFloat64() }},
		{"flat", "", func(v float64) float64 { return math.Floor(v / 1e5) }},
		{"zeros", "", func(float64) float64 { return oneOf(r, 0, math.Copysign(0, -1), math.NaN()) }},
		{"odd", "", odd},
		{"odd_total", "", odd},
		{"mixed_total", "native", func(v float64) float64 { return v }},
		{"native_total", "native", nil},
		{"native_any", "native_any", nil},
		{"native_bounds", "native_bounds", nil},
		{"native_floats", "native_floats", nil},
		{"native_gauge", "native_gauge", nil},
	} {
		names = append(names, kind.name)
		s := scraped{labels: labels.FromStrings(labels.MetricName, kind.name)}
		for i := range shapes {
			if shapes[i].name == kind.shape {
				s.shape = i
			}
		}
		every := oneOf[int64](r, 2*scrape, minute, minute, 2*minute, 2*minute, 7*minute, hour)
		rare, rareGaps := oneOf(r, 10, 200, 3000), oneOf(r, 100, 300, 2000, 30000)
		for at := start + oneOf(r, 0, r.Int64N(every)); at < start+rollupDays*rollup.Day; at += every {
			if s.value += float64(r.IntN(1000) * r.IntN(2)); r.IntN(rare) == 0 {
				s.value = 0
			}
			var (
				f  float64
				h  *histogram.Histogram
				fh *histogram.FloatHistogram
			)
			switch s.n++; {
			case s.n > 1 && r.IntN(rare) == 0:
				f = array.NoValue()
			case kind.float == nil || kind.shape != "" && (at-start)/(29*hour) == 1:
				h, fh = s.nextHistogram(r)
			default:
				f = kind.float(s.value)
			}
			late := oneOf(r, 1, every-1, r.Int64N(every)) * int64(r.IntN(30)/29)
			_, err := app.Append(0, s.labels, 0, at+late, f, h, fh, storage.AOptions{})
			require.NoError(t, err)
			if s.n > 1 && r.IntN(rareGaps) == 0 {
				at += every * r.Int64N(1+oneOf(r, 10*minute, 3*hour, rollup.Day)/every)
			}
		}
	}
	require.NoError(t, app.Commit())
	return names
}

// rolledUp holds the rollup chunks of one series.
type rolledUp struct {
	interval int64
	days     []chunks.Meta
}

func newRolledUp(
	t *testing.T, head storage.ChunkQueryable, name string, interval int64,
	newEncoder func(time.Duration) *rollup.Encoder,
) rolledUp {
	q, err := db{head}.Querier(math.MinInt64, math.MaxInt64)
	require.NoError(t, err)
	defer q.Close()
	set := q.Select(t.Context(), false, nil, labels.MustNewMatcher(labels.MatchEqual, labels.MetricName, name))
	require.True(t, set.Next())
	days, count, err := newEncoder(time.Duration(interval)*time.Millisecond).Encode(name, set.At().Iterator(nil))
	require.NoError(t, err)
	for _, d := range days {
		n, err := rollup.Verify(d.Chunk.Bytes())
		require.NoError(t, err)
		count -= n
	}
	require.Zero(t, count, name)
	return rolledUp{interval, days}
}

// compare requires that q has the same result over rollup chunks as in Prometheus' engine over the samples in head.
// read is true if the query read a rollup chunk and returned series. The only error is rollup.ErrNeedsSamples.
func (s rolledUp) compare(
	t *testing.T, r *rand.Rand, q testQuery, e *promql.Engine, head storage.ChunkQueryable,
) (read bool, _ error) {
	got, days := s.evaluate(t, r, q, e, head)
	if got.Err != nil {
		require.ErrorIs(t, got.Err, rollup.ErrNeedsSamples, "%+v", q)
		return false, got.Err
	}

	query, err := q.prepare(e, db{head})
	require.NoError(t, err)
	defer query.Close()
	want, text := q.format(withoutHints(query.Exec(t.Context()))), q.format(withoutHints(got))
	if text != want {
		t.Fatalf("%+v\n%s", q, difference(want, text))
	}
	return days > 0 && strings.HasPrefix(text, "{"), nil
}

// evaluate evaluates q over arrays. It also returns the number of days that it read from rollup chunks.
func (s rolledUp) evaluate(
	t *testing.T, r *rand.Rand, q testQuery, e *promql.Engine, head storage.ChunkQueryable,
) (_ *promql.Result, days int) {
	placeholders := &withPlaceholders{open: func() (storage.Querier, error) { return storage.NoopQuerier(), nil }}
	query, err := q.prepare(e, placeholders)
	require.NoError(t, err)
	raw, err := head.ChunkQuerier(math.MinInt64, math.MaxInt64)
	require.NoError(t, err)
	defer raw.Close()

	source := sourceOf(raw, &budget{}, new(0))
	source.Select = func(w *rollup.Windows, ms []*labels.Matcher) (storage.ChunkSeriesSet, int64) {
		return convertedSet{raw.Select(context.Background(), false, nil, ms...), func(all storage.ChunkSeries) (
			parts []storage.ChunkSeries,
		) {
			for _, d := range s.days {
				part := samplemerge.Trim(all, d.MinTime, d.MaxTime)
				if w.Fit(rollup.DayOf(d.MinTime), s.interval) == rollup.Fits && r.IntN(5) > 0 {
					part = &storage.ChunkSeriesEntry{
						Lset: all.Labels(),
						ChunkIteratorFn: func(chunks.Iterator) chunks.Iterator {
							return storage.NewListChunkSeriesIterator(d)
						},
					}
					if d.OverlapsClosedInterval(w.Times()) {
						days++
					}
				}
				parts = append(parts, part)
			}
			return parts
		}}, math.MinInt64
	}

	placeholders.plan = NewPlan(query.Statement().(*parser.EvalStmt), time.Minute)
	switch m, err := placeholders.plan.Evaluate(t.Context(), source, math.MaxInt); {
	case err != nil:
		return &promql.Result{Err: err}, days
	case m == nil:
		return query.Exec(t.Context()), days
	case q.step == 0:
		return &promql.Result{Value: m.InstantResult(), Warnings: m.Warnings}, days
	default:
		floats, _ := m.Count()
		return &promql.Result{Value: m.RangeResult(make([]promql.FPoint, floats)), Warnings: m.Warnings}, days
	}
}

// convertedSet replaces each series with the merge of the parts that convert returns.
type convertedSet struct {
	storage.ChunkSeriesSet
	convert func(storage.ChunkSeries) []storage.ChunkSeries
}

func (s convertedSet) At() storage.ChunkSeries {
	return samplemerge.ChunkSeries(s.convert(s.ChunkSeriesSet.At())...)
}
