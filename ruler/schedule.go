package ruler

import (
	"time"

	"github.com/duramendb/duramen/internal/timecmp"
)

const (
	// A rule group may lag by catchUpTime or by catchUpIntervals intervals, whichever is longer.
	// Older evaluations are skipped. A write outage extends this window; see outageTracker.horizon.
	catchUpTime      = 10 * time.Minute
	catchUpIntervals = 10
	// slowCatchUpIntervals is the maximum lag, in intervals, of a rule group whose evaluation takes
	// about as long as its interval or longer. Such a group can never catch up, so a longer backlog
	// would delay its alerts permanently.
	slowCatchUpIntervals = 2
	// minInterval is the shortest evaluation interval. It prevents a rule group from being
	// evaluated continuously.
	minInterval = time.Second
	// toleratedLateness prevents warnings about outdated alerts after brief delays of groups with short intervals.
	toleratedLateness = 15 * time.Second
)

// schedule defines the evaluation times of a rule group. The group is evaluated once per interval,
// at a fixed offset (the phase field) into the interval. All rulers compute the same schedule for a
// group.
type schedule struct{ interval, phase time.Duration }

// last returns the latest evaluation time that is not after t.
func (s schedule) last(t time.Time) time.Time {
	since := (t.UnixNano() - int64(s.phase)) % int64(s.interval)
	if since < 0 {
		since += int64(s.interval)
	}
	return time.Unix(0, t.UnixNano()-since).UTC()
}

// first returns the earliest evaluation time that is not before t.
func (s schedule) first(t time.Time) time.Time { return s.last(t.Add(s.interval - 1)) }

// currentUntil returns the time up to which the alerts of the evaluation at evalTime count as current.
// The next evaluation may be late by one interval or by toleratedLateness, whichever is longer.
//
// If the next evaluation was due before this ruler took over the group, it may not be late at all. The
// previous owner may have reported its alerts, and older alerts would look like a new change.
func (s schedule) currentUntil(evalTime, takenOver time.Time) time.Time {
	next := s.first(evalTime.Add(1))
	if next.Before(takenOver) {
		return next
	}
	return next.Add(max(s.interval, toleratedLateness))
}

// oldest returns the time of the oldest missed evaluation that a rule group may still run. Older
// evaluations are skipped. The slow argument marks a group that cannot keep up with its interval.
// Such a group gets a shorter catch-up period.
func (s schedule) oldest(now time.Time, slow bool) time.Time {
	if slow {
		return s.first(now.Add(-slowCatchUpIntervals * s.interval))
	}
	return s.first(now.Add(-max(catchUpTime, catchUpIntervals*s.interval)))
}

// next returns the next evaluation time of a rule. The "done" argument is the time before which all
// evaluations are complete. If the rule has fallen behind, next skips the evaluations before the
// "oldest" argument, and also returns their number.
func (s schedule) next(done, now, oldest time.Time) (evalTime time.Time, skipped int) {
	evalTime = s.first(done)
	if evalTime.After(now.Add(s.interval)) {
		evalTime = s.first(now) // done was recorded while the clock was ahead.
	}
	if evalTime.Before(oldest) {
		return oldest, int(oldest.Sub(evalTime) / s.interval)
	}
	return evalTime, 0
}

// takeOver returns the evaluation time at which a ruler resumes a rule group, after a restart or
// after taking the group over from another ruler. It also returns the number of missed evaluations
// that are too old to run.
//
// The time arguments are:
//   - done: all evaluations before this time are complete; zero if unknown
//   - changed: when the group's current definition took effect
//   - oldest: the earliest time that may still be evaluated.
func (s schedule) takeOver(done, changed, now, oldest time.Time) (first time.Time, skipped int) {
	if done.After(now) {
		done = now // done was recorded by a clock that was ahead.
	}

	first = oldest
	if !done.IsZero() {
		// Repeat the last completed evaluation. Its samples are dropped as duplicates, but the
		// repetition restores the group's set of series and alerts.
		first = s.last(done.Add(-1))
		if missed := s.first(timecmp.Later(done, changed)); missed.Before(oldest) {
			skipped = int(oldest.Sub(missed) / s.interval)
		}
	}
	return s.first(timecmp.Later(first, timecmp.Later(oldest, changed))), skipped
}
