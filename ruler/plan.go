package ruler

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/rules"

	"github.com/duramendb/duramen/internal/memaccount"
	"github.com/duramendb/duramen/internal/timecmp"
	"github.com/duramendb/duramen/ruler/crashloop"
	"github.com/duramendb/duramen/ruler/rulememory"
)

// The caller of any group method in this file must hold the group's lock.

// scan holds the state of one pass over a rule group, in which the ruler looks for the next rule to
// evaluate. It records why rules are not ready yet and when the ruler should look again.
type scan struct {
	now, horizon time.Time
	// changeAt is when the next definition takes effect, or zero if there is none.
	changeAt time.Time

	// wake is the earliest time at which a task may be able to run.
	wake time.Time
	// unfinished is true if a task still has to run an evaluation before changeAt.
	unfinished bool
	hold       hold
	// clientLags is true if a recording rule waits for a lagging client.
	clientLags bool
}

func (s *scan) wakeAt(t time.Time) {
	if s.wake.IsZero() || t.Before(s.wake) {
		s.wake = t
	}
}

// plan returns the next rule evaluation that the rule group can start. If a pending change to the
// group's definition is due, or the plan lacks information, it returns a preparation instead.
//
// If there is no work now, plan returns the time at which to try again. A zero time means that the
// caller must wait for a running evaluation to finish.
func (g *group) plan() (*evaluation, preparation, time.Time) {
	now := g.now()
	s := scan{now: now, horizon: g.horizon(now)}
	if g.retryDenied(); len(g.changes) > 0 {
		if g.blank && g.busy == 0 {
			return nil, g.loadChange, time.Time{}
		}
		s.changeAt = timecmp.Later(g.changes[0].changed(), time.Unix(0, 1))
	}
	relabeled := !g.blank && !labels.Equal(g.externalLabels, g.limits.ExternalLabels(g.tenant))
	resumed := g.unloaded != nil && g.skipReason() == nil
	g.reload = g.reload || relabeled || resumed

	for n := 0; n < len(g.tasks) && !g.reload; n++ {
		if g.cursor >= len(g.tasks) {
			g.cursor = 0
			g.summarize()
		}
		e := g.planTask(g.cursor, &s)
		if e == nil && g.needsInputGroups && g.tenantRules != nil {
			return nil, g.findInputGroups, time.Time{}
		}
		if g.cursor++; e != nil {
			return e, nil, time.Time{}
		}
	}

	g.cursor = 0
	g.summarize()
	g.hold, g.clientLags = s.hold, s.clientLags
	if g.waitsForBacklog() {
		g.suppressUntil = time.Time{}
	} else if g.hold.reason != "" && now.Before(g.suppressUntil) {
		g.suppressUntil = now.Add(maxNotifyDelay)
	}

	switch {
	case !g.reload && (len(g.changes) == 0 || s.unfinished):
		return nil, nil, s.wake
	case g.busy > 0:
		g.cancelRetries()
		return nil, nil, time.Time{}
	case g.reload:
		return nil, g.reloadRules, time.Time{}
	default:
		return nil, g.loadChange, time.Time{}
	}
}

// waitsForBacklog reports whether both of the following are true:
//   - The rule group is waiting for samples that an ingestion outage has delayed.
//   - This ruler took over the group during that outage.
//
// If so, the previous ruler was waiting too, and has not sent the alerts of the overdue
// evaluations. This ruler can send them without creating duplicates.
func (g *group) waitsForBacklog() bool {
	return g.hold.reason != "" && !g.hold.suspected && g.hold.outageEnd.After(g.created.Add(-maxStatusAge))
}

// planTask returns the next piece of work for the group's rule at index i: either an evaluation, or
// a retry of writing earlier results. It returns nil if nothing can start now.
func (g *group) planTask(i int, s *scan) *evaluation {
	t := g.tasks[i]
	if t.busy {
		return nil
	}
	if evalTime, ok := g.runnableEvalTime(i, s); ok {
		return g.begin(t, evalTime, s)
	}

	if t.unwrittenFrom.IsZero() || !s.changeAt.IsZero() {
		return nil
	}
	if t.writeRetry.next.After(s.now) {
		s.wakeAt(t.writeRetry.next)
		return nil
	}
	e := g.begin(t, t.unwrittenFrom, s)
	e.writeOnly = true
	return e
}

