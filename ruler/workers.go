package ruler

import (
	"context"
	"errors"
	"time"

	"github.com/duramendb/duramen/internal/admission"
)

// These constants control the worker goroutines of a rule group. A worker starts when an evaluation
// is due. If one rule takes longer than handOffDelay, another worker starts, up to maxWorkers, so
// that the group's other rules can continue.
//
// An idle group has no goroutine, because 10,000 idle goroutines would use 40 MB.
const (
	handOffDelay = time.Second
	maxWorkers   = 4
)

// start evaluates the rule group in the background until the group is stopped or deleted, and then
// calls the done callback once. Use the stop method to stop the group. Canceling ctx is not enough,
// because no goroutine watches ctx between evaluations.
func (g *group) start(ctx context.Context, done func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	ctx, g.cancel = context.WithCancel(ctx)
	g.timer = time.AfterFunc(0, func() {
		if g.work(ctx) {
			done()
		}
	})
}

// stop stops the group and cancels its running evaluations. It does not wait for them to return.
func (g *group) stop() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.stopped = true
	g.cancel()
	g.timer.Reset(0)
}

// work is the loop of a worker goroutine. It evaluates the group's rules until none is ready to
// run. It returns true if the group has stopped and this was its last worker.
func (g *group) work(ctx context.Context) (last bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.exited || g.workers == maxWorkers {
		return false
	}

	g.workers++
	for !g.stopped && !g.preparing && ctx.Err() == nil {
		e, prepare, wake := g.plan()
		if prepare != nil {
			g.preparing = true
			prepare(ctx)
			g.preparing = false
			continue
		}
		if e == nil {
			if !wake.IsZero() {
				g.timer.Reset(wake.Sub(g.now()))
			}
			break
		}

		evalCtx, cancel := context.WithCancel(ctx)
		e.task.cancel = cancel
		g.mu.Unlock()
		out := g.acquireAndRun(evalCtx, e)
		cancel()
		g.mu.Lock()
		g.finish(e, out)
	}
	g.workers--

	if g.stopped = g.stopped || ctx.Err() != nil; !g.stopped || g.workers > 0 {
		return false
	}
	g.exited = true
	g.timer.Stop()
	g.cancel()
	g.summarize()
	for _, t := range g.tasks {
		t.results.release()
	}
	g.superseded.Release()
	g.memory.Release()
	g.inputMemory.Release()
	return true
}

// acquireAndRun waits until the ruler's concurrency limit admits the evaluation, and then runs it.
func (g *group) acquireAndRun(ctx context.Context, e *evaluation) (out outcome) {
	if e.skip == nil {
		release, err := g.crashes.Admit(ctx, &e.work)
		if err != nil {
			return outcome{retry: err}
		}
		defer release()
	}

	limiter := g.evalLimiter
	if e.throttled {
		limiter = g.throttledLimiter
		g.armHandOff() // A throttled rule may wait for a long time, and must not delay the other rules.
	}

	release, err := limiter.Acquire(ctx, admission.Request{Tenant: g.tenant})
	if err != nil {
		return outcome{retry: err}
	}
	defer release()
	g.armHandOff()
	if e.skip != nil {
		return e.run(ctx)
	}
	g.track(e.work, func() bool {
		out = e.run(ctx)
		// After another retryable error, the rule may not have read its samples.
		return !e.writeOnly && (out.retry == nil || errors.Is(out.retry, errTimeout))
	})
	return out
}

// armHandOff schedules another worker goroutine to start after handOffDelay, so that a slow rule
// does not block the other rules of the group.
func (g *group) armHandOff() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.timer.Reset(handOffDelay)
}
