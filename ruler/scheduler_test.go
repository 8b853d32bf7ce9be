package ruler

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// afterNoon returns the time d after noon, which is an evaluation time of the everyMinute schedule.
func afterNoon(d time.Duration) time.Time { return noon.Add(d) }

// newTestScheduler returns the scheduler of a group whose first evaluation is at noon. Task 1 reads task 0,
// and task 2 is independent.
func newTestScheduler() *scheduler {
	created := afterNoon(-time.Second)
	times := timetable{schedule: everyMinute(), changed: created}
	s := newScheduler(times, takeover{}, created, created)
	s.replace(groupVersion{timetable: times, tasks: []taskSpec{
		{kind: recordingTask}, {kind: alertingTask, inputs: []int32{0}}, {kind: alertingTask},
	}}, created)
	return &s
}

// describeAction returns the action as text, with its times relative to noon.
func describeAction(s *scheduler, a action) string {
	switch {
	case a.kind == actionRun && a.attempt.writeOnly:
		return fmt.Sprintf("write %d", a.attempt.index)
	case a.kind == actionRun:
		return fmt.Sprintf("run %d for %s", a.attempt.index, a.attempt.evalTime.Sub(noon))
	case a.kind == actionPrepare:
		return map[groupPhase]string{
			phaseLoading: "load", phaseReloading: "reload", phaseFindingInputs: "find",
		}[s.phase]
	case a.kind == actionCancelRetries:
		return "cancel retries"
	case a.wake.IsZero():
		return "wait"
	default:
		return fmt.Sprintf("wait until %s", a.wake.Sub(noon))
	}
}

