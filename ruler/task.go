package ruler

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/rules"

	"github.com/duramendb/duramen/internal/memaccount"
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

// task holds one rule of a rule group and the time up to which that rule has been evaluated. If the
// "rule" field is nil, the task only writes stale markers for the series of rules that were removed
// from the group.
//
// The group's mutex guards all fields, with one exception: while "busy" is true, "results" belongs
// to the goroutine that evaluates the rule.
type task struct {
	rule  rules.Rule
	index int // position of the rule in its group
	// inputs are the indexes of the tasks whose results the rule reads. readsAll stands for all tasks.
	inputs   []int32
	readsAll bool
	// inputGroups are the keys of the other groups whose results the rule reads. They are only
	// computed after a write outage.
	inputGroups []string

	taskState
}

// taskState is the part of a rule's state that survives an edit of its rule group. It includes the
// time up to which the rule has been evaluated, the retry backoff and earlier results.
type taskState struct {
	done      time.Time // all evaluations before this time are complete or skipped
	evaluated time.Time // last evaluation time that was run, even if the rule was invalid
	// outdatedAt is when the evaluation after the last successful one was due.
	outdatedAt  time.Time
	avgDuration time.Duration // moving average of the evaluation duration
	// currentUntil is the time up to which the rule's alerts count as current. It is zero while the
	// alerts are unknown.
	currentUntil time.Time

	busy   bool
	cancel context.CancelFunc // cancels the running evaluation
	// shown is the state that the API reports while the rule is busy. An evaluation changes the
	// alerts and the health in several steps, and the states between these steps are inconsistent.
	shown *RuleState

	retry     backoff // backoff for the evaluation
	timeouts  int
	throttled bool

	writeRetry    backoff // backoff for writing results.unwritten
	unwrittenFrom time.Time

	results results
}

// results holds the data that a rule keeps from its earlier evaluations: the series that it last
// wrote, the samples that still have to be written, and the charges for their memory.
type results struct {
	series []labels.Labels // series of the last evaluation, which get stale markers when they disappear
	// unwritten buffers the ALERTS and ALERTS_FOR_STATE samples whose write failed, oldest first.
	// The evaluation itself is not repeated, because that would delay alerts, and would corrupt
	// their state once later evaluations have run.
	unwritten []batch
	// alertSeries holds the sorted hashes of the series that an alerting rule's expression last returned.
	alertSeries []uint64

	seriesBytes int64 // the reservation of the evaluation that produced series
	peakAlerts  int
	// kept covers the series and the alerts, and buffered covers the unwritten samples.
	kept, buffered, lastError memaccount.Charge
}

// batch holds the samples of one evaluation.
type batch struct {
	evalTime time.Time
	samples  promql.Vector
}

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

// fail records a failure at now, and schedules the next attempt with exponential backoff and
// jitter.
func (b *backoff) fail(now time.Time) {
	if b.failures == 0 {
		b.first = now
	} else if b.paused {
		b.first = b.first.Add(now.Sub(b.last))
	}
	b.paused = false

	longest := min(time.Second<<min(b.failures, 5), maxBackoff)
	b.failures++
	b.last, b.next = now, now.Add(longest/2+rand.N(longest/2))
}

// duration returns how long the retried operation has been failing, from the first to the last
// consecutive failure. It excludes time that the ruler spent waiting for the cluster to accept
// writes again.
func (b *backoff) duration() time.Duration { return b.last.Sub(b.first) }
