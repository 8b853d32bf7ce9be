package eval

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/tsdbutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/codec/samplemerge"
	"github.com/duramendb/duramen/querier/eval/array"
	"github.com/duramendb/duramen/test/testseed"
)

const irregularSpan = 50 * minute

// irregularStart returns a start of the test data. The data may include the Unix epoch, or lie before it.
func irregularStart(r *rand.Rand) int64 {
	return oneOf[int64](r, begin/hour*hour, begin/hour*hour, -20*minute, -5*hour)
}

// irregularDB returns the same series twice: in plain chunks, and as scatter stores them.
func irregularDB(t *testing.T, r *rand.Rand, start int64) (plain, scattered seriesList) {
	for _, shape := range shapes {
		for i := range 1 + r.IntN(4) {
			typ := chunkenc.ValFloat
			if shape.next == nil {
				typ = oneOf(r, chunkenc.ValHistogram, chunkenc.ValFloatHistogram)
			}
			lset := labels.FromStrings(labels.MetricName, shape.name, "pod", fmt.Sprint(i), "ns", fmt.Sprint(i%2),
				"code", fmt.Sprint(200+i*100))
			times := irregularTimes(r, start, start+irregularSpan, oneOf[int64](r, scrape, scrape, minute))
			if points := irregularSamples(r, times, typ, shape.name == "mixed"); len(points) > 0 {
				plain = append(plain, encodeSeries(t, lset, points, 120, chunkenc.EncXOR))
				scattered = append(scattered, scatter(t, r, lset, points, 2))
			}
		}
	}
	for _, list := range []seriesList{plain, scattered} {
		slices.SortFunc(list, func(a, b storage.ChunkSeries) int { return labels.Compare(a.Labels(), b.Labels()) })
	}
	return plain, scattered
}

// irregularQuery returns a query whose windows usually start and end exactly on samples.
func irregularQuery(r *rand.Rand, start int64) (q testQuery) {
	a := exprGenerator{r, r.IntN(2) == 0}
	q.text = a.vector(oneOf(r, 0, 1, 1, 2, 3))
	if r.IntN(2) == 0 {
		window := oneOf[int64](r, 0, scrape, 2*scrape, minute, 5*minute, 20*minute) + oneOf[int64](r, -1, 0, 0, 1)
		q.text = a.rangeFunction(fmt.Sprintf("%s[%dms]%s", a.selector(), max(window, 1), a.timeModifier()))
		q.text = a.pick(q.text, q.text, a.aggregation(q.text), "histogram_count("+q.text+")")
	}
	q.start = start + scrape*(r.Int64N(irregularSpan/scrape)-20) + oneOf[int64](r, 0, 0, 0, -1, 1)
	if q.end = q.start; r.IntN(4) > 0 {
		q.step = oneOf[int64](r, scrape/3, scrape, scrape, minute, 5*minute, scrape+1)
		q.end += q.step * r.Int64N(60)
	}
	return q
}

// compareWithEngine requires that q has the same result over arrays as in Prometheus' engine. It returns false if the
// evaluation fell back to the engine.
func compareWithEngine(t *testing.T, q testQuery, e promql.QueryEngine, from db) bool {
	want, got := q.run(e, from), q.runOverArrays(e, from, nil)
	if got.fallback != "" {
		failed := strings.HasPrefix(want, "error")
		require.True(t, failed || got.fallback != "panic" && got.fallback != "error", "%+v\n%s", q, got.text)
		return false
	}
	if got.text != want {
		require.True(t, varies(q, e, from, want), "%+v\n%s", q, difference(want, got.text))
		compareEachOperator(t, q, e, from)
	}
	return true
}

// TestIrregularSeriesMatchPrometheus is like TestResultsMatchPrometheus, but for short series in which each kind of
// irregularity occurs alone and in combination with the others.
func TestIrregularSeriesMatchPrometheus(t *testing.T) {
	stock := newPrometheusEngine()
	for seed := range testseed.Each(t, 8) {
		r := rand.New(rand.NewPCG(seed, 0))
		start := irregularStart(r)
		plain, scattered := irregularDB(t, r, start)
		from, compared := db{oneOf(r, plain, scattered, scattered)}, 0
		for range 200 {
			if compareWithEngine(t, irregularQuery(r, start), stock, from) {
				compared++
			}
		}
		require.Greater(t, compared, 100)
	}
}