// Each case steps until the scheduler waits or prepares. No attempt finishes meanwhile.
func TestSchedulerStep(t *testing.T) {
	const m = time.Minute
	failed := func(retryAt time.Duration) backoff {
		return backoff{failures: 1, first: noon, last: noon, next: afterNoon(retryAt)}
	}
	completeNoon := func(s *scheduler) {
		for _, t := range s.tasks {
			t.done = afterNoon(1)
		}
	}
	makeDeleted := func(s *scheduler) {
		times := timetable{schedule: everyMinute(), changed: noon, markersDue: afterNoon(2 * m)}
		s.replace(groupVersion{timetable: times, tasks: []taskSpec{{kind: deletionTask}}}, noon)
	}

	for name, c := range map[string]struct {
		setup         func(s *scheduler)
		now, changeAt time.Duration // since noon
		pending       pendingChange
		ingestion     readiness // of task 0
		want          []string
	}{
		"nothing is due":             {now: -1, want: []string{"wait until 0s"}},
		"a rule waits for its input": {want: []string{"run 0 for 0s", "run 2 for 0s", "wait"}},
		"the input is complete": {
			setup: func(s *scheduler) { s.tasks[0].done = afterNoon(1) },
			want:  []string{"run 1 for 0s", "run 2 for 0s", "wait until 1m0s"},
		},
		"the input is not written yet": {
			setup: func(s *scheduler) { s.tasks[0].done, s.tasks[0].unwrittenFrom = afterNoon(1), noon },
			want:  []string{"write 0", "run 2 for 0s", "wait"},
		},
		"a failed write backs off": {
			setup: func(s *scheduler) {
				completeNoon(s)
				s.tasks[2].unwrittenFrom, s.tasks[2].writeRetry = noon, failed(5*time.Second)
			},
			want: []string{"wait until 5s"},
		},
		"a failed rule backs off": {
			setup: func(s *scheduler) { s.tasks[0].retry = failed(5 * time.Second) },
			want:  []string{"run 2 for 0s", "wait until 5s"},
		},
		"a broken input blocks no rule": {
			setup: func(s *scheduler) { s.tasks[0].retry, s.tasks[0].timeouts = failed(m), maxTimeouts },
			want:  []string{"run 1 for 0s", "run 2 for 0s", "wait until 1m0s"},
		},
		"throttled rules run one at a time": {
			setup: func(s *scheduler) { s.tasks[0].throttled, s.tasks[2].throttled = true, true },
			want:  []string{"run 0 for 0s", "wait"},
		},
		"a rule that timed out leaves a worker free": {
			setup: func(s *scheduler) { s.busy, s.tasks[0].timeouts = maxWorkers-1, 1 },
			want:  []string{"run 2 for 0s", "wait"},
		},
		"old evaluations are skipped": {now: 15 * m, want: []string{"run 0 for 5m0s", "run 2 for 5m0s", "wait"}},
		"a slow group skips more": {
			setup: func(s *scheduler) { s.avgDuration = m },
			now:   15 * m, want: []string{"run 0 for 13m0s", "run 2 for 13m0s", "wait"},
		},
		"write outage":       {ingestion: awaitOutage, want: []string{"run 2 for 0s", "wait until 1s"}},
		"lagging client":     {ingestion: awaitClient, want: []string{"run 2 for 0s", "wait until 1s"}},
		"unknown inputs":     {ingestion: awaitInputGroups, want: []string{"find"}},
		"first definition":   {pending: pendingFirst, want: []string{"load"}},
		"a reload is urgent": {pending: pendingReload, want: []string{"reload"}},
		"a reload waits for running rules": {
			setup:   func(s *scheduler) { s.busy = 1 },
			pending: pendingReload, want: []string{"cancel retries"},
		},
		"an edit follows earlier evaluations": {
			pending: pendingEdit, changeAt: 1, now: 1,
			want: []string{"run 0 for 0s", "run 2 for 0s", "cancel retries"},
		},
		"an edit waits for an evaluation that is not due": {
			pending: pendingEdit, changeAt: 1, now: -1, want: []string{"wait until 0s"},
		},
		"an edit precedes later evaluations": {pending: pendingEdit, want: []string{"load"}},
		"a failing rule does not delay an edit": {
			setup:   func(s *scheduler) { s.tasks[0].retry, s.tasks[2].done = failed(0), afterNoon(1) },
			pending: pendingEdit, changeAt: 1, now: 1, want: []string{"load"},
		},
		"a deletion skips due evaluations":       {pending: pendingDeletion, now: m, want: []string{"load"}},
		"stale markers wait for a renamed group": {setup: makeDeleted, now: m, want: []string{"wait until 2m0s"}},
		"stale markers have the time of the deletion": {
			setup: makeDeleted, now: 2 * m, ingestion: awaitOutage, want: []string{"run 0 for 0s", "wait"},
		},
		"a deleted group is created again": {
			setup: makeDeleted, pending: pendingEdit, changeAt: m, now: m, want: []string{"load"},
		},
		"during a preparation": {setup: func(s *scheduler) { s.phase = phaseLoading }, want: []string{"wait"}},
		"after a stop":         {setup: (*scheduler).stop, want: []string{"wait"}},
	} {
		t.Run(name, func(t *testing.T) {
			s := newTestScheduler()
			if c.setup != nil {
				c.setup(s)
			}
			in := situation{
				now: afterNoon(c.now), horizon: afterNoon(c.now), pending: c.pending, changeAt: afterNoon(c.changeAt),
				ingestion: func(i int, _ time.Time) (readiness, hold) {
					if i > 0 {
						return ready, hold{}
					}
					return c.ingestion, hold{reason: "outage"}
				},
			}

			var got []string
			for a := (action{kind: actionRun}); a.kind == actionRun && len(got) < 10; {
				a = s.step(in)
				got = append(got, describeAction(s, a))
			}
			require.Equal(t, c.want, got)
			require.Equal(t, c.ingestion == awaitOutage && !s.deleted(), s.hold.reason != "")
			require.Equal(t, c.ingestion == awaitClient, s.clientLags)
		})
	}
}

