package ruler

import (
	"cmp"
	"errors"
	"time"

	"github.com/duramendb/duramen/internal/timecmp"
)

// maxNotifyDelay bounds how long the new owner of a rule group holds back notifications while
// it catches up. An alert that fired in a replayed evaluation may have resolved since.
const maxNotifyDelay = time.Minute

// scheduler decides what a rule group does next. Each rule works through the group's evaluation times
// in order, and retries an evaluation until it succeeds or is too old. Rules normally run one after
// another, but a failing or slow rule only delays the rules that read its results. See
// docs/concepts/rules.md.
//
// The scheduler reads no clock, does no I/O and holds no rules. The caller gets an action from step,
// performs it, and reports the result with finish, replace and resume.
type scheduler struct {
	created time.Time // when this process took over the group
	phase   groupPhase

	timetable
	tasks []*task

	cursor        int // index of the task that is considered next
	busy          int // number of tasks that are being evaluated
	busyThrottled int // number of busy tasks that are throttled
	suppressUntil time.Time

	progress
}

// groupPhase is the state of a rule group. Evaluations start only in phaseEvaluating. The three phases
// that follow it are preparations, whose cost the tenant controls. The transitions are:
//
//	evaluating  -> loading, reloading, findingInputs  by step
//	preparation -> evaluating                         by resume
//	evaluating  -> stopping                           by finish, for a deleted group
//	any         -> stopping -> exited                 by stop, and then exit
type groupPhase uint8

const (
	phaseEvaluating    groupPhase = iota
	phaseLoading                  // the next definition is being loaded
	phaseReloading                // the current definition is being loaded again
	phaseFindingInputs            // the groups whose results the rules read are being determined
	phaseStopping                 // workers may still be running
	phaseExited                   // the last worker has returned
)

// timetable holds the times that come from one definition of a group.
type timetable struct {
	schedule schedule
	changed  time.Time // when the definition takes effect
	// markersDue is when a deletionTask may run.
	markersDue time.Time
}

// groupVersion describes one loaded definition to the scheduler.
type groupVersion struct {
	timetable

	tasks []taskSpec
	// predecessors is keyed by the index in tasks. A new rule has no entry.
	predecessors map[int]predecessor
}

// predecessor identifies the task of the previous version whose state a rule inherits.
type predecessor struct {
	index     int
	sameQuery bool
}

// situation is the input of a step.
type situation struct {
	now     time.Time
	horizon time.Time // see outageTracker.horizon
	pending pendingChange
	// changeAt is when a pendingEdit takes effect.
	changeAt time.Time
	// ingestion reports whether the samples that a rule reads at evalTime have arrived. The hold is set
	// with awaitOutage.
	ingestion func(index int, evalTime time.Time) (readiness, hold)
}

// pendingChange is the reason why a group must load rules.
type pendingChange uint8

const (
	pendingNone     pendingChange = iota
	pendingFirst                  // no definition is loaded yet
	pendingReload                 // the current definition must be loaded again
	pendingEdit                   // the evaluations before changeAt come first
	pendingDeletion               // any of the waiting definitions deletes the group
)

// readiness tells whether a rule must wait for its input samples.
type readiness uint8

const (
	ready            readiness = iota
	awaitOutage                // samples are delayed by a write outage
	awaitClient                // a client lags behind the query offset
	awaitInputGroups           // the answer depends on the groups that the rule reads, which are not known yet
)

// action is the result of a step.
type action struct {
	kind actionKind
	// wake is the time of the next step after actionWait. If it is zero, a running evaluation or
	// preparation must finish first.
	wake    time.Time
	attempt attempt // for actionRun
}

type actionKind uint8

const (
	actionWait actionKind = iota
	// actionRun starts an attempt. The caller must pass its outcome to finish.
	actionRun
	// actionPrepare starts the preparation that the phase names. The caller must then call resume.
	actionPrepare
	// actionCancelRetries is like actionWait, but the caller must first cancel the running retries. They
	// might otherwise delay a new definition until they time out.
	actionCancelRetries
)

// attempt is the scheduler's order to evaluate one rule at one evaluation time.
type attempt struct {
	index    int // of the task
	evalTime time.Time

	// writeOnly is true if the attempt only retries the write of buffered results, without
	// evaluating the rule.
	writeOnly bool
	// deferWrite is true if writes are backing off. The results of an alerting rule are then only
	// buffered.
	deferWrite bool
	// oldest is the earliest evaluation time whose buffered results are kept for a retry.
	oldest time.Time
	// suppressNotify is true if no notifications must be sent, because the evaluation is a replay
	// after a takeover.
	suppressNotify bool
	// repeated is true if a previous owner or an earlier attempt may already have stored the
	// results.
	repeated  bool
	throttled bool
}

