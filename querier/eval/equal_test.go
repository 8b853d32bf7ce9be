package eval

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

	"github.com/duramendb/duramen/chunkstore/codec/samplemerge"
	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/querier/eval/array"
	"github.com/duramendb/duramen/querier/eval/leaf"
	"github.com/duramendb/duramen/test/querytest"
	"github.com/duramendb/duramen/test/samples"
	"github.com/duramendb/duramen/test/testseed"
)

var queriesFlag = flag.Int("eval.queries", 2500, "number of random queries to compare with Prometheus' engine")

const lookback = 5 * time.Minute

// pool and buffers are shared by all queries of the tests. The tests therefore fail if data of an
// earlier query reaches a result.
var (
	pool    array.Pool
	buffers leaf.Buffers
)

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

// outcome describes one evaluation over arrays.
type outcome struct {
	text     string // as returned by testQuery.run
	fallback string // the reason why Prometheus' engine would have to evaluate the query again, or empty
	plan     *Plan
	reads    int // selections of series by leaves
}

// planFunc plans a statement in place of NewPlan.
type planFunc func(*parser.EvalStmt) *Plan

// runOverArrays is like run, but evaluates as much as possible with this package. plan may be nil.
func (q testQuery) runOverArrays(e promql.QueryEngine, from db, plan planFunc) outcome {
	return q.runSplit(e, from, plan, nil)
}

// runSplit is like runOverArrays, and sets leaf.Source.Split.
func (q testQuery) runSplit(
	e promql.QueryEngine, from db, plan planFunc, split func(context.Context, *leaf.Leaf, leaf.Source) error,
) (o outcome) {
	source := &withPlaceholders{}
	query, err := q.prepare(e, source)
	if err != nil {
		return outcome{text: "rejected: " + err.Error(), fallback: "rejected", plan: &Plan{}}
	}
	defer query.Close()
	stmt := query.Statement().(*parser.EvalStmt)
	mint, maxt := promql.FindMinMaxTime(stmt)
	chunks, err := from.ChunkQuerier(mint, maxt)
	if err != nil {
		return outcome{text: err.Error()}
	}
	defer chunks.Close()

	if plan == nil {
		plan = func(s *parser.EvalStmt) *Plan { return NewPlan(s, time.Minute) }
	}
	o.plan = plan(stmt)
	source.plan, source.open = o.plan, func() (storage.Querier, error) { return from.Querier(mint, maxt) }
	arrays := sourceOf(chunks, &budget{}, &o.reads)
	defer arrays.Arena.Release()
	selectAll := arrays.Select
	arrays.Split = split
	arrays.Select = func(w *rollup.Windows, ms []*labels.Matcher) (storage.ChunkSeriesSet, int64) {
		set, _ := selectAll(w, ms)
		return set, from.retentionStart()
	}

	r := &promql.Result{}
	switch m, err := o.plan.Evaluate(context.Background(), arrays, math.MaxInt); {
	case err != nil:
		r.Err = err
	case m == nil:
		r = query.Exec(context.Background())
	case q.step == 0:
		r.Value, r.Warnings = m.InstantResult(), m.Warnings
	default:
		floats, _ := m.Count()
		points, release := pool.Points(floats)
		defer release()
		r.Value, r.Warnings = m.RangeResult(points), m.Warnings
	}

	var again bool
	if o.fallback, again = array.FallbackReason(r.Err); !again && r.Err != nil {
		o.fallback = "error"
	}
	o.text = q.format(r)
	return o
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
	return strings.Join(lines, "\n") +
		querytest.WithoutSampleCount(fmt.Sprintf("\nwarnings %q infos %q", warnings, infos))
}

// db adds a sample querier to a chunk queryable.
type db struct{ storage.ChunkQueryable }

func (d db) Querier(mint, maxt int64) (storage.Querier, error) {
	q, err := d.ChunkQuerier(mint, maxt)
	return samples.Of(q, max(mint, d.retentionStart()), maxt), err
}

// expiring is a queryable whose samples before the time from have expired, but are still in its chunks.
type expiring struct {
	storage.ChunkQueryable
	from int64
}

func (d db) retentionStart() int64 {
	if e, ok := d.ChunkQueryable.(expiring); ok {
		return e.from
	}
	return math.MinInt64
}