// Each case makes attempts at the evaluation of noon for a rule whose alerts were current until 12:01.
func TestSchedulerFinish(t *testing.T) {
	var (
		success     = outcome{succeeded: true}
		failure     = outcome{retry: errors.New("no quorum")}
		slowFailure = outcome{retry: failure.retry, took: 2 * handOffDelay}
		timeout     = outcome{retry: errTimeout, took: time.Minute}

		before, after = afterNoon(time.Minute), afterNoon(2 * time.Minute)
	)
	type result struct {
		complete, throttled, broken bool
		retryIn, writeIn            time.Duration
		currentUntil                time.Time
		retries, missed             int
	}
	for name, c := range map[string]struct {
		outcomes []outcome
		want     result
	}{
		"success":      {[]outcome{success}, result{complete: true, currentUntil: after}},
		"invalid rule": {[]outcome{{}}, result{complete: true, currentUntil: after}},
		"skipped rule": {[]outcome{{alerts: alertsSkipped}}, result{complete: true, currentUntil: before}},
		"not restored": {[]outcome{{alerts: alertsUnknown}}, result{complete: true}},
		"restore fails": {
			[]outcome{{retry: failure.retry, alerts: alertsUnknown}}, result{retryIn: time.Second / 2, retries: 1},
		},
		"fast failures": {
			[]outcome{failure, failure, failure}, result{retryIn: 2 * time.Second, currentUntil: before, retries: 3},
		},
		"slow failures": {
			[]outcome{failure, failure, slowFailure},
			result{throttled: true, retryIn: 2 * time.Second, currentUntil: before, retries: 3},
		},
		"one timeout": {[]outcome{timeout}, result{retryIn: time.Second / 2, currentUntil: before, retries: 1}},
		"two timeouts": {
			[]outcome{timeout, timeout},
			result{throttled: true, broken: true, retryIn: time.Second, currentUntil: before, retries: 2},
		},
		"recovery": {[]outcome{timeout, timeout, success}, result{complete: true, currentUntil: after, retries: 2}},
		"failed write": {
			[]outcome{{succeeded: true, writeFailed: true, unwrittenFrom: noon, dropped: 3}},
			result{complete: true, writeIn: time.Second / 2, currentUntil: after, retries: 1, missed: 3},
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newTestScheduler()
			rule := s.tasks[2]
			rule.currentUntil = before
			for _, out := range c.outcomes {
				s.finish(s.begin(2, noon, &scan{situation: situation{now: noon}}), out, pendingNone, noon, 0)
			}

			require.Equal(t, c.want, result{
				complete: rule.done.After(noon), throttled: rule.throttled, broken: rule.broken(),
				retryIn: max(0, rule.retry.next.Sub(noon)), writeIn: max(0, rule.writeRetry.next.Sub(noon)),
				currentUntil: rule.currentUntil, retries: s.events.retries, missed: s.events.missed,
			})
			require.Zero(t, s.busy)
			require.Zero(t, s.busyThrottled)
		})
	}
}

func TestSchedulerPhases(t *testing.T) {
	writeMarkers := func(pending pendingChange) func(*scheduler) {
		return func(s *scheduler) {
			s.tasks = []*task{{taskSpec: taskSpec{kind: deletionTask}}}
			s.finish(s.begin(0, noon, &scan{}), outcome{}, pending, noon, 0)
		}
	}
	for name, c := range map[string]struct {
		from  groupPhase
		event func(*scheduler)
		want  groupPhase
	}{
		"a preparation ends":           {phaseReloading, (*scheduler).resume, phaseEvaluating},
		"a stop during a preparation":  {phaseLoading, (*scheduler).stop, phaseStopping},
		"a stop outlasts a resumption": {phaseStopping, (*scheduler).resume, phaseStopping},
		"the last worker returns":      {phaseStopping, func(s *scheduler) { s.exit(noon) }, phaseExited},
		"a group exits only once":      {phaseExited, (*scheduler).stop, phaseExited},
		"a deleted group stops":        {phaseEvaluating, writeMarkers(pendingNone), phaseStopping},
		"a recreated group continues":  {phaseEvaluating, writeMarkers(pendingEdit), phaseEvaluating},
	} {
		s := newTestScheduler()
		s.phase = c.from
		c.event(s)
		require.Equal(t, c.want, s.phase, name)
	}
}

// Each case edits, at 12:05:01, a failing rule whose evaluations have been due since noon.
func TestSchedulerReplace(t *testing.T) {
	edit := afterNoon(5*time.Minute + time.Second)
	for name, c := range map[string]struct {
		predecessors map[int]predecessor
		done         time.Time
		failures     int
	}{
		"same expression":  {map[int]predecessor{0: {index: 2, sameQuery: true}}, noon, 1},
		"other expression": {map[int]predecessor{0: {index: 2}}, edit, 0},
		"new rule":         {nil, edit, 0},
	} {
		s := newTestScheduler()
		s.tasks[2].retry.fail(noon, 0)
		s.replace(groupVersion{
			timetable: timetable{schedule: everyMinute(), changed: edit},
			tasks:     []taskSpec{{kind: alertingTask}}, predecessors: c.predecessors,
		}, edit)
		require.Equal(t, c.done, s.done, name)
		require.Equal(t, c.failures, s.tasks[0].retry.failures, name)
	}
}