// runnableEvalTime returns the next evaluation time of the group's rule at index i, and whether
// that evaluation can start now.
func (g *group) runnableEvalTime(i int, s *scan) (evalTime time.Time, ok bool) {
	t := g.tasks[i]
	evalTime, due := g.nextEvalTime(t, s)
	if !s.changeAt.IsZero() {
		// A failing rule must not delay the next definition, which may fix the rule. As in Prometheus,
		// a deletion skips the overdue evaluations, so that deleting an expensive group ends its load.
		failing := t.retry.failures > 0 && !s.changeAt.After(s.now)
		if g.definition.deleted || g.deletionPending() || failing || !evalTime.Before(s.changeAt) {
			return evalTime, false
		}
	}

	blocked, retryNow := g.checkInputs(i, evalTime)
	if blocked {
		return evalTime, false
	}
	s.unfinished = true

	if !retryNow {
		due = timecmp.Later(due, t.retry.next)
	}
	if due.After(s.now) {
		s.wakeAt(due)
		return evalTime, false
	}

	if t.rule != nil {
		if h := g.checkOutages(t, evalTime, s.now); h.reason != "" {
			s.hold = h
			t.retry.paused = true // Waiting for ingestion must not make the rule count as broken.
			s.wakeAt(s.now.Add(minStatusInterval))
			return evalTime, false
		}
	}

	if g.waitsForClient(t, evalTime, s.now) {
		s.clientLags, t.retry.paused = true, true
		s.wakeAt(s.now.Add(minStatusInterval))
		return evalTime, false
	}

	if t.timeouts > 0 && g.busy >= maxWorkers-1 {
		return evalTime, false // The rule may hang again, so it must leave a worker for the other rules.
	}
	return evalTime, !t.throttled || !g.throttling
}

// checkOutages returns the reason why a rule must wait for samples that a write outage has delayed,
// in the tenants that it reads. It ignores the group's own tenant if that is not among the sources. Such
// a tenant often has no remote-write clients, so it would never catch up.
func (g *group) checkOutages(t *task, evalTime, now time.Time) (h hold) {
	queryTime := evalTime.Add(-g.rules.QueryOffset())
	if len(g.sources) == 0 || slices.Contains(g.sources, g.tenant) {
		h = g.outages.check(g.tenant, evalTime, queryTime, now, func() []string { return g.inputGroups(t) })
	}
	for i := 0; h.reason == "" && i < len(g.sources); i++ {
		// The ruler does not track dependencies on the rule groups of other tenants.
		h = g.outages.check(g.sources[i], evalTime, queryTime, now, func() []string { return nil })
	}
	return h
}

// waitsForClient reports whether t is a recording rule that reads a tenant with a lagging client.
func (g *group) waitsForClient(t *task, evalTime, now time.Time) bool {
	if _, records := t.rule.(*rules.RecordingRule); !records {
		return false
	}
	lags := func(id string) bool { return g.outages.lags(id, evalTime, evalTime.Add(-g.rules.QueryOffset()), now) }
	return len(g.sources) == 0 && lags(g.tenant) || slices.ContainsFunc(g.sources, lags)
}

// horizon returns the earliest outageTracker.horizon of the group's own tenant and its source tenants.
func (g *group) horizon(now time.Time) time.Time {
	horizon := g.outages.horizon(g.tenant, now)
	for _, id := range g.sources {
		horizon = timecmp.Earlier(horizon, g.outages.horizon(id, now))
	}
	return horizon
}

// nextEvalTime returns the timestamp of the next evaluation of rule t (evalTime), and the
// wall-clock time at which that evaluation may start (due). If the rule has fallen too far behind
// its schedule, nextEvalTime skips the oldest pending evaluations and records them as missed.
func (g *group) nextEvalTime(t *task, s *scan) (evalTime, due time.Time) {
	if g.definition.deleted {
		if len(t.results.series) == 0 {
			return g.definition.changed(), g.definition.changed()
		}
		// A renamed group may continue the series within two intervals. The stale markers are then dropped.
		return g.definition.changed(), g.definition.changed().Add(2 * g.schedule.interval)
	}

	oldest, reason := g.schedule.oldest(s.horizon, false), cmp.Or(g.reason, g.hold.reason)
	if g.isSlow(t) {
		oldest, reason = g.schedule.oldest(s.now,
			true), "evaluations take about as long as the group's interval, or longer"
	}

	evalTime, skipped := g.schedule.next(t.done, s.now, oldest)
	if skipped > 0 {
		g.recordSkipped(evalTime.Add(-time.Duration(skipped)*g.schedule.interval), evalTime, reason)
	}
	if skipped > 0 || evalTime.Before(t.done) {
		t.done = evalTime
	}
	return evalTime, evalTime
}

// checkInputs decides whether the group's i-th rule can be evaluated at evalTime. That depends on
// the rule's inputs, which are the other rules in the group whose results it reads. There are two
// results:
//   - blocked: the rule must wait for an input.
//   - retryNow: the rule is failing and should be retried now, because an input that is also
//     failing has just been retried.
func (g *group) checkInputs(i int, evalTime time.Time) (blocked, retryNow bool) {
	t := g.tasks[i]
	n := len(t.inputs)
	if t.readsAll {
		n = len(g.tasks)
	}

	for k := range n {
		// A waiting rule usually waits for its predecessor. Starting there keeps a pass over the group linear.
		j := (i - 1 - k + n) % n
		if !t.readsAll {
			j = int(t.inputs[k])
		}
		input := g.tasks[j]
		next := g.schedule.first(input.written())
		// An input earlier in the group must have been evaluated at evalTime. An input later in the
		// group must have been evaluated at the previous evaluation time.
		switch {
		case j == i, next.After(evalTime), j > i && next.Equal(evalTime):
		case !input.broken():
			return true, false
		// A healthy rule does not wait for an input that keeps failing.
		case t.retry.failures == 0:
		case j > i: // Waiting for a rule below could deadlock, because that rule may wait for this one.
		// Both rules are failing, probably for the same reason. Retry this rule only right after
		// its input has failed again. Otherwise it could recover first and store results computed
		// without its input.
		case input.retry.last.After(t.retry.last):
			retryNow = true
		default:
			return true, false
		}
	}
	return false, retryNow
}