// outcome describes how one attempt to evaluate a rule ended.
type outcome struct {
	// retry is non-nil if the evaluation must be retried. It is the cause of the failure.
	retry error
	// succeeded is true if the rule produced a result.
	succeeded bool
	// writeFailed is true if results.unwritten could not be written.
	writeFailed bool
	// dropped is the number of earlier evaluations whose buffered results were dropped.
	dropped int
	took    time.Duration
	// unwrittenFrom is the time of the oldest evaluation whose results are still buffered, or zero.
	unwrittenFrom time.Time
	alerts        alertsOutcome
}

// alertsOutcome is the effect of an attempt on the alerts that the API shows.
type alertsOutcome uint8

const (
	alertsEvaluated alertsOutcome = iota // unless the attempt is retried or only writes
	alertsSkipped                        // the rule has not run, because it is disabled or causes crashes
	alertsUnknown                        // the alerts still have to be restored
)

// takeover describes how far a group was evaluated before this ruler became its owner.
type takeover struct {
	done      time.Time // all evaluations before this time are complete; zero if unknown
	notBefore time.Time // no evaluation may be earlier
	// alone is true if no other ruler can have run the evaluations that are too old to catch up on.
	// They are then recorded as missed.
	alone bool
}

// newScheduler returns the scheduler of a group that was just assigned to this ruler and has no rules yet.
func newScheduler(times timetable, from takeover, now, horizon time.Time) scheduler {
	s := scheduler{
		created: now, timetable: times, suppressUntil: now.Add(maxNotifyDelay), progress: progress{evaluatedAt: now},
	}
	oldest := s.schedule.oldest(horizon, false)
	first, skipped := s.schedule.takeOver(from.done, timecmp.Later(s.changed, from.notBefore), now, oldest)
	if from.alone {
		s.recordSkipped(first, skipped, reasonNotRun)
	}
	s.done = first
	s.tasks = []*task{{taskSpec: taskSpec{kind: markerTask}, taskState: taskState{done: first}}}
	return s
}

// replace switches to a new version of the group. No task may be busy.
func (s *scheduler) replace(v groupVersion, now time.Time) {
	start := v.changed
	for _, old := range s.tasks {
		start = timecmp.Later(start, old.done)
	}

	tasks := make([]*task, len(v.tasks))
	for i, spec := range v.tasks {
		t := &task{taskSpec: spec, taskState: taskState{done: start, outdatedAt: now}}
		if p, ok := v.predecessors[i]; ok {
			t.inherit(s.tasks[p.index], p.sameQuery, s.schedule, v.changed)
		}
		// The interval may have changed. An edit must not make outdated alerts current again.
		if t.currentUntil.After(now) {
			t.currentUntil = v.schedule.currentUntil(t.evaluated, s.created)
		}
		tasks[i] = t
	}
	s.timetable, s.tasks, s.cursor = v.timetable, tasks, 0
	s.summarize(now)
}

// resume ends a preparation.
func (s *scheduler) resume() {
	if !s.stopped() {
		s.phase = phaseEvaluating
	}
}

// stop prevents further actions. The caller must still report the running attempts to finish.
func (s *scheduler) stop() { s.phase = max(s.phase, phaseStopping) }

func (s *scheduler) stopped() bool { return s.phase >= phaseStopping }

// exit records the final progress of a stopped group that has no running attempts.
func (s *scheduler) exit(now time.Time) {
	s.phase = phaseExited
	s.summarize(now)
}

func (s *scheduler) deleted() bool { return s.tasks[0].kind == deletionTask }

// scan holds the state of one pass over the tasks. It records why they are not ready yet.
type scan struct {
	situation

	// wake is the earliest time at which a task may be able to run.
	wake time.Time
	// unfinished is true if a task still has to run an evaluation before changeAt.
	unfinished bool
	hold       hold
	clientLags bool
}

func (sc *scan) wakeAt(t time.Time) {
	if sc.wake.IsZero() || t.Before(sc.wake) {
		sc.wake = t
	}
}

