package ruler

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/duramendb/duramen/ruler/crashloop"
	"github.com/duramendb/duramen/tenant/budget/admission"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
	"github.com/duramendb/duramen/tenant/budget/rulememory"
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
	g.scheduler.stop()
	g.cancel()
	g.timer.Reset(0)
}

// work is the loop of a worker goroutine. It performs the scheduler's actions until there is none. It
// returns true if the group has stopped and this was its last worker.
func (g *group) work(ctx context.Context) (last bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	defer g.updateMetrics()
	if g.scheduler.phase == phaseExited || g.workers == maxWorkers {
		return false
	}

	g.workers++
	for more := true; more && ctx.Err() == nil; {
		more = g.step(ctx)
	}
	g.workers--

	if ctx.Err() != nil {
		g.scheduler.stop()
	}
	if !g.scheduler.stopped() || g.workers > 0 {
		return false
	}
	g.timer.Stop()
	g.cancel()
	g.scheduler.exit(g.now())
	g.loader.release()
	return true
}

// step performs the scheduler's next action, and returns false if the group must wait. The caller must
// hold g.mu, which step releases during an evaluation or a preparation.
func (g *group) step(ctx context.Context) bool {
	next := g.scheduler.step(g.situation())
	g.updateMetrics()
	switch next.kind {
	case actionRun:
		g.run(ctx, next.attempt)
		return true
	case actionPrepare:
		g.prepare(ctx)
		return true
	case actionCancelRetries:
		g.cancelTasks(func(t *task) bool { return t.retry.failures > 0 })
	case actionWait:
		if !next.wake.IsZero() {
			g.timer.Reset(next.wake.Sub(g.now()))
		}
	}
	return false
}

// prepare runs the preparation that the scheduler's phase names.
func (g *group) prepare(ctx context.Context) {
	var v groupVersion
	var switched bool
	switch g.scheduler.phase {
	case phaseLoading:
		v, switched = g.loader.loadNext(ctx)
	case phaseReloading:
		v, switched = g.loader.reload(ctx)
	case phaseFindingInputs:
		g.loader.findInputGroups(ctx)
	}
	if switched {
		g.scheduler.replace(v, g.now())
	}
	g.scheduler.resume()
}

// run performs an attempt, and passes its outcome to the scheduler.
func (g *group) run(ctx context.Context, a attempt) {
	l, r := &g.loader, g.loader.rules[a.index]
	e := &evaluation{
		deps: g.deps, attempt: a, tenant: g.tenant, sources: l.sources, group: l.group, guard: l.guard,
		rule: r.rule, results: &r.results, offset: l.group.QueryOffset(),

		work: crashloop.Work{Tenant: g.tenant, Group: l.fingerprint, Rule: a.index, EvalTime: a.evalTime.UnixMilli()},
		skip: cmp.Or(l.skipReason(), l.unloaded),

		accounts: l.accounts,
		scratch:  rulememory.NewScratch(l.accounts, g.tenant, memaccount.Queries, memaccount.Templates),
	}
	if r.rule != nil {
		r.shown = new(ruleState(r.rule))
	}

	ctx, r.cancel = context.WithCancel(ctx)
	g.mu.Unlock()
	out := g.acquireAndRun(ctx, e)
	g.mu.Lock()
	r.cancel()
	r.cancel, r.shown = nil, nil

	if len(r.results.unwritten) > 0 {
		out.unwrittenFrom = r.results.unwritten[0].evalTime
	}
	if awaitsRestore(r.rule) {
		out.alerts = alertsUnknown
	} else if e.skip != nil {
		out.alerts = alertsSkipped
	}
	g.scheduler.finish(a, out, l.pendingDefinition(), g.now(), rand.Float64())
}

// cancelTasks cancels the running evaluations of the selected tasks. The caller must hold g.mu.
func (g *group) cancelTasks(selected func(*task) bool) {
	for i, t := range g.scheduler.tasks {
		if t.busy && selected(t) {
			g.loader.rules[i].cancel()
		}
	}
}

// updateMetrics moves the scheduler's events to the metrics. The caller must hold g.mu.
func (g *group) updateMetrics() {
	e := g.scheduler.events
	g.scheduler.events = events{completed: e.completed[:0]}
	if e.missed > 0 || e.retries > 0 { // All groups share the counters, so avoid needless atomic writes.
		g.metrics.missed.Add(float64(e.missed))
		g.metrics.retries.Add(float64(e.retries))
	}
	for _, took := range e.completed {
		g.metrics.evaluated.Inc()
		g.metrics.duration.Observe(took.Seconds())
	}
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
