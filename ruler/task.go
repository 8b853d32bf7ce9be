package ruler

import (
	"time"

	"github.com/duramendb/duramen/internal/timecmp"
)

const (
	// A rule counts as broken after maxTimeouts consecutive timeouts, or after it has failed for
	// maxFailingTime. Rules that read its results then stop waiting for it, before their own
	// overdue evaluations become too old.
	maxTimeouts    = 2
	maxFailingTime = catchUpTime * 8 / 10
	// throttleAfter is the number of consecutive failures after which a slow rule is throttled.
	// Only maxThrottled throttled rules are retried at a time, so that they cannot use up the query
	// capacity.
	//
	// A rule is slow if its last attempt took longer than handOffDelay. A slow rule is also
	// throttled after maxTimeouts timeouts. Throttling after a single timeout could postpone the
	// second attempt indefinitely, while dependent rules wait for it.
	throttleAfter = 3
	// maxBackoff is the longest delay between two attempts to evaluate a rule or to write its
	// results.
	maxBackoff = 30 * time.Second
)

// taskKind is the kind of work that a task does.
type taskKind uint8

const (
	recordingTask taskKind = iota
	alertingTask
	// markerTask writes stale markers for the series of removed rules. In a group without rules, it
	// stays to track the progress.
	markerTask
	// deletionTask is the only task of a deleted group. It writes the stale markers, and the group then stops.
	deletionTask
)

// task is the scheduler's view of one rule. Its index equals that of the loadedRule.
type task struct {
	taskSpec
	taskState

	busy bool
}

// taskSpec is the part of a task that comes from the definition of its group.
type taskSpec struct {
	// inputs are the indexes of the tasks whose results the rule reads. readsAll stands for all tasks.
	inputs   []int32
	readsAll bool
	kind     taskKind
}

// taskState is the part of a rule's state that survives an edit of its rule group. It includes the
// time up to which the rule has been evaluated, and the retry backoff.
type taskState struct {
	done      time.Time // all evaluations before this time are complete or skipped
	evaluated time.Time // last evaluation time that was run, even if the rule was invalid
	// outdatedAt is when the evaluation after the last successful one was due.
	outdatedAt  time.Time
	avgDuration time.Duration // moving average of the evaluation duration
	// currentUntil is the time up to which the rule's alerts count as current. It is zero while the
	// alerts are unknown.
	currentUntil time.Time

	retry     backoff // backoff for the evaluation
	timeouts  int
	throttled bool

	writeRetry    backoff // backoff for writing results.unwritten
	unwrittenFrom time.Time
}

// inherit copies the state of a rule from "old", its version before the rule group was edited. The
// "changed" argument is the time of the edit. Evaluations that were overdue at that time are still
// run, unless the edit changed the rule's expression.
func (t *task) inherit(old *task, sameQuery bool, oldSchedule schedule, changed time.Time) {
	t.taskState = old.taskState
	if !sameQuery {
		t.retry, t.timeouts, t.throttled, t.avgDuration = backoff{}, 0, false, 0
	}
	if overdue := oldSchedule.first(old.done).Before(changed); !overdue || !sameQuery {
		t.done = timecmp.Later(t.done, changed)
	}
}

// hasRule reports whether the task evaluates a rule, as opposed to writing stale markers.
func (t *task) hasRule() bool { return t.kind == recordingTask || t.kind == alertingTask }

// broken reports whether the rule has failed for so long that other rules must not wait for it.
func (t *task) broken() bool {
	return t.timeouts >= maxTimeouts || t.retry.duration() >= maxFailingTime
}

// written returns the time up to which the rule's results have been written. The results of all
// earlier evaluations have been either stored or dropped.
func (t *task) written() time.Time {
	if t.unwrittenFrom.IsZero() || t.writeRetry.duration() >= maxFailingTime {
		return t.done
	}
	return timecmp.Earlier(t.done, t.unwrittenFrom)
}

// backoff tracks consecutive failures. The zero value means that the last attempt succeeded.
type backoff struct {
	failures          int
	first, last, next time.Time
	// paused excludes the time between the last failure and the next one from duration.
	paused bool
}

// fail records a failure at now, and schedules the next attempt with exponential backoff. jitter
// is a random number in [0, 1).
func (b *backoff) fail(now time.Time, jitter float64) {
	if b.failures == 0 {
		b.first = now
	} else if b.paused {
		b.first = b.first.Add(now.Sub(b.last))
	}
	b.paused = false

	longest := min(time.Second<<min(b.failures, 5), maxBackoff)
	b.failures++
	b.last, b.next = now, now.Add(longest/2+time.Duration(jitter*float64(longest/2)))
}

// duration returns how long the retried operation has been failing, from the first to the last
// consecutive failure. It excludes time that the ruler spent waiting for the cluster to accept
// writes again.
func (b *backoff) duration() time.Duration { return b.last.Sub(b.first) }
