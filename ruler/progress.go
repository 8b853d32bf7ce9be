package ruler

import (
	"slices"
	"time"

	"github.com/duramendb/duramen/internal/timecmp"
)

const (
	// maxMissedEntries is the maximum length of GroupState.Missed.
	maxMissedEntries = 10
	// reasonNotRun is the reason reported for missed or late evaluations if no evaluation has
	// failed.
	reasonNotRun = "the ruler was stopped or overloaded"
	reasonSlow   = "evaluations take about as long as the group's interval, or longer"
)

// progress records how far the evaluation of a rule group has advanced, summarized over all of its
// rules.
type progress struct {
	done        time.Time     // all evaluations before this time are complete or skipped
	evaluated   time.Time     // last evaluation time that all rules have completed
	evaluatedAt time.Time     // when evaluated last advanced; initially the group's creation time
	avgDuration time.Duration // estimated duration of one evaluation of the whole group
	reason      string        // the last error that caused a retry
	hold        hold          // why a rule is waiting after an outage
	clientLags  bool          // true while a recording rule waits for a lagging client

	// Start time and duration of the current evaluation of the group, and of the last complete
	// evaluation.
	started, lastStarted time.Time
	took, lastTook       time.Duration

	missed      []Missed
	skippedUpTo time.Time // end of the last entry of missed

	events events
}

// events counts what has happened since the owner of the scheduler last updated the metrics.
type events struct {
	missed, retries int
	completed       []time.Duration // of the complete evaluations of the group
}

// summarize updates the time up to which the whole rule group has been evaluated, which is that of
// its slowest rule.
func (s *scheduler) summarize(now time.Time) {
	allBroken := !slices.ContainsFunc(s.tasks, func(t *task) bool { return !t.broken() })
	var evaluated time.Time
	first, failing := true, false
	s.avgDuration = 0
	for _, t := range s.tasks {
		s.avgDuration += min(t.avgDuration, handOffDelay)
		failing = failing || t.retry.failures > 0
		// Ignore rules that keep failing, unless all rules do. Their health already shows the
		// failure, and they must not make the whole group count as late.
		if t.broken() && !allBroken {
			continue
		}
		if first {
			s.done, evaluated, first = t.done, t.evaluated, false
		}
		s.done, evaluated = timecmp.Earlier(s.done, t.done), timecmp.Earlier(evaluated, t.evaluated)
	}
	if !failing {
		s.reason = ""
	}

	if s.started.IsZero() || evaluated.IsZero() || evaluated.Equal(s.evaluated) {
		return
	}
	s.evaluated, s.evaluatedAt, s.hold = evaluated, now, hold{}
	s.events.completed = append(s.events.completed, s.took)
	s.lastStarted, s.lastTook = s.started, s.took
	s.started, s.took = time.Time{}, 0
}

// recordSkipped records that at least one rule skipped the n evaluations before the time "to".
func (s *scheduler) recordSkipped(to time.Time, n int, reason string) {
	interval := s.schedule.interval
	from := timecmp.Later(to.Add(-time.Duration(n)*interval), s.skippedUpTo)
	if n = int(to.Sub(from) / interval); n <= 0 {
		return
	}

	s.events.missed += n
	entry := Missed{From: from, To: to.Add(-interval), Evaluations: n, Reason: reason}
	if last := len(s.missed) - 1; last >= 0 && s.skippedUpTo.Equal(from) {
		entry.From, entry.Evaluations = s.missed[last].From, s.missed[last].Evaluations+n
		s.missed[last] = entry
	} else {
		s.missed = append(s.missed[max(0, len(s.missed)-maxMissedEntries+1):], entry)
	}
	s.skippedUpTo = to
}

// behind returns how long the oldest pending evaluation has been due, or 0 if none is due.
func (s *scheduler) behind(now time.Time) time.Duration {
	return max(0, now.Sub(s.schedule.first(s.done)))
}

// writtenUpTo returns the time of the first evaluation whose results are neither stored nor dropped. Rules
// that keep failing are ignored, so that they cannot stop this time from advancing.
func (s *scheduler) writtenUpTo() time.Time {
	upTo := s.done
	for _, t := range s.tasks {
		if !t.broken() {
			upTo = timecmp.Earlier(upTo, t.written())
		}
	}
	return s.schedule.first(upTo)
}

// alertsCurrentUntil returns the earliest taskState.currentUntil of the alerting rules.
func (s *scheduler) alertsCurrentUntil(now time.Time) time.Time {
	until := s.schedule.currentUntil(now, s.created) // for a group without alerting rules
	for _, t := range s.tasks {
		if t.kind == alertingTask {
			until = timecmp.Earlier(until, t.currentUntil)
		}
	}
	return until
}

// lateSince returns the time at which the group's evaluation became overdue. It returns the zero time if
// the group is less than lateAlertDelay behind. Time spent deliberately waiting for delayed samples
// after a write outage is not counted.
func (s *scheduler) lateSince(now time.Time) time.Time {
	since := s.evaluatedAt
	if !s.evaluated.IsZero() {
		since = timecmp.Later(since, s.schedule.first(s.evaluated.Add(1))) // when the following evaluation was due
	}
	if s.hold.reason != "" {
		now = s.hold.outageEnd
	}

	boundedWait := s.clientLags && s.reason == ""
	if boundedWait || s.deleted() || s.behind(now) < resendDelay || now.Sub(since) < lateAlertDelay {
		return time.Time{}
	}
	return since
}