// inputGroups returns the keys of the tenant's other rule groups whose results the rule t reads.
func (g *group) inputGroups(t *task) []string {
	if !g.hasInputGroups && g.tenantRules != nil && g.unloaded == nil {
		g.needsInputGroups = true
		return []string{""} // No group has this key, so the rule waits for findInputGroups.
	}
	return t.inputGroups
}

// begin marks the rule t as running and prepares its evaluation at evalTime. The caller must run
// the evaluation and pass the outcome to group.finish.
func (g *group) begin(t *task, evalTime time.Time, s *scan) *evaluation {
	if t.rule != nil {
		t.shown = new(ruleState(t.rule))
	}
	t.busy = true
	g.busy++
	g.throttling = g.throttling || t.throttled
	if g.started.IsZero() {
		g.started = s.now
	}

	return &evaluation{
		deps: g.deps, tenant: g.tenant, sources: g.sources, group: g.rules, guard: g.guard, task: t, evalTime: evalTime,

		work: crashloop.Work{Tenant: g.tenant, Group: g.fingerprint, Rule: t.index, EvalTime: evalTime.UnixMilli()},
		skip: cmp.Or(g.skipReason(), g.unloaded),

		accounts: g.accounts,
		scratch:  rulememory.NewScratch(g.accounts, g.tenant, memaccount.Queries, memaccount.Templates),

		offset:     g.rules.QueryOffset(),
		deferWrite: t.writeRetry.next.After(s.now),
		oldest:     g.schedule.oldest(s.horizon, false),
		suppressNotify: s.now.Before(g.suppressUntil) && evalTime.Before(g.created) &&
			!evalTime.Add(g.schedule.interval).After(s.now),
		repeated:  evalTime.Before(g.created) || t.retry.failures > 0 || t.writeRetry.failures > 0,
		throttled: t.throttled,
	}
}

// finish records the outcome of a rule evaluation. It either advances the rule to its next
// evaluation time or schedules a retry.
func (g *group) finish(e *evaluation, out outcome) {
	t, now := e.task, g.now()
	t.busy, t.cancel, t.shown = false, nil, nil
	g.busy--
	g.throttling = g.throttling && !e.throttled
	g.finishWrite(t, out, now)

	if awaitsRestore(t.rule) {
		t.currentUntil = time.Time{}
	}

	switch {
	case e.writeOnly:
	case out.retry != nil:
		g.metrics.retries.Inc()
		g.reason = out.retry.Error()
		t.retry.fail(now)
		if errors.Is(out.retry, errTimeout) {
			t.timeouts++
		}
		t.throttled = (t.retry.failures >= throttleAfter || t.timeouts >= maxTimeouts) && out.took > handOffDelay
	case g.definition.deleted:
		t.results.series = nil
		g.stopped = g.stopped || len(g.changes) == 0
	default:
		t.retry, t.timeouts, t.throttled = backoff{}, 0, false
		t.done, t.evaluated = e.evalTime.Add(1), e.evalTime
		if e.skip == nil && !awaitsRestore(t.rule) {
			t.currentUntil = g.schedule.currentUntil(e.evalTime, g.created)
		}
		t.avgDuration += (min(out.took, 2*g.schedule.interval) - t.avgDuration) / 8
		if out.succeeded {
			t.outdatedAt = timecmp.Later(now, e.evalTime.Add(g.schedule.interval))
		}
		g.took += out.took
		if t.rule == nil && len(g.tasks) > 1 {
			t.results.release()
			g.tasks = g.tasks[:len(g.tasks)-1]
		}
	}
}

// finishWrite updates a rule's write retry state after an evaluation. If all of the rule's ALERTS
// and ALERTS_FOR_STATE samples have been written, it resets the retry backoff. If writing them
// failed, it increases the backoff.
func (g *group) finishWrite(t *task, out outcome, now time.Time) {
	g.metrics.missed.Add(float64(out.dropped))
	t.unwrittenFrom = time.Time{}
	if len(t.results.unwritten) == 0 {
		t.writeRetry = backoff{}
		return
	}
	t.unwrittenFrom = t.results.unwritten[0].evalTime
	if out.writeFailed {
		g.metrics.retries.Inc()
		t.writeRetry.fail(now)
	}
}

// cancelRetries cancels every running rule evaluation that is a retry of a failed attempt. Such
// evaluations might otherwise hang until they time out.
func (g *group) cancelRetries() {
	for _, t := range g.tasks {
		if t.busy && t.retry.failures > 0 {
			t.cancel()
		}
	}
}
