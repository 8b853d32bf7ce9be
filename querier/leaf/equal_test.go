package leaf

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/common/promslog"
	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/samplemerge"
	"github.com/duramendb/duramen/test/samples"
	"github.com/duramendb/duramen/test/testseed"
)

var queriesFlag = flag.Int("leaf.queries", 2000, "number of random queries to compare with Prometheus' engine")

const lookback = 5 * time.Minute

func newPrometheusEngine() *promql.Engine {
	return promql.NewEngine(promql.EngineOpts{
		Logger:                   promslog.NewNopLogger(),
		MaxSamples:               50_000_000,
		Timeout:                  time.Minute,
		LookbackDelta:            lookback,
		NoStepSubqueryIntervalFn: func(int64) int64 { return minute },
		EnableAtModifier:         true,
		EnableNegativeOffset:     true,
		Parser: parser.NewParser(parser.Options{
			ExperimentalDurationExpr: true, EnableExperimentalFunctions: true,
		}),
	})
}

// testQuery describes a PromQL query that can be run repeatedly.
type testQuery struct {
	text             string
	start, end, step int64 // step is 0 for an instant query
	discardResult    bool  // do not format the result
}

func (q testQuery) prepare(e promql.QueryEngine, from storage.Queryable) (promql.Query, error) {
	if q.step == 0 {
		return e.NewInstantQuery(context.Background(), from, nil, q.text, instant(q.start))
	}
	return e.NewRangeQuery(context.Background(), from, nil, q.text, instant(q.start), instant(q.end),
		time.Duration(q.step)*time.Millisecond)
}

// run executes the query with Prometheus' engine alone, and returns the result as bit-exact text.
func (q testQuery) run(e promql.QueryEngine, from storage.Queryable) string {
	query, err := q.prepare(e, from)
	if err != nil {
		return "rejected: " + err.Error()
	}
	defer query.Close()
	return q.format(query.Exec(context.Background()))
}

// runWithLeaves is like run, but evaluates the leaves with this package. fallback is the reason why
// Prometheus' engine would have to evaluate the query again, or empty.
func (q testQuery) runWithLeaves(e promql.QueryEngine, from db) (text, fallback string, leaves int) {
	query, plan, err := q.plan(e, from)
	if err != nil {
		return "rejected: " + err.Error(), "rejected", 0
	}
	defer query.Close()
	r := query.Exec(context.Background())
	if plan == nil {
		return q.format(r), "", 0
	}
	reason, again := FallbackReason(r.Err)
	if !again && r.Err != nil {
		reason = "error"
	}
	return q.format(r), reason, len(plan.leaves)
}

// plan prepares the query and replaces its leaves with placeholders. The plan is nil if the query
// has no leaves.
func (q testQuery) plan(e promql.QueryEngine, from db) (promql.Query, *Plan, error) {
	p := &planned{db: from}
	query, err := q.prepare(e, p)
	if err != nil {
		return nil, nil, err
	}
	stmt := query.Statement().(*parser.EvalStmt)
	p.mint, p.maxt = promql.FindMinMaxTime(stmt)
	p.plan = NewPlan(stmt, minute)
	return query, p.plan, nil
}

func (q testQuery) format(r *promql.Result) string {
	if r.Err != nil {
		return "error: " + r.Err.Error()
	}
	if q.discardResult {
		return ""
	}
	var lines []string
	number := func(f float64) uint64 {
		if math.IsNaN(f) {
			return 1 // JSON does not distinguish NaN payloads
		}
		return math.Float64bits(f)
	}
	line := func(lset labels.Labels, floats []promql.FPoint, histograms []promql.HPoint) {
		var b strings.Builder
		b.WriteString(lset.String())
		for _, p := range floats {
			fmt.Fprintf(&b, " %d:%x", p.T, number(p.F))
		}
		for _, p := range histograms {
			h := *p.H
			h.Sum, h.Count, h.ZeroCount = math.Float64frombits(number(h.Sum)), math.Float64frombits(number(h.Count)),
				math.Float64frombits(number(h.ZeroCount))
			fmt.Fprintf(&b, " %d:%x", p.T, h)
		}
		lines = append(lines, b.String())
	}
	one := func(t int64, f float64, h *histogram.FloatHistogram) ([]promql.FPoint, []promql.HPoint) {
		if h != nil {
			return nil, []promql.HPoint{{T: t, H: h}}
		}
		return []promql.FPoint{{T: t, F: f}}, nil
	}
	switch v := r.Value.(type) {
	case promql.Matrix:
		for _, s := range v {
			line(s.Metric, s.Floats, s.Histograms)
		}
	case promql.Vector: // the order of the series is part of the result
		for _, s := range v {
			floats, histograms := one(s.T, s.F, s.H)
			line(s.Metric, floats, histograms)
		}
	case promql.Scalar:
		line(labels.EmptyLabels(), []promql.FPoint{{T: v.T, F: v.V}}, nil)
	}
	warnings, infos := r.Warnings.AsStrings(q.text, 0, 0)
	slices.Sort(warnings)
	slices.Sort(infos)
	return strings.Join(lines, "\n") + fmt.Sprintf("\nwarnings %q infos %q", warnings, infos)
}

// db adds a sample querier to a chunk queryable.
type db struct{ storage.ChunkQueryable }

func (d db) Querier(mint, maxt int64) (storage.Querier, error) {
	q, err := d.ChunkQuerier(mint, maxt)
	return samples.Of(q, mint, maxt), err
}

// planned is a queryable that evaluates leaves from the chunks of a TSDB, and serves other
// selectors from its samples.
type planned struct {
	db

	plan       *Plan
	mint, maxt int64
}

func (p *planned) Querier(int64, int64) (storage.Querier, error) {
	return &plannedQuerier{planned: p}, nil
}

