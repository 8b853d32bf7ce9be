// Package engine runs queries within the limits of the process and the tenant.
//
// It estimates the cost of a PromQL expression, waits for a concurrency slot, and evaluates the
// expression while tracking its memory. It also caches results and retries queries. The Query type
// holds all state of one query.
//
// A slot is the capacity to run one query, and determines its memory limit. A lane is a separate set
// of slots. API queries, rule queries and the pieces of each (see package split) have their own lanes.
//
// Package tiered provides the samples, package eval evaluates expressions over arrays, and package
// api serves HTTP.
package engine

import (
	"cmp"
	"context"
	"log/slog"
	"runtime"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/util/features"

	"github.com/duramendb/duramen/querier/activity"
	"github.com/duramendb/duramen/querier/eval/array"
	"github.com/duramendb/duramen/querier/eval/leaf"
	"github.com/duramendb/duramen/querier/metricusage"
	"github.com/duramendb/duramen/querier/resultcache"
	"github.com/duramendb/duramen/querier/split"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/cores"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
	"github.com/duramendb/duramen/tenant/budget/memory"
)

// Resources are the budgets and the optional dependencies that the process gives an Engine.
type Resources struct {
	// MemoryBytes is MemoryFraction converted to bytes. 0 means no limit.
	MemoryBytes int64
	// ResultCacheBytes is ResultCacheShare converted to bytes. 0 disables the result cache.
	ResultCacheBytes int64
	// RemoteReadConcurrentLimit limits concurrent remote reads. 0 means 10, as in Prometheus.
	RemoteReadConcurrentLimit int
	// SubqueryStep is the step of subqueries that do not specify one. As in Prometheus, it is the evaluation
	// interval of rules. 0 means one minute.
	SubqueryStep time.Duration
	// Usage records the metrics that queries read. If it is nil, nothing is recorded.
	Usage *metricusage.Recorder
	// Peers are the other queriers, which evaluate pieces of large queries. It is nil on a single node.
	Peers *split.Peers
	// Accounts is charged for the memory of queries. It may be nil.
	Accounts *memaccount.Accounts
	// Pressure reports how close the process is to its memory limit. It may be nil.
	Pressure func() memory.Pressure
	// Cores schedules the computation of queries. If it is nil, the Engine uses all cores and ignores writes.
	Cores *cores.Scheduler
}

// Engine holds the resources that all queries share. It is safe for concurrent use.
type Engine struct {
	cfg      Config
	res      Resources
	storage  *tiered.Storage
	limits   tenant.LimitsSource
	log      *slog.Logger
	metrics  *metrics
	parser   parser.Parser
	features features.Collector

	lane               // for API queries
	rules    lane      // for rule queries, which neither wait for API queries nor delay them
	reads    *slotPool // for remote reads
	guard    *memoryGuard
	activity *activity.Queries
	results  *resultcache.Cache // nil if the result cache is disabled
	buffers  leaf.Buffers
	pool     array.Pool

	splitter           *split.Splitter
	pieces, rulePieces lane // for the pieces of split API queries and rule queries
}