// step returns the next action of the group.
func (s *scheduler) step(in situation) action {
	if s.phase != phaseEvaluating {
		return action{kind: actionWait}
	}

	sc := scan{situation: in}
	loadsAtOnce := in.pending == pendingFirst || in.pending == pendingReload
	for n := 0; n < len(s.tasks) && !loadsAtOnce; n++ {
		if s.cursor >= len(s.tasks) {
			s.cursor = 0
			s.summarize(in.now)
		}
		a, ok := s.nextAttempt(s.cursor, &sc)
		if s.phase == phaseFindingInputs {
			return action{kind: actionPrepare}
		}
		if s.cursor++; ok {
			return action{kind: actionRun, attempt: a}
		}
	}

	s.cursor = 0
	s.summarize(in.now)
	s.hold, s.clientLags = sc.hold, sc.clientLags
	if s.waitsForBacklog() {
		s.suppressUntil = time.Time{}
	} else if s.hold.reason != "" && in.now.Before(s.suppressUntil) {
		s.suppressUntil = in.now.Add(maxNotifyDelay)
	}

	switch {
	case in.pending == pendingNone, sc.unfinished:
		return action{kind: actionWait, wake: sc.wake}
	case s.busy > 0:
		return action{kind: actionCancelRetries}
	case in.pending == pendingReload:
		s.phase = phaseReloading
	default:
		s.phase = phaseLoading
	}
	return action{kind: actionPrepare}
}

// waitsForBacklog reports whether both of the following are true:
//   - The rule group is waiting for samples that an ingestion outage has delayed.
//   - This ruler took over the group during that outage.
//
// If so, the previous ruler was waiting too, and has not sent the alerts of the overdue
// evaluations. This ruler can send them without creating duplicates.
func (s *scheduler) waitsForBacklog() bool {
	return s.hold.reason != "" && !s.hold.suspected && s.hold.outageEnd.After(s.created.Add(-maxStatusAge))
}

// nextAttempt begins the next piece of work of the task at index i: either an evaluation, or a retry
// of writing earlier results. It returns false if nothing can start now.
func (s *scheduler) nextAttempt(i int, sc *scan) (attempt, bool) {
	t := s.tasks[i]
	if t.busy {
		return attempt{}, false
	}
	if evalTime, due := s.nextEvalTime(t, sc); s.canEvaluate(i, evalTime, due, sc) {
		return s.begin(i, evalTime, sc), true
	}

	if t.unwrittenFrom.IsZero() || sc.pending != pendingNone || s.phase != phaseEvaluating {
		return attempt{}, false
	}
	if t.writeRetry.next.After(sc.now) {
		sc.wakeAt(t.writeRetry.next)
		return attempt{}, false
	}
	a := s.begin(i, t.unwrittenFrom, sc)
	a.writeOnly = true
	return a, true
}

// nextEvalTime returns the timestamp of the next evaluation of t (evalTime), and the wall-clock time
// at which that evaluation may start (due). If the rule has fallen too far behind its schedule,
// nextEvalTime skips the oldest pending evaluations and records them as missed.
func (s *scheduler) nextEvalTime(t *task, sc *scan) (evalTime, due time.Time) {
	if t.kind == deletionTask {
		return s.changed, s.markersDue
	}

	oldest, reason := s.schedule.oldest(sc.horizon, false), cmp.Or(s.reason, s.hold.reason, reasonNotRun)
	if slow := max(t.avgDuration, s.avgDuration) > s.schedule.interval*9/10; slow {
		oldest, reason = s.schedule.oldest(sc.now, true), reasonSlow
	}

	evalTime, skipped := s.schedule.next(t.done, sc.now, oldest)
	s.recordSkipped(evalTime, skipped, reason)
	if skipped > 0 || evalTime.Before(t.done) {
		t.done = evalTime
	}
	return evalTime, evalTime
}

// canEvaluate reports whether the task at index i can start its evaluation at evalTime now. It can
// change the phase to phaseFindingInputs.
func (s *scheduler) canEvaluate(i int, evalTime, due time.Time, sc *scan) bool {
	t := s.tasks[i]
	switch sc.pending {
	case pendingDeletion:
		// As in Prometheus, a deletion skips the overdue evaluations, so that deleting an expensive group
		// ends its load.
		return false
	case pendingEdit:
		// A failing rule must not delay the next definition, which may fix the rule.
		failing := t.retry.failures > 0 && !sc.changeAt.After(sc.now)
		if t.kind == deletionTask || failing || !evalTime.Before(sc.changeAt) {
			return false
		}
	}

	blocked, retryNow := s.checkInputs(i, evalTime)
	if blocked {
		return false
	}
	sc.unfinished = true

	if !retryNow {
		due = timecmp.Later(due, t.retry.next)
	}
	if due.After(sc.now) {
		sc.wakeAt(due)
		return false
	}
	if t.hasRule() && !s.hasSamples(i, evalTime, sc) {
		t.retry.paused = true // Waiting for ingestion must not make the rule count as broken.
		sc.wakeAt(sc.now.Add(minStatusInterval))
		return false
	}

	if t.timeouts > 0 && s.busy >= maxWorkers-1 {
		return false // The rule may hang again, so it must leave a worker for the other rules.
	}
	return !t.throttled || s.busyThrottled == 0
}

