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
)

// retryQueued is how long a client waits before it sends again what its tenant's full queue did not take.
const retryQueued = 5 * time.Second

// permits bound how many queries run at a time. The next one is for the tenant with the fewest running. Queries that need the
// store are slow: when it hangs, those over recent samples go on.
type permits struct {
	*admission.Semaphore
	what    string // that runs, for errors
	refused prometheus.Counter
}

// acquire waits for a permit until ctx ends. A tenant with too many that wait already gets an error of kind Limited. A wait that
// ends without a permit is Unavailable, or Canceled when the client went away.
func (p *permits) acquire(ctx context.Context, tenantID string, slow bool) (release func(), err error) {
	_, span := tracing.Start(ctx, "querier.wait_for_permit")
	defer span.End()
	defer readcost.Of(ctx).Wait(readcost.ConcurrencySlot)()
	release, err = p.Acquire(ctx, admission.Request{Tenant: tenantID, Slow: slow})
	var full *admission.QueueFullError
	switch {
	case err == nil:
		return release, nil
	case errors.As(err, &full):
		p.refused.Inc()
		return nil, &errkind.Error{Kind: errkind.Limited, RetryAfter: retryQueued, Err: fmt.Errorf(
			"tenant %s has %d %s waiting for their turn; the limit max_queued_queries is %d",
			tenantID, full.Waiting, p.what, full.Limit)}
	case errors.Is(err, context.DeadlineExceeded):
		return nil, errkind.New(errkind.Unavailable, "timed out while waiting for other %s to end: %w", p.what, err)
	default:
		return nil, errkind.New(errkind.Canceled, "canceled while waiting for other %s to end: %w", p.what, context.Cause(ctx))
	}
}

func newPermits(what string, n int, limits Limits, m *metrics, running prometheus.Gauge) *permits {
	return &permits{what: what, refused: m.queueFull, Semaphore: admission.New(admission.Config{
		Capacity: int64(n), Reserve: int64(n / 8), LeastHeldFirst: true,
		MaxWaiting: func(tenantID string) int { return limits.MaxQueuedQueries(tenantID) },
		Held:       running, Waiting: m.waiting, WaitSeconds: m.waitSeconds,
	})}
}

// memoryClasses bound what a query holds in memory. All queries begin small: half of the memory for queries is divided among all
// permits. One that turns out to need more gives its permit back, waits for one of a few large ones, among which the other half
// is divided, and is carried out again. What is too much for that is refused. So however many large queries there are, they take
// turns, and small ones go on beside them.
type memoryClasses struct {
	small, large int64 // bytes; 0 is no bound
	largePermits int
}

func newMemoryClasses(memory int64, n int) memoryClasses {
	if memory <= 0 {
		return memoryClasses{}
	}
	few := max(1, n/8)
	return memoryClasses{small: memory / 2 / int64(n), large: memory / 2 / int64(few), largePermits: few}
}

// lane is where queries wait for one another, and what memory they have together.
type lane struct {
	memoryClasses memoryClasses
	queries       *permits
	largeQueries  *permits
	small, large  *promql.Engine // by the memory class of a query
}

// newLane returns one for n queries at a time. Without a bound of memory there is one class of them.
func (e *Engine) newLane(n int, memory int64, queries *permits, large func(n int) *permits) lane {
	l := lane{memoryClasses: newMemoryClasses(memory, n), queries: queries}
	l.large = e.newPromQLEngine(l.memoryClasses.large)
	l.small = l.large
	if l.memoryClasses.small > 0 {
		l.small = e.newPromQLEngine(l.memoryClasses.small)
		l.largeQueries = large(l.memoryClasses.largePermits)
	}
	return l
}

// permit is the permit of a query and the memory that goes with it. It is for one goroutine.
type permit struct {
	lane        *lane
	tenantID    string
	slow, large bool
	release     func() // nil for a caller that is not bounded until its query is large
}

func (p *permit) giveBack() {
	if p.release != nil {
		p.release()
	}
}

// bytes returns what the query may hold; 0 is no bound.
func (p *permit) bytes() int64 {
	switch {
	case p == nil:
		return 0
	case p.large:
		return p.lane.memoryClasses.large
	default:
		return p.lane.memoryClasses.small
	}
}

// exchange changes the permit for another. The query holds none while it waits.
func (p *permit) exchange(ctx context.Context, slow, large bool) (err error) {
	p.giveBack()
	from := p.lane.queries
	if large {
		from = p.lane.largeQueries
	}
	p.slow, p.large = slow, large
	p.release, err = from.acquire(ctx, p.tenantID, slow)
	return err
}
