package ruler

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/rules"
)

const (
	// A rule counts as broken after maxTimeouts timeouts in a row, or after it has failed for
	// maxFailingTime. Rules that read its results then stop waiting for it, before their own overdue
	// evaluations become too old.
	maxTimeouts    = 2
	maxFailingTime = catchUpTime * 8 / 10
	// A rule is throttled after this many failures in a row or after maxTimeouts timeouts, if the last
	// attempt took longer than handOffDelay. Throttling after one timeout would postpone the second
	// one without bound, and the rule's readers wait for that.
	throttleAfter = 3
	// longestPause is the longest backoff between two attempts.
	longestPause = 30 * time.Second
)

// task is one rule of a group, with its own position in the schedule. A task without a rule only
// writes stale markers for its series, which belong to rules that were removed.
//
// The group's mutex guards all fields, except that results belongs to the worker while busy is set.
type task struct {
	rule rules.Rule
	// inputs are the indexes of the tasks whose results the rule reads. readsAll stands for all tasks.
	inputs   []int32
	readsAll bool
	// inputGroups are the keys of the other groups whose results the rule reads, according to
	// inputGroupsOf. They are only computed after an outage.
	inputGroups   []string
	inputGroupsOf *tenantRules

	taskState
}

// taskState is the part of a task that survives a change of the group's definition.
type taskState struct {
	done      time.Time // all earlier slots are evaluated or skipped
	evaluated time.Time // the last slot that was evaluated, even if the rule was invalid
	// outdatedAt is when the evaluation after the last successful one was due.
	outdatedAt time.Time
	pace       time.Duration // moving average of the evaluation time

	busy   bool
	cancel context.CancelFunc // of the running evaluation

	retry     backoff // of the evaluation
	timeouts  int
	throttled bool

	writeRetry    backoff // of results.unwritten
	unwrittenFrom time.Time

	results results
}

// results is what a task must remember about its earlier evaluations.
type results struct {
	series []labels.Labels // of the last evaluation; they get stale markers when they disappear
	// unwritten holds the ALERTS and ALERTS_FOR_STATE samples whose write failed, oldest first.
	// Repeating an evaluation would delay alerts, and would corrupt their state if others followed it.
	unwritten []batch
	alerts    int // counted in deps.alerts
}

// batch holds the samples of one evaluation.
type batch struct {
	slot    time.Time
	samples promql.Vector
}

// broken reports whether the rule has failed for so long that other rules must not wait for it.
func (t *task) broken() bool {
	return t.timeouts >= maxTimeouts || t.retry.duration() >= maxFailingTime
}

// written returns the time before which the results of all slots are stored or given up.
func (t *task) written() time.Time {
	if t.unwrittenFrom.IsZero() || t.writeRetry.duration() >= maxFailingTime {
		return t.done
	}
	return earlier(t.done, t.unwrittenFrom)
}

// backoff tracks consecutive failures. The zero value means that the last attempt succeeded.
type backoff struct {
	failures          int
	first, last, next time.Time
	// paused excludes the time between the last failure and the next one from duration.
	paused bool
}

func (b *backoff) fail(now time.Time) {
	if b.failures == 0 {
		b.first = now
	} else if b.paused {
		b.first = b.first.Add(now.Sub(b.last))
	}
	b.paused = false
	longest := min(time.Second<<min(b.failures, 5), longestPause)
	b.failures++
	b.last, b.next = now, now.Add(longest/2+rand.N(longest/2))
}

func (b *backoff) duration() time.Duration { return b.last.Sub(b.first) }