// New returns an Engine that reads from store. It starts no goroutine.
func New(
	cfg Config, res Resources, store *tiered.Storage, limits tenant.LimitsSource, now func() time.Time,
	log *slog.Logger, reg prometheus.Registerer,
) *Engine {
	res.SubqueryStep = cmp.Or(res.SubqueryStep, time.Minute)
	res.RemoteReadConcurrentLimit = cmp.Or(res.RemoteReadConcurrentLimit, 10)
	if res.Pressure == nil {
		res.Pressure = func() memory.Pressure { return memory.NoPressure }
	}
	if res.Cores == nil {
		res.Cores = cores.New(runtime.GOMAXPROCS(0))
	}
	promQL := cfg.NewParser()
	m := newMetrics(reg)
	e := &Engine{
		cfg: cfg, res: res, storage: store, limits: limits, log: log, metrics: m, parser: promQL,
		features: features.NewRegistry(),
		activity: activity.New(now),
	}
	promQL.RegisterFeatures(e.features)

	e.reads = newSlotPool("remote reads", res.RemoteReadConcurrentLimit, limits, m, m.reads)
	// With delayed name removal, series can collide across the whole time range.
	if res.ResultCacheBytes > 0 && !cfg.EnablePromQLDelayedNameRemoval {
		e.results = resultcache.New(res.ResultCacheBytes, m.resultsEvicted)
	}

	budgets := memory.QueryBudgetsFor(res.MemoryBytes)
	e.lane = e.newLane(cfg.MaxConcurrent, budgets.API,
		newSlotPool("queries", cfg.MaxConcurrent, limits, m, m.running),
		func(n int) *slotPool { return newSlotPool("large queries", n, limits, m, m.large) })
	rules := max(minRuleSlots, cfg.MaxConcurrent/ruleLaneDivisor)
	e.rules = e.newLane(rules, budgets.Rules, newRuleSlotPool(rules, m),
		func(n int) *slotPool { return newRuleSlotPool(n, m) })
	e.pieces = e.newPieceLane(cfg.MaxConcurrent, budgets.Pieces)
	e.rulePieces = e.newPieceLane(rules, budgets.RulePieces)
	e.rules.forRules, e.rulePieces.forRules = true, true
	e.pieces.forPieces, e.rulePieces.forPieces = true, true
	e.splitter = split.New(cfg.SplitSeries, res.Peers, e.EvaluatePiece, now, log, reg)
	e.guard = newMemoryGuard(e.memoryClasses.small, budgets.API, log, m.memoryAborts)
	return e
}

// newPromQLEngine returns a Prometheus engine that limits the memory that each query may use for
// samples. The argument bytes is that limit. If it is 0, only Config.MaxSamples applies.
func (e *Engine) newPromQLEngine(bytes int64, startTimestamps bool) *promql.Engine {
	return promql.NewEngine(promql.EngineOpts{
		Logger:                   e.log,
		MaxSamples:               sampleLimit(bytes, e.cfg.MaxSamples),
		Timeout:                  e.cfg.Timeout,
		LookbackDelta:            e.cfg.LookbackDelta,
		NoStepSubqueryIntervalFn: func(int64) int64 { return e.res.SubqueryStep.Milliseconds() },
		EnableAtModifier:         true,
		EnableNegativeOffset:     true,
		EnableDelayedNameRemoval: e.cfg.EnablePromQLDelayedNameRemoval,
		UseStartTimestamps:       startTimestamps,
		Parser:                   e.parser,
		FeatureRegistry:          e.features,
	})
}

// UsesStartTimestamps reports whether queries with the given context use start timestamps. They do
// if at least one of the queried tenants has the limit enabled.
func (e *Engine) UsesStartTimestamps(ctx context.Context) bool {
	scope, _ := tenant.ScopeFromContext(ctx) // Planning reports a missing tenant.
	return slices.ContainsFunc(scope.Tenants, func(id string) bool { return e.limits.For(id).StartTimestamps })
}

// Run aborts the largest query whenever the process nears its memory limit, until ctx is done.
func (e *Engine) Run(ctx context.Context) error { return e.guard.run(ctx) }

// Resources returns the argument of New, with its defaults.
func (e *Engine) Resources() Resources { return e.res }

// Activity returns the tracker of this process's running and recent queries.
func (e *Engine) Activity() *activity.Queries { return e.activity }

// Features returns the registry of the enabled PromQL features.
func (e *Engine) Features() features.Collector { return e.features }

// Queryable returns a Prometheus queryable for code that reads samples directly, without starting a
// Query. Such reads have no concurrency limit and no memory limit. Each querier reads the data of
// one tenant, which it takes from the context of its first call. The caller must check the warnings.
func (e *Engine) Queryable() storage.SampleAndChunkQueryable { return queryable{e} }

// queryable adapts an Engine to Prometheus' storage interface. Each querier that it returns counts
// as a separate query.
type queryable struct{ engine *Engine }

func (a queryable) Querier(mint, maxt int64) (storage.Querier, error) {
	return a.engine.NewQuery(Options{acceptsGaps: true}).Querier(mint, maxt)
}

func (a queryable) ChunkQuerier(mint, maxt int64) (storage.ChunkQuerier, error) {
	return a.engine.NewQuery(Options{acceptsGaps: true}).ChunkQuerier(mint, maxt)
}
