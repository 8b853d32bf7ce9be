package engine

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/duramendb/duramen/querier/eval"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/memory"
)

const (
	// memoryCheckInterval is how often the guard reads the memory usage of the process while
	// queries run. A query can allocate about 100 MB in this time. One reading takes 1 to 2
	// microseconds.
	memoryCheckInterval = 10 * time.Millisecond
	// gcCyclesToFree is the number of garbage collections after which the memory of an aborted
	// query is free. It is 2 because one collection may already be in progress.
	gcCyclesToFree = 2
)

// memoryGuard aborts the largest query when the process nears its memory limit. It is a last resort
// for queries that use more memory than was estimated for them.
type memoryGuard struct {
	minWeight int64 // queries of up to this weight are never aborted
	budget    int64 // of all API queries; 0 if there is none
	log       *slog.Logger
	aborts    prometheus.Counter
	started   chan struct{} // signals to run that an evaluation has started

	mu      sync.Mutex
	running map[*evaluation]struct{}
}

// evaluation is one execution of a query.
type evaluation struct {
	// plan and querier are nil if the Prometheus engine evaluates the query alone.
	plan    *eval.Plan
	querier *Querier
	// orderSensitive holds the aggregations that prevent caching unless the plan checks them.
	orderSensitive map[*parser.AggregateExpr]bool
	// whole is the statement with all steps of the query. It is nil unless only a range of them is evaluated.
	whole *parser.EvalStmt

	// remainder is the cost of the part that the Prometheus engine evaluates. It is nil until the engine starts.
	remainder *cost

	cost   *cost
	held   atomic.Int64 // bytes of the series selected so far
	tenant string
	cancel context.CancelCauseFunc
	// leastLive is the lowest live memory of the process during the evaluation, or 0 before the first
	// reading. The mutex of the guard protects it.
	leastLive int64
}

// abortedError is the cancellation cause (see context.Cause) of a query that was aborted to free
// memory.
type abortedError struct{ used, limit, weight int64 }

func (e abortedError) Error() string {
	return fmt.Sprintf("query aborted: the process uses %d bytes of memory, its limit is %d, and this was the "+
		"largest query (up to %d bytes); select fewer series, reduce the range or increase the step, or the "+
		"operator can add memory", e.used, e.limit, e.weight)
}

func newMemoryGuard(minWeight, budget int64, log *slog.Logger, aborts prometheus.Counter) *memoryGuard {
	return &memoryGuard{
		minWeight: minWeight,
		budget:    budget,
		log:       log,
		aborts:    aborts,
		started:   make(chan struct{}, 1),
		running:   map[*evaluation]struct{}{},
	}
}

// enter registers a running query with the memory guard, which may abort it if the process nears
// its memory limit. An abort cancels the returned context with an abortedError. The caller must
// call leave when the query ends.
func (g *memoryGuard) enter(ctx context.Context, e *evaluation) (_ context.Context, leave func()) {
	scope, _ := tenant.ScopeFromContext(ctx)
	e.tenant = scope.Name()
	ctx, e.cancel = context.WithCancelCause(ctx)

	g.mu.Lock()
	g.running[e] = struct{}{}
	g.mu.Unlock()
	select {
	case g.started <- struct{}{}:
	default:
	}

	return ctx, func() {
		g.mu.Lock()
		delete(g.running, e)
		g.mu.Unlock()
		e.cancel(nil)
	}
}

// weight returns an upper estimate of the memory that a PromQL evaluation may use, in bytes. It
// counts the selected series, plus one sample per series and step.
func (e *evaluation) weight() int64 {
	held := e.held.Load()
	steps := float64(e.cost.steps)
	series := float64(held/seriesBytes + 1)
	// If every step can create new series, the Prometheus engine reserves a full row of samples for
	// each of them.
	if e.cost.seriesPerStep {
		series *= steps
	}
	return int64(min(float64(held)+series*steps*sampleBytes, 1<<60))
}

// run monitors the memory of the process while any evaluation is running. It returns when ctx is
// done.
func (g *memoryGuard) run(ctx context.Context) error {
	limit := memory.CurrentGoLimit()
	tick := time.NewTicker(memoryCheckInterval)
	defer tick.Stop()
	var settled uint64 // the GC cycle by which the last aborted query is freed
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-g.started:
		}

		for busy := true; busy; {
			select {
			case <-ctx.Done():
				return ctx.Err()
			case <-tick.C:
			}
			m := memory.ReadUsage()
			if m.Collections >= settled &&
				(nearLimit(m, limit) && g.abortLargest(m.Held, limit) || g.abortRunaway(m, limit)) {
				settled = m.Collections + gcCyclesToFree
			}
			g.mu.Lock()
			busy = len(g.running) > 0
			g.mu.Unlock()
		}
	}
}

// abortLargest aborts the running query with the highest estimated memory use, and reports whether
// it aborted one. Small queries, estimated at g.minWeight bytes or less, are never aborted.
func (g *memoryGuard) abortLargest(used, limit int64) bool {
	g.mu.Lock()
	defer g.mu.Unlock()

	var largest *evaluation
	maxWeight := g.minWeight
	for e := range g.running {
		if w := e.weight(); w > maxWeight {
			largest, maxWeight = e, w
		}
	}
	if largest == nil {
		return false
	}

	g.abort(largest, abortedError{used, limit, maxWeight})
	return true
}

// abortRunaway aborts the largest query that can explain an unusual growth of the live memory since its
// start, and reports whether there was one.
//
// The Prometheus engine reserves a whole row for a series with a single sample, and does not count that
// memory. Only the samples show whether a query has many such series.
func (g *memoryGuard) abortRunaway(m memory.Usage, limit int64) bool {
	g.mu.Lock()
	defer g.mu.Unlock()

	var largest *evaluation
	for e := range g.running {
		e.leastLive = min(cmp.Or(e.leastLive, m.Live), m.Live)
		allowed := 2 * g.budget // This exceeds the slots of all lanes together.
		if e.cost.seriesPerStep {
			allowed = g.budget / 2 // The memory can double before the next reading, without any stored series.
		}
		if g.budget > 0 && min(e.weight(), m.Live-e.leastLive) > allowed &&
			(largest == nil || e.weight() > largest.weight()) {
			largest = e
		}
	}
	if largest != nil {
		g.abort(largest, abortedError{m.Held, limit, largest.weight()})
	}
	return largest != nil
}

// abort cancels an evaluation. The caller must hold g.mu.
func (g *memoryGuard) abort(e *evaluation, cause abortedError) {
	delete(g.running, e)
	e.cancel(cause)
	g.aborts.Inc()
	g.log.Warn("query aborted to free memory", "tenant", e.tenant, "used_bytes", cause.used,
		"limit_bytes", cause.limit, "query_bytes", cause.weight)
}

// nearLimit reports whether the process is running out of memory. That is the case if live memory
// exceeds 90% of limit, where the garbage collector runs continuously. It is also the case if total
// usage exceeds limit by more than about 3%. This margin allows for the inaccuracy of the Go
// runtime's memory limit.
func nearLimit(m memory.Usage, limit int64) bool { return m.Held > limit/32*33 || m.Live > limit/10*9 }