// withPlaceholders is a queryable that serves the placeholders of a plan, and other
// selectors from the querier that open returns.
type withPlaceholders struct {
	plan *Plan
	open func() (storage.Querier, error)
}

func (p *withPlaceholders) Querier(int64, int64) (storage.Querier, error) {
	q, err := p.open()
	return placeholderQuerier{q, p.plan}, err
}

type placeholderQuerier struct {
	storage.Querier
	plan *Plan
}

func (q placeholderQuerier) Select(
	ctx context.Context, sorted bool, hints *storage.SelectHints, ms ...*labels.Matcher,
) storage.SeriesSet {
	if set := q.plan.Select(ms); set != nil {
		return set
	}
	return q.Querier.Select(ctx, sorted, hints, ms...)
}

// budget is an array.Budget that fails above its limit, unless the limit is 0.
type budget struct{ used, limit int64 }

var errBudget = errors.New("budget exceeded")

func (b *budget) HoldRow(lset labels.Labels, bytes int64) error {
	return b.Spend(int64(lset.ByteSize()) + bytes)
}

func (b *budget) Spend(bytes int64) error {
	if b.used += bytes; b.limit > 0 && b.used > b.limit {
		return errBudget
	}
	return nil
}

// sourceOf returns a Source that reads from q and has no CPU limit. It counts its selections in reads.
func sourceOf(q storage.ChunkQuerier, b *budget, reads *int) leaf.Source {
	return leaf.Source{
		Arena:      array.NewArena(&pool, b),
		AcquireCPU: func(context.Context) (func(), error) { return func() {}, nil },
		Buffers:    &buffers,
		Select: func(w *rollup.Windows, ms []*labels.Matcher) (storage.ChunkSeriesSet, int64) {
			*reads++
			mint, maxt := w.Times()
			hints := &storage.SelectHints{Start: mint, End: maxt, DisableTrimming: true}
			return q.Select(context.Background(), false, hints, ms...), math.MinInt64
		},
	}
}

// TestResultsMatchPrometheus checks that random queries have the same values, errors and annotations
// over arrays as with Prometheus' engine alone.
func TestResultsMatchPrometheus(t *testing.T) {
	covered := map[string]int{}
	for seed := range testseed.Each(t, 1, 15948527881811109318) {
		compareRandomQueries(t, rand.New(rand.NewPCG(seed, 0)), covered)
	}

	t.Logf("nodes in queries that returned series without the engine: %v", covered)
	for _, name := range []string{
		"leaf", "join", "group_left", "group_right", "and", "or", "unless", "scalar", "elementwise", "step-invariant",
		"aggregation sum", "aggregation avg", "aggregation max", "aggregation topk", "aggregation bottomk",
		"function histogram_quantile", "function label_replace", "function sort_desc", "function vector",
		"aggregation min", "aggregation count", "aggregation group", "aggregation stddev", "aggregation stdvar",
		"function histogram_count", "function histogram_sum", "function histogram_avg", "function sort",
	} {
		require.Positive(t, covered[name], name)
	}
}

