package engine

import (
	"context"
	"fmt"
	"log/slog"
	"math"
	"runtime/debug"
	runtimemetrics "runtime/metrics"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/duramendb/duramen/chunkstore/budget"
	"github.com/duramendb/duramen/tenant"
)

const (
	// memoryCheckInterval is how often the memory of the process is read while queries are evaluated: an engine can take
	// a hundred megabytes in this time. Reading it costs a microsecond or two.
	memoryCheckInterval = 10 * time.Millisecond
	// collections is how many garbage collections it takes until the memory of a query that was ended is free: one may be
	// under way.
	collections = 2
)

// guard ends the largest query when the process comes near its memory limit, for what no estimate foresees.
type guard struct {
	spared int64 // bytes that each query may hold
	log    *slog.Logger
	ended  prometheus.Counter
	begun  chan struct{} // has an element when evaluations have begun since the last reading

	mu      sync.Mutex
	running map[*evaluation]struct{}
}

// evaluation is one execution of a query by the engine.
type evaluation struct {
	cost   *cost
	leaves *leaves      // nil when the engine evaluates all
	held   atomic.Int64 // bytes, by what was selected so far
	tenant string
	end    context.CancelCauseFunc
}

// errEnded is the cause of the context of a query that the guard has ended.
type errEnded struct{ used, limit, weight int64 }

func (e errEnded) Error() string {
	return fmt.Sprintf("the query was ended because the process has %d bytes of memory in use, its memory limit is %d, and no other "+
		"query may take as much, up to %d bytes: ask for fewer series, a shorter range or a longer step", e.used, e.limit, e.weight)
}

func newGuard(spared int64, log *slog.Logger, ended prometheus.Counter) *guard {
	return &guard{
		spared: spared, log: log, ended: ended, begun: make(chan struct{}, 1), running: map[*evaluation]struct{}{},
	}
}

// enter registers an evaluation until leave is called. The context that it returns ends with errEnded when the guard ends it.
func (g *guard) enter(ctx context.Context, e *evaluation) (_ context.Context, leave func()) {
	e.tenant, _ = tenant.FromContext(ctx)
	ctx, e.end = context.WithCancelCause(ctx)
	g.mu.Lock()
	g.running[e] = struct{}{}
	g.mu.Unlock()
	select {
	case g.begun <- struct{}{}:
	default:
	}
	return ctx, func() {
		g.mu.Lock()
		delete(g.running, e)
		g.mu.Unlock()
		e.end(nil)
	}
}

// weight is how many bytes the evaluation may come to hold: what it has selected, and for each series a sample at each step.
// Where each step may have series of its own, the engine reserves as much for each.
func (e *evaluation) weight() int64 {
	held := e.held.Load()
	steps := float64(e.cost.steps)
	series := float64(held/seriesBytes + 1)
	if e.cost.seriesPerStep {
		series *= steps
	}
	return int64(min(float64(held)+series*steps*sampleBytes, 1<<60))
}

// run watches the memory of the process while queries are evaluated, until ctx ends.
func (g *guard) run(ctx context.Context) error {
	limit := processLimit()
	tick := time.NewTicker(memoryCheckInterval)
	defer tick.Stop()
	var settled uint64 // the collection by which the last query that was ended is gone
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-g.begun:
		}
		for busy := true; busy; {
			select {
			case <-ctx.Done():
				return ctx.Err()
			case <-tick.C:
			}
			m := readProcessMemory()
			if m.nearLimit(limit) && m.collected >= settled && g.endLargest(m.used, limit) {
				settled = m.collected + collections
			}
			g.mu.Lock()
			busy = len(g.running) > 0
			g.mu.Unlock()
		}
	}
}

// endLargest ends the evaluation with the largest weight. It reports whether there was one that holds more than each may.
func (g *guard) endLargest(used, limit int64) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	var largest *evaluation
	most := g.spared
	for e := range g.running {
		if w := e.weight(); w > most {
			largest, most = e, w
		}
	}
	if largest == nil {
		return false
	}
	delete(g.running, largest)
	largest.end(errEnded{used, limit, most})
	g.ended.Inc()
	g.log.Warn("query aborted: process near its memory limit", "tenant", largest.tenant, "used_bytes", used,
		"limit_bytes", limit, "query_bytes", most)
	return true
}

// processMemory is the memory of the process as Go's runtime counts it, in bytes.
type processMemory struct {
	used, live int64  // from the system; reachable at the last collection
	collected  uint64 // collections so far
}

// nearLimit reports that the process needs more than its limit, or will: garbage is collected all the time by then. The runtime
// keeps to the limit within a few percent where it can.
func (m processMemory) nearLimit(limit int64) bool {
	return m.used > limit/32*33 || m.live > limit/10*9
}

func readProcessMemory() processMemory {
	s := []runtimemetrics.Sample{
		{Name: "/memory/classes/total:bytes"},
		{Name: "/memory/classes/heap/released:bytes"},
		{Name: "/gc/heap/live:bytes"},
		{Name: "/gc/cycles/total:gc-cycles"},
	}
	runtimemetrics.Read(s)
	return processMemory{int64(s[0].Value.Uint64() - s[1].Value.Uint64()), int64(s[2].Value.Uint64()), s[3].Value.Uint64()}
}

// processLimit returns the limit that the runtime keeps to, or, without one, nine tenths of what the process may use.
func processLimit() int64 {
	if limit := debug.SetMemoryLimit(-1); limit < math.MaxInt64 {
		return limit
	}
	limit, _ := budget.MemoryLimit()
	return limit / 10 * 9
}