// plannedQuerier opens its underlying queriers on first use.
type plannedQuerier struct {
	*planned
	storage.Querier // nil until samples are selected

	chunks storage.ChunkQuerier // nil until a leaf is selected
}

func (q *plannedQuerier) Close() (err error) {
	if q.chunks != nil {
		err = q.chunks.Close()
	}
	if q.Querier != nil {
		err = errors.Join(err, q.Querier.Close())
	}
	return err
}

func (q *plannedQuerier) Select(
	ctx context.Context, sorted bool, hints *storage.SelectHints, ms ...*labels.Matcher,
) storage.SeriesSet {
	l := q.plan.Leaf(ms)
	var err error
	switch {
	case l == nil && q.Querier == nil:
		q.Querier, err = q.db.Querier(q.mint, q.maxt)
	case l != nil && q.chunks == nil:
		q.chunks, err = q.db.ChunkQuerier(q.mint, q.maxt)
	}
	if err != nil {
		return storage.ErrSeriesSet(err)
	}
	if l == nil {
		return q.Querier.Select(ctx, sorted, hints, ms...)
	}
	rows, err := l.Evaluate(ctx, sourceOf(ctx, q.chunks, func(labels.Labels, int64) error { return nil }))
	if err != nil {
		return storage.ErrSeriesSet(err)
	}
	return rows.Series()
}

// sourceOf returns a Source that reads from q and has no CPU limit.
func sourceOf(ctx context.Context, q storage.ChunkQuerier, hold func(labels.Labels, int64) error) Source {
	acquireCPU := func(context.Context) (func(), error) { return func() {}, nil }
	spend := func(int64) error { return nil }
	return Source{
		Hold:       hold,
		Spend:      spend,
		AcquireCPU: acquireCPU,
		Buffers:    &sharedBuffers,
		Select: func(mint, maxt int64, ms []*labels.Matcher) (storage.ChunkSeriesSet, int64) {
			return q.Select(ctx, false, &storage.SelectHints{Start: mint, End: maxt, DisableTrimming: true},
				ms...), math.MinInt64
		},
	}
}

// TestResponsesMatchPrometheus checks that random queries return the same results with leaf evaluation
// as with Prometheus' engine alone.
func TestResultsMatchPrometheus(t *testing.T) {
	for seed := range testseed.Each(t, 1, 15948527881811109318) {
		compareRandomQueries(t, rand.New(rand.NewPCG(seed, 0)))
	}
}

func compareRandomQueries(t *testing.T, r *rand.Rand) {
	one, stock := db{randomDB(t, r)}, newPrometheusEngine()
	reasons, native, leaves := map[string]int{}, map[string]int{}, 0
	for range *queriesFlag {
		a := exprGenerator{r, r.IntN(3) == 0}
		q := testQuery{text: a.vector(r.IntN(4)), start: begin + r.Int64N(span)}
		if q.end = q.start; r.IntN(4) > 0 {
			q.end, q.step = q.start+r.Int64N(3*hour), 1000*(1+r.Int64N(400))
		}
		from := one
		if r.IntN(10) == 0 {
			from = db{replicated{one}}
		}
		want := q.run(stock, from)
		got, fallback, n := q.runWithLeaves(stock, from)
		leaves += n
		reasons[fallback]++
		if a.native {
			native[fallback]++
		}
		if got != want && fallback == "" && !isNondeterministic(q, stock, from, got) {
			t.Fatalf("%+v\n%s", q, difference(want, got))
		}
	}
	t.Logf("%d leaves; queries by fallback reason: %v; native histogram queries only: %v", leaves, reasons, native)
	require.Greater(t, leaves, *queriesFlag/2)
}

// isNondeterministic reports whether Prometheus' engine itself returns got, or varying results,
// when the query is repeated. The engine iterates over a map when it joins series, so sums of the
// joined series can differ in their last bits.
func isNondeterministic(q testQuery, e promql.QueryEngine, from storage.Queryable, got string) bool {
	all := map[string]bool{}
	for range 400 {
		all[q.run(e, from)] = true
		if all[got] {
			return true
		}
	}
	return len(all) > 1 // a small map does not produce every order, so the engine may never return got
}

// difference returns the first line that differs.
func difference(want, got string) string {
	a, b := strings.Split(want, "\n"), strings.Split(got, "\n")
	for i := range min(len(a), len(b)) {
		if a[i] != b[i] {
			return fmt.Sprintf("line %d\nwant %.600s\ngot  %.600s", i, a[i], b[i])
		}
	}
	return fmt.Sprintf("%d lines, not %d", len(b), len(a))
}

// replicated presents each series of a TSDB as the merge of two replicas. The second replica starts
// later and has different chunk boundaries.
type replicated struct{ storage.ChunkQueryable }

func (r replicated) ChunkQuerier(mint, maxt int64) (storage.ChunkQuerier, error) {
	q, err := r.ChunkQueryable.ChunkQuerier(mint, maxt)
	return replicatedQuerier{q}, err
}

type replicatedQuerier struct{ storage.ChunkQuerier }

func (q replicatedQuerier) Select(
	ctx context.Context, sorted bool, hints *storage.SelectHints, ms ...*labels.Matcher,
) storage.ChunkSeriesSet {
	return replicatedSet{q.ChunkQuerier.Select(ctx, sorted, hints, ms...)}
}

type replicatedSet struct{ storage.ChunkSeriesSet }

func (s replicatedSet) At() storage.ChunkSeries {
	one := s.ChunkSeriesSet.At()
	return samplemerge.ChunkSeries(one,
		storage.NewSeriesToChunkEncoder(samplemerge.Samples(one, begin+50*minute, math.MaxInt64)))
}
