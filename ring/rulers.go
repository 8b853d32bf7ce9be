package ring

import "time"

// rulerTakeoverDelay bounds how long the remaining rulers need to take over the rule groups of a
// dead ruler. It covers the heartbeat timeout, the reassignment of the groups, and the next
// announcement of progress.
const rulerTakeoverDelay = 5 * time.Minute

// EvaluatedUpTo returns the earliest evaluation progress announced by any ruler other than self.
// These rulers have completed all of their evaluations before that time. The result is the zero
// time if none has announced progress. A dead ruler counts until another ruler has progressed past
// the time at which its groups were taken over.
func (r *Ring) EvaluatedUpTo(self string) time.Time {
	var latest, earliest int64
	for i := range r.members {
		latest = max(latest, r.members[i].EvaluatedUpTo)
	}

	for i := range r.members {
		m := &r.members[i]
		takenOver := !r.Alive(*m, r.now) && latest > m.Heartbeat+m.heartbeatLag()+rulerTakeoverDelay.Milliseconds()
		if m.ID != self && m.EvaluatedUpTo > 0 && !takenOver && (earliest == 0 || m.EvaluatedUpTo < earliest) {
			earliest = m.EvaluatedUpTo
		}
	}
	if earliest == 0 {
		return time.Time{}
	}
	return time.UnixMilli(earliest)
}
