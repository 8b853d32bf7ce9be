package ring

import "time"

// rulerTakeoverDelay bounds how long the remaining rulers need to take over the rule groups of a
// dead ruler. It covers the heartbeat timeout, the reassignment of the groups, and the next
// announcement of progress.
const succeededAfter = 5 * time.Minute

// EvaluatedUpTo returns the earliest evaluation progress announced by any ruler other than self.
// These rulers have completed all of their evaluations before that time. The result is the zero
// time if none has announced progress. A dead ruler counts until another ruler has progressed past
// the time at which its groups were taken over.
func (r *Ring) EvaluatedUpTo(self string) time.Time {
	var latest, least int64
	for i := range r.members {
		latest = max(latest, r.members[i].EvaluatedUpTo)
	}

	for i := range r.members {
		m := &r.members[i]
		succeeded := !r.Alive(*m, r.now) && latest > m.Heartbeat+m.heartbeatLag()+succeededAfter.Milliseconds()
		if m.ID != self && m.EvaluatedUpTo > 0 && !succeeded && (least == 0 || m.EvaluatedUpTo < least) {
			least = m.EvaluatedUpTo
		}
	}
	if least == 0 {
		return time.Time{}
	}
	return time.UnixMilli(least)
}
