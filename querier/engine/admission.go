package engine

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/prometheus/promql"

	"github.com/duramendb/duramen/internal/admission"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/readcost"
	"github.com/duramendb/duramen/internal/tracing"
	"github.com/duramendb/duramen/tenant"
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
		owner := tenantID
		if tenant.ValidateID(tenantID) == nil { // See Query.Admit for other names.
			owner = "tenant " + tenantID
		}
		return nil, &errkind.Error{Kind: errkind.Limited, RetryAfter: queueFullRetryAfter, Err: fmt.Errorf(
			"queue is full: %s has %d %s in the queue, and the limit is %d (max_queued_queries); %s",
			owner, full.Waiting, p.name, full.Limit, tenant.RaiseHint)}
	case errors.Is(err, context.DeadlineExceeded):
		return nil, errkind.New(errkind.Unavailable, "timed out in the queue for %s: %w", p.name, err)
	default:
		return nil, errkind.New(errkind.Canceled, "request canceled while waiting in the queue for %s: %w",
			p.name, context.Cause(ctx))
	}
}

// reservedSlots returns how many of n slots a busy tenant must leave to other tenants.
func reservedSlots(n int) int64 { return int64(min(max(1, n/8), n-1)) }

func newSlotPool(name string, n int, limits Limits, m *metrics, running prometheus.Gauge) *slotPool {
	return &slotPool{name: name, rejected: m.queueFull, Semaphore: admission.New(admission.Config{
		Capacity: int64(n), Reserve: reservedSlots(n), LeastHeldFirst: true,
		MaxWaiting: func(tenantID string) int { return limits.MaxQueuedQueries(tenantID) },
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
	memoryClasses memoryClasses
	queries       *slotPool
	largeQueries  *slotPool
	// small and large hold the engines with the sample limit of each memory class. The key is true
	// for the engine that uses start timestamps.
	small, large map[bool]*promql.Engine
}

// newLane creates the concurrency and memory limits for one class of queries (API or rule queries).
// At most n queries run concurrently. The memory argument is the number of bytes that they may use
// together, or 0 for no limit.
func (e *Engine) newLane(n int, memory int64, queries *slotPool, large func(n int) *slotPool) lane {
	l := lane{memoryClasses: newMemoryClasses(memory, n), queries: queries}
	l.large = e.newPromQLEngines(l.memoryClasses.large)
	l.small = l.large
	// Without a memory limit, large queries get no separate concurrency limit.
	if l.memoryClasses.small > 0 {
		l.small = e.newPromQLEngines(l.memoryClasses.small)
		l.largeQueries = large(l.memoryClasses.largeSlots)
	}
	return l
}

// newPromQLEngines returns one engine without start timestamps and one with them.
func (e *Engine) newPromQLEngines(bytes int64) map[bool]*promql.Engine {
	return map[bool]*promql.Engine{false: e.newPromQLEngine(bytes, false), true: e.newPromQLEngine(bytes, true)}
}

// slot is one query's place among the limited number of queries that may run concurrently. The
// query's memory limit depends on the type of slot that it holds. A slot is not safe for concurrent
// use.
type slot struct {
	lane        *lane
	tenantID    string
	slow, large bool
	// Nil while no slot is held; a query that was not admitted takes a slot only when it becomes
	// large.
	releaseFunc func()
}

// release gives up the query's concurrency slot, so that another query can run. It does nothing if
// no slot is held.
func (p *slot) release() {
	if p.releaseFunc != nil {
		p.releaseFunc()
	}
}

// memoryLimit returns the number of bytes that the query may hold, or 0 if there is no limit. The
// receiver may be nil.
func (p *slot) memoryLimit() int64 {
	switch {
	case p == nil:
		return 0
	case p.large:
		return p.lane.memoryClasses.large
	default:
		return p.lane.memoryClasses.small
	}
}

// exchange releases the query's concurrency slot and then waits for a slot of a different kind. The
// "slow" argument requests a slot for a query that reads object storage. The "large" argument
// requests a slot with the higher memory limit.
func (p *slot) exchange(ctx context.Context, slow, large bool) (err error) {
	p.release()
	pool := p.lane.queries
	if large {
		pool = p.lane.largeQueries
	}
	p.slow, p.large = slow, large
	p.releaseFunc, err = pool.acquire(ctx, p.tenantID, slow)
	return err
}
