package engine

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/prometheus/promql"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/tracing"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/admission"
	"github.com/duramendb/duramen/tenant/budget/readcost"
)

// queueFullRetryAfter is the Retry-After duration of a query that is rejected because its tenant's
// queue is full.
const queueFullRetryAfter = 5 * time.Second

// slotPool limits the number of concurrent queries. Each running query holds one concurrency slot,
// and a free slot goes to the waiting tenant with the fewest running queries. Queries that read
// object storage cannot take all slots, so that queries of recent samples continue if object
// storage hangs.
type slotPool struct {
	*admission.Semaphore
	name     string // the kind of queries, for error messages
	rejected prometheus.Counter
}

// acquire blocks until the query gets a concurrency slot. The slow argument must be true if the
// query reads object storage.
//
// It fails with errkind.Limited if the tenant's queue is full, errkind.Unavailable if the deadline
// of ctx expires, and errkind.Canceled if ctx is canceled.
func (p *slotPool) acquire(ctx context.Context, tenantID string, slow bool) (release func(), err error) {
	_, span := tracing.Start(ctx, "querier.wait_for_slot")
	defer span.End()
	defer readcost.Of(ctx).Wait(readcost.ConcurrencySlot)()

	release, err = p.Acquire(ctx, admission.Request{Tenant: tenantID, Slow: slow})
	var full *admission.QueueFullError
	switch {
	case err == nil:
		return release, nil
	case errors.As(err, &full):
		p.rejected.Inc()
		return nil, &errkind.Error{Kind: errkind.Limited, RetryAfter: queueFullRetryAfter, Err: fmt.Errorf(
			"queue is full: tenant %s has %d %s in the queue, and the limit is %d (max_queued_queries); %s",
			tenantID, full.Waiting, p.name, full.Limit, tenant.RaiseHint)}
	case errors.Is(err, context.DeadlineExceeded):
		return nil, errkind.New(errkind.Unavailable, "timed out in the queue for %s: %w", p.name, err)
	default:
		return nil, errkind.New(errkind.Canceled, "request canceled while waiting in the queue for %s: %w",
			p.name, context.Cause(ctx))
	}
}

// reservedSlots returns how many of n slots a busy tenant must leave to other tenants.
func reservedSlots(n int) int64 { return int64(min(max(1, n/8), n-1)) }

func newSlotPool(name string, n int, limits tenant.LimitsSource, m *metrics, running prometheus.Gauge) *slotPool {
	return &slotPool{name: name, rejected: m.queueFull, Semaphore: admission.New(admission.Config{
		Capacity: int64(n), Reserve: reservedSlots(n), LeastHeldFirst: true,
		MaxWaiting: func(tenantID string) int { return limits.For(tenantID).MaxQueuedQueries },
		Held:       running, Waiting: m.waiting, WaitSeconds: m.waitSeconds,
	})}
}

// memoryClasses holds the two per-query memory limits, for small and for large queries.
//
// Half of the query memory is divided among the regular concurrency slots, and the other half among
// a few large slots. Every query starts in a regular slot. A query that exceeds the small limit
// releases its slot, waits for a large slot and runs again. A query that exceeds the large limit is
// rejected. Large queries therefore wait for each other without blocking small queries.
type memoryClasses struct {
	small, large int64 // bytes per query; 0 means no limit
	largeSlots   int
}

func newMemoryClasses(memory int64, n int) memoryClasses {
	if memory <= 0 {
		return memoryClasses{}
	}
	largeSlots := max(1, n/8)
	return memoryClasses{small: memory / 2 / int64(n), large: memory / 2 / int64(largeSlots), largeSlots: largeSlots}
}

// lane holds the concurrency slots and memory limits for one class of queries. API queries and rule
// queries have separate lanes, so that neither class delays the other.
type lane struct {
	forPieces     bool
	forRules      bool
	isReduced     bool // see laneFor
	memoryClasses memoryClasses
	queries       *slotPool
	largeQueries  *slotPool
	// small and large hold the engines with the sample limit of each memory class. The key is true
	// for the engine that uses start timestamps.
	small, large map[bool]*promql.Engine
	// reduced holds the results of laneFor, by the number of steps of reduction.
	reduced *sync.Map
}

// newLane creates the concurrency and memory limits for one class of queries (API or rule queries).
// At most n queries run concurrently. The memory argument is the number of bytes that they may use
// together, or 0 for no limit.
func (e *Engine) newLane(n int, memory int64, queries *slotPool, large func(n int) *slotPool) lane {
	l := lane{memoryClasses: newMemoryClasses(memory, n), queries: queries, reduced: &sync.Map{}}
	l.large = e.newPromQLEngines(l.memoryClasses.large)
	l.small = l.large
	// Without a memory limit, large queries get no separate concurrency limit.
	if l.memoryClasses.small > 0 {
		l.small = e.newPromQLEngines(l.memoryClasses.small)
		// One tenant must not block the large queries of all others. A pool of one slot therefore gets a
		// second slot, which only another tenant can take. The budget does not cover that slot, so the
		// check of the memory pressure protects the process.
		l.largeQueries = large(max(2, l.memoryClasses.largeSlots))
	}
	return l
}

// laneFor returns l with the memory limits for a query of the given tenants. If an account is smaller than
// the default, the limits shrink in proportion, so that its tenant can still run as many queries.
func (e *Engine) laneFor(l *lane, tenants []string) *lane {
	fraction := 1.0
	for _, id := range tenants {
		fraction = min(fraction, e.res.Accounts.Fraction(id))
	}
	if fraction == 1 || l.memoryClasses.small == 0 {
		return l
	}

	// Each limit needs its own Prometheus engines, so round down to a few distinct limits.
	const stepsPerHalving = 4
	steps := math.Ceil(-stepsPerHalving * math.Log2(fraction))
	found, ok := l.reduced.Load(steps)
	if !ok {
		reduce := func(bytes int64) int64 { return max(1, int64(float64(bytes)*math.Exp2(-steps/stepsPerHalving))) }
		r := *l
		r.isReduced = true
		r.memoryClasses.small, r.memoryClasses.large = reduce(l.memoryClasses.small), reduce(l.memoryClasses.large)
		r.small, r.large = e.newPromQLEngines(r.memoryClasses.small), e.newPromQLEngines(r.memoryClasses.large)
		found, _ = l.reduced.LoadOrStore(steps, &r)
	}
	return found.(*lane) //nolint:forcetypeassert // The map holds only lanes.
}

// newPromQLEngines returns one engine without start timestamps and one with them.
func (e *Engine) newPromQLEngines(bytes int64) map[bool]*promql.Engine {
	return map[bool]*promql.Engine{false: e.newPromQLEngine(bytes, false), true: e.newPromQLEngine(bytes, true)}
}