// compareRandomQueries counts the nodes that contributed to a result in covered, by kind.
func compareRandomQueries(t *testing.T, r *rand.Rand, covered map[string]int) {
	one, stock := db{randomDB(t, r)}, newPrometheusEngine()
	fallbacks, varying := map[string]int{}, 0
	// The generator rarely applies these functions to an operand that gives a result over arrays.
	rare := slices.Repeat([]string{"histogram_count", "histogram_sum", "histogram_avg"}, 20)
	for i := range *queriesFlag + len(rare) {
		a := exprGenerator{r, r.IntN(4) == 0}
		q := testQuery{text: a.vector(r.IntN(4)), start: begin + r.Int64N(span)}
		if i >= *queriesFlag {
			q.text = rare[i-*queriesFlag] + a.pick("(sum by (ns) (native))", "(sum(rate(native[5m])))")
		}
		if q.end = q.start; r.IntN(4) > 0 {
			q.end, q.step = q.start+r.Int64N(3*hour), 1000*(1+r.Int64N(400))
			if i%8 == 0 { // Most series cover only a small part of this range, so their rows are sparse.
				q.start, q.end, q.step = q.start-10*hour, q.end+15*hour, q.step+5*minute
			}
			if r.IntN(20) == 0 { // a range with only one step
				q.end = q.start + r.Int64N(2)
			}
		}
		from := one
		if r.IntN(10) == 0 {
			from = db{replicated{one}}
		}

		want, got := q.run(stock, from), q.runOverArrays(stock, from, nil)
		if fallbacks[got.fallback]++; got.fallback != "" {
			// The engine evaluates the query again, so the response is right. The fallback must still have a cause.
			failed := strings.HasPrefix(want, "error")
			require.True(t, failed || got.fallback != "panic" && got.fallback != "error", "%+v\n%s", q, got.text)
			if !failed && got.fallback == "duplicate series" {
				fallbacks["needless"]++
			}
			continue
		}
		if strings.HasPrefix(got.text, "{") && len(got.plan.Parts) == 1 && got.plan.Parts[0].OverArrays() {
			got.plan.root.walk(func(n *node) { covered[kind(n)]++ })
		}
		if got.text != want {
			require.True(t, varies(q, stock, from, want), "%+v\n%s", q, difference(want, got.text))
			compareEachOperator(t, q, stock, from)
			varying++
		}
	}

	t.Logf("queries by fallback reason: %v; %d queries whose result varies in the engine", fallbacks, varying)
	require.Greater(t, fallbacks[""], *queriesFlag*3/4)
	require.LessOrEqual(t, fallbacks["needless"], 2+*queriesFlag/200)
}

// walk calls visit for n and all nodes below it.
func (n *node) walk(visit func(*node)) {
	if n != nil {
		visit(n)
		for _, operand := range n.operands {
			operand.walk(visit)
		}
	}
}

// kind names the operator of a node.
func kind(n *node) string {
	if n.leaf != nil {
		return "leaf"
	}
	if o, _ := array.ParseOperation(*n.expr); o != nil {
		return "elementwise"
	}
	switch e := (*n.expr).(type) {
	case *parser.StepInvariantExpr:
		return "step-invariant"
	case *parser.BinaryExpr:
		switch {
		case e.Op.IsSetOperator():
			return e.Op.String()
		case e.LHS.Type() != e.RHS.Type():
			return "scalar"
		case e.VectorMatching.Card == parser.CardManyToOne:
			return "group_left"
		case e.VectorMatching.Card == parser.CardOneToMany:
			return "group_right"
		}
		return "join"
	}
	return describe(*n.expr)
}

// varies reports whether Prometheus' engine returns something other than first when it repeats the
// query. Over several steps, the engine's operators return their series in the order of a map. That
// order changes the rounding of a sum above them, and the choice among equal values in topk.
func varies(q testQuery, e promql.QueryEngine, from storage.Queryable, first string) bool {
	for range 1000 {
		if q.run(e, from) != first {
			return true
		}
	}
	return false
}

// compareEachOperator checks a query that has several correct results. It removes the engine's
// randomness by comparing one node at a time: the engine receives the node's operands as arrays, in
// the same order as the node does. Both must then return the same bits.
func compareEachOperator(t *testing.T, q testQuery, e promql.QueryEngine, from db) {
	query, err := q.prepare(e, nil)
	require.NoError(t, err)
	defer query.Close()

	engineAtRoot := func(s *parser.EvalStmt) *Plan {
		p := planner{lookback: lookback.Milliseconds(), subqueryStep: minute}
		root := &node{expr: &s.Expr, grid: gridOf(s)}
		p.planOperator(root, false)
		root.operator = nil
		leaf.ShareReads(p.leaves)
		return &Plan{root: root}
	}
	NewPlan(query.Statement().(*parser.EvalStmt), time.Minute).root.walk(func(n *node) {
		if _, wraps := (*n.expr).(*parser.StepInvariantExpr); wraps || n.leaf == nil && n.operator == nil {
			return
		}
		part := testQuery{text: (*n.expr).String(), start: n.grid.Start, end: n.grid.End, step: n.grid.Step}
		got := part.runOverArrays(e, from, nil)
		if len(got.plan.Parts) != 1 || !got.plan.Parts[0].OverArrays() {
			return // The engine evaluates this node.
		}
		want := part.runOverArrays(e, from, engineAtRoot)
		if want.text != got.text {
			t.Fatalf("%+v\nin %+v\n%s", part, q, difference(want.text, got.text))
		}
	})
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