// hasSamples reports whether the samples that a rule reads have arrived, and otherwise records why not.
func (s *scheduler) hasSamples(i int, evalTime time.Time, sc *scan) bool {
	state, h := sc.ingestion(i, evalTime)
	switch state {
	case awaitOutage:
		sc.hold = h
	case awaitClient:
		sc.clientLags = true
	case awaitInputGroups:
		s.phase = phaseFindingInputs
	}
	return state == ready
}

// checkInputs decides whether the group's i-th rule can be evaluated at evalTime. That depends on
// the rule's inputs, which are the other rules in the group whose results it reads. There are two
// results:
//   - blocked: the rule must wait for an input.
//   - retryNow: the rule is failing and should be retried now, because an input that is also
//     failing has just been retried.
func (s *scheduler) checkInputs(i int, evalTime time.Time) (blocked, retryNow bool) {
	t := s.tasks[i]
	n := len(t.inputs)
	if t.readsAll {
		n = len(s.tasks)
	}

	for k := range n {
		// A waiting rule usually waits for its predecessor. Starting there keeps a pass over the group linear.
		j := (i - 1 - k + n) % n
		if !t.readsAll {
			j = int(t.inputs[k])
		}
		input := s.tasks[j]
		next := s.schedule.first(input.written())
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

// begin marks the task at index i as busy, and returns its attempt at evalTime.
func (s *scheduler) begin(i int, evalTime time.Time, sc *scan) attempt {
	t := s.tasks[i]
	t.busy = true
	s.busy++
	if t.throttled {
		s.busyThrottled++
	}
	if s.started.IsZero() {
		s.started = sc.now
	}

	replayed := evalTime.Before(s.created)
	superseded := !evalTime.Add(s.schedule.interval).After(sc.now)
	return attempt{
		index:          i,
		evalTime:       evalTime,
		deferWrite:     t.writeRetry.next.After(sc.now),
		oldest:         s.schedule.oldest(sc.horizon, false),
		suppressNotify: replayed && superseded && sc.now.Before(s.suppressUntil),
		repeated:       replayed || t.retry.failures > 0 || t.writeRetry.failures > 0,
		throttled:      t.throttled,
	}
}

// finish records the outcome of an attempt. It either advances the rule to its next evaluation time or
// schedules a retry. jitter is a random number in [0, 1).
func (s *scheduler) finish(a attempt, out outcome, pending pendingChange, now time.Time, jitter float64) {
	t := s.tasks[a.index]
	t.busy = false
	s.busy--
	if a.throttled {
		s.busyThrottled--
	}

	s.events.missed += out.dropped
	if t.unwrittenFrom = out.unwrittenFrom; t.unwrittenFrom.IsZero() {
		t.writeRetry = backoff{}
	} else if out.writeFailed {
		s.events.retries++
		t.writeRetry.fail(now, jitter)
	}
	if out.alerts == alertsUnknown {
		t.currentUntil = time.Time{}
	}

	switch {
	case a.writeOnly:
	case out.retry != nil:
		s.events.retries++
		s.reason = out.retry.Error()
		t.retry.fail(now, jitter)
		if errors.Is(out.retry, errTimeout) {
			t.timeouts++
		}
		t.throttled = (t.retry.failures >= throttleAfter || t.timeouts >= maxTimeouts) && out.took > handOffDelay
	case t.kind == deletionTask:
		if pending == pendingNone {
			s.stop()
		}
	default:
		s.advance(t, a.evalTime, out, now)
	}
}

// advance records that t has completed its evaluation at evalTime.
func (s *scheduler) advance(t *task, evalTime time.Time, out outcome, now time.Time) {
	t.retry, t.timeouts, t.throttled = backoff{}, 0, false
	t.done, t.evaluated = evalTime.Add(1), evalTime
	if out.alerts == alertsEvaluated {
		t.currentUntil = s.schedule.currentUntil(evalTime, s.created)
	}
	if out.succeeded {
		t.outdatedAt = timecmp.Later(now, evalTime.Add(s.schedule.interval))
	}
	t.avgDuration += (min(out.took, 2*s.schedule.interval) - t.avgDuration) / 8
	s.took += out.took
	if t.kind == markerTask && len(s.tasks) > 1 {
		s.tasks = s.tasks[:len(s.tasks)-1]
	}
}
