package cores

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/duramendb/duramen/tenant/budget/admission"
	"github.com/duramendb/duramen/tenant/budget/readcost"
)

const (
	// turnLength is the time after which a query lets other queries and writes use its core.
	turnLength = time.Millisecond
	// maxHold is the time after which a query loses a core that it has not released. It then continues without
	// one. A query that blocks unexpectedly therefore cannot stall or deadlock the others.
	maxHold = 50 * time.Millisecond
	// callsPerCheck is the number of calls of Pace after which it reads the clock.
	callsPerCheck = 16
)

// Turn holds a core for the main goroutine of one query, while the process receives writes. Only that goroutine may
// call Take and Pace. All methods do nothing on a nil *Turn.
type Turn struct {
	scheduler *Scheduler
	queue     string
	cost      *readcost.Cost

	calls  int
	began  time.Time
	paused atomic.Bool // true if End was called after the latest call of Take

	mu      sync.Mutex
	release func()      // nil if no core is held
	expiry  *time.Timer // nil before the first turn
}

// NewTurn returns a Turn that holds no core yet. Queues share the cores equally. The turn ends whenever the query
// reports a wait to cost. If cost is nil, NewTurn returns nil.
func (s *Scheduler) NewTurn(queue string, cost *readcost.Cost) *Turn {
	if cost == nil {
		return nil
	}
	t := &Turn{scheduler: s, queue: queue, cost: cost}
	t.paused.Store(true)
	cost.OnWait(t.End)
	return t
}

// Pace is a cheap form of Take, which a query calls for each series.
func (t *Turn) Pace(ctx context.Context) {
	if t == nil {
		return
	}
	if t.calls++; t.calls%callsPerCheck == 0 || t.paused.Load() {
		t.Take(ctx)
	}
}

// Take waits for a core, unless the current turn has time left. It returns early if ctx is done.
func (t *Turn) Take(ctx context.Context) {
	if t == nil || !t.paused.Load() && time.Since(t.began) < turnLength {
		return
	}
	if t.scheduler.ReceivesWrites() {
		t.acquire(ctx)
	}
	t.began = time.Now()
	t.paused.Store(false)
}

func (t *Turn) acquire(ctx context.Context) {
	defer t.cost.Wait(readcost.Evaluation)() // This ends the current turn.
	release, err := t.scheduler.Acquire(ctx, admission.Request{Tenant: t.queue})
	if err != nil {
		return // The query checks ctx itself.
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	if t.release = release; t.expiry == nil {
		t.expiry = time.AfterFunc(maxHold, t.End)
	} else {
		t.expiry.Reset(maxHold)
	}
}

// End releases the core, if the query holds one. It is safe for concurrent use.
func (t *Turn) End() {
	if t == nil {
		return
	}
	t.paused.Store(true)
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.release != nil {
		t.expiry.Stop()
		t.release()
		t.release = nil
	}
}