// TestIrregularPiecesMatchWholeEvaluation cuts queries at steps whose windows start and end exactly on samples.
func TestIrregularPiecesMatchWholeEvaluation(t *testing.T) {
	for seed := range testseed.Each(t, 3) {
		r := rand.New(rand.NewPCG(seed, 2))
		start := irregularStart(r)
		plain, _ := irregularDB(t, r, start)
		runner := pieceRunner{t, newPrometheusEngine(), plain}
		for range 200 {
			runner.compare(r, irregularQuery(r, start))
		}
	}
}

// TestRetentionCutsIrregularSeries requires that expired samples in a chunk do not affect a result.
func TestRetentionCutsIrregularSeries(t *testing.T) {
	stock := newPrometheusEngine()
	for seed := range testseed.Each(t, 3) {
		r := rand.New(rand.NewPCG(seed, 3))
		start := irregularStart(r)
		_, scattered := irregularDB(t, r, start)
		for range 100 {
			q := irregularQuery(r, start)
			compareWithEngine(t, q, stock, db{expiring{scattered, q.start + scrape*(r.Int64N(30)-20) + r.Int64N(2)}})
		}
	}
}

// A sample at the start of the first window is not selected. It must not give the next sample a counter reset hint.
func TestSampleBeforeFirstWindowCausesNoWarning(t *testing.T) {
	var points []point
	for i, count := range []int64{9, 1, 2} {
		points = append(points, point{t: begin + int64(i)*minute, h: tsdbutil.GenerateTestHistogram(count)})
	}
	from := db{seriesList{encodeSeries(t, labels.FromStrings(labels.MetricName, "h"), points, 120, chunkenc.EncXOR)}}
	stock := newPrometheusEngine()
	q := testQuery{text: "histogram_count(sum_over_time(h[2m]))", start: begin + 2*minute, end: begin + 2*minute}
	require.Equal(t, q.run(stock, from), q.runOverArrays(stock, from, nil).text)
}

// TestScatteredSeriesEqualPlainSeries checks the samples that queries read from merged chunks. A wrong counter reset
// hint would hide a reset from rate, or invent one.
func TestScatteredSeriesEqualPlainSeries(t *testing.T) {
	for seed := range testseed.Each(t, 4) {
		r := rand.New(rand.NewPCG(seed, 1))
		plain, scattered := irregularDB(t, r, irregularStart(r))
		for i, s := range scattered {
			encoded := &storage.ChunkSeriesEntry{Lset: s.Labels(), ChunkIteratorFn: s.Iterator}
			want := describeSamples(t, plain[i])
			for _, x := range []storage.ChunkSeries{s, encoded} {
				if got := describeSamples(t, x); got != want {
					t.Fatalf("%s\n%s", s.Labels(), difference(want, got))
				}
			}
		}
	}
}

// describeSamples returns one line for each sample. It omits the details that depend on the boundaries of chunks.
func describeSamples(t *testing.T, s storage.ChunkSeries) string {
	var (
		b        strings.Builder
		previous *histogram.FloatHistogram
	)
	it := samplemerge.Samples(s, math.MinInt64, math.MaxInt64).Iterator(nil)
	for typ := it.Next(); typ != chunkenc.ValNone; typ = it.Next() {
		if typ == chunkenc.ValFloat {
			at, f := it.At()
			fmt.Fprintf(&b, "%d %x\n", at, math.Float64bits(f))
			continue
		}
		at, h := it.AtFloatHistogram(nil)
		if array.IsNoValue(h.Sum) {
			fmt.Fprintln(&b, at, "stale")
			continue
		}
		gauge := h.CounterResetHint == histogram.GaugeType
		reset := !gauge && previous != nil && h.DetectReset(previous)
		c := h.Copy().Compact(0)
		fmt.Fprintln(&b, at, "gauge", gauge, "reset", reset, c.Schema, c.Count, c.Sum, c.ZeroThreshold, c.ZeroCount,
			c.CustomValues, c.PositiveSpans, c.PositiveBuckets, c.NegativeSpans, c.NegativeBuckets)
		previous = h
	}
	require.NoError(t, it.Err())
	return b.String()
}
