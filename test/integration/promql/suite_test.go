package promql

import (
	"context"
	"path"
	"regexp"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/promqltest"
	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/querier/engine"
	"github.com/duramendb/duramen/tenant"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// settings are the differences between a stack and the default configuration.
type settings struct {
	// startTimestamps disables the evaluation over arrays.
	startTimestamps bool
	// delayedNames matches the expressions that run with delayed name removal, which also disables arrays. It may
	// be nil.
	delayedNames *regexp.Regexp
	split        bool
	// headOnly omits the flush of the older samples, which saves the time for writing blocks.
	headOnly bool
}

// forScript adds the settings that an upstream script needs. The scripts assume delayed name removal, but few
// expectations depend on it.
func (s settings) forScript(name string) settings {
	s.startTimestamps = s.startTimestamps || name == "start_timestamps.test"
	pattern, ok := map[string]string{
		"name_label_dropping.test": ".",
		// The expected annotations contain the metric name.
		"histograms.test":        `^histogram_.*\bseries\b`,
		"native_histograms.test": `^histogram_(quantile|fraction).*\b(histogram_nan|myHistogram\d|mixedHistogram)\b`,
		// The set operator must see the type and unit labels that the addition removes.
		"type_and_unit.test": `\+ 1\) (and|or) http_requests_total`,
	}[name]
	if ok && s.delayedNames == nil {
		s.delayedNames = regexp.MustCompile(pattern)
	}
	return s
}

// TestUpstreamSuite checks that Duramen has the same PromQL semantics as Prometheus. It runs the
// upstream test scripts like API queries, on samples stored in both the head and the bucket.
// With -short, it makes one pass over the head.
func TestUpstreamSuite(t *testing.T) {
	t.Run("arrays", func(t *testing.T) {
		got := runScripts(t, settings{headOnly: testing.Short()})
		require.Greater(t, got.evaluations["all"], got.evaluations["none"], "most queries must use arrays")
		require.Positive(t, got.evaluations["part"])
	})
	if testing.Short() {
		return
	}
	// A query is divided by time at the end of its blocks, and by series only after that time.
	for name, headOnly := range map[string]bool{"split with blocks": false, "split without blocks": true} {
		t.Run(name, func(t *testing.T) {
			got := runScripts(t, settings{split: true, headOnly: headOnly})
			require.Greater(t, got.pieces["local"], 100.0)
			require.Greater(t, got.pieces["remote"], 100.0)
			require.Zero(t, got.pieces["failed"])
		})
	}
	t.Run("prometheus engine", func(t *testing.T) {
		runScripts(t, settings{startTimestamps: true, delayedNames: regexp.MustCompile(".")})
	})
}

// runScripts runs all upstream scripts.
func runScripts(t *testing.T, set settings) *totals {
	sum := &totals{evaluations: map[string]float64{}, pieces: map[string]float64{}}
	promqltest.RunBuiltinTestsWithStorage(t, scriptEngine{}, func(t testing.TB) storage.Storage {
		return newStack(t, set.forScript(path.Base(t.Name())), sum)
	})
	t.Logf("evaluations by their use of arrays: %v; pieces: %v", sum.evaluations, sum.pieces)
	if !set.headOnly {
		require.Positive(t, sum.bucketReads.Load(), "the scripts must read chunks from the bucket")
	}
	return sum
}

// totals counts the work of all stacks, to prove that the scripts reach the code under test.
type totals struct {
	bucketReads         atomic.Int64
	evaluations, pieces map[string]float64 // by the value of the metric's first label
}

func (s *totals) add(t testing.TB, metrics prometheus.Gatherer) {
	families, err := metrics.Gather()
	require.NoError(t, err)
	sums := map[string]map[string]float64{
		"duramen_querier_evaluations_total": s.evaluations, "duramen_querier_pieces_total": s.pieces,
	}
	for _, family := range families {
		if sum, ok := sums[family.GetName()]; ok {
			for _, m := range family.GetMetric() {
				sum[m.GetLabel()[0].GetValue()] += m.GetCounter().GetValue()
			}
		}
	}
}

// scriptEngine runs each query on the querier of the script's stack, in the same way as the HTTP API.
type scriptEngine struct{}

func (scriptEngine) NewInstantQuery(
	ctx context.Context, from storage.Queryable, opts promql.QueryOpts, qs string, ts time.Time,
) (promql.Query, error) {
	return from.(*stack).admit(ctx, qs, func(ctx context.Context, q *engine.Query) (promql.Query, error) {
		return q.NewInstantQuery(ctx, opts, qs, ts)
	})
}

func (scriptEngine) NewRangeQuery(
	ctx context.Context, from storage.Queryable, opts promql.QueryOpts, qs string, start, end time.Time,
	step time.Duration,
) (promql.Query, error) {
	return from.(*stack).admit(ctx, qs, func(ctx context.Context, q *engine.Query) (promql.Query, error) {
		return q.NewRangeQuery(ctx, opts, qs, start, end, step)
	})
}

// admit waits for a concurrency slot, and prepares a query that holds the slot until it is closed.
func (s *stack) admit(
	ctx context.Context, expr string, prepare func(context.Context, *engine.Query) (promql.Query, error),
) (promql.Query, error) {
	ctx = tenant.WithID(ctx, tenantID)
	q := s.querier
	if s.delayed != nil && s.settings.delayedNames.MatchString(expr) {
		q = s.delayed
	}
	state := q.NewQuery(engine.Options{CarriesWarnings: true})
	if err := state.Admit(ctx, tenantID); err != nil {
		return nil, err
	}
	query, err := prepare(ctx, state)
	if err != nil {
		state.Release()
		return nil, err
	}
	return admittedQuery{query, state}, nil
}

type admittedQuery struct {
	promql.Query

	state *engine.Query
}

func (q admittedQuery) Exec(ctx context.Context) *promql.Result {
	return q.Query.Exec(tenant.WithID(ctx, tenantID))
}

func (q admittedQuery) Close() {
	q.Query.Close()
	q.state.Release()
}
