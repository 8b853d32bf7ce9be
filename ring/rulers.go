package ring

import "time"

// rulerTakeoverDelay is the longest time that the remaining rulers need to take over the rule
// groups of a dead ruler. It includes the heartbeat timeout, the reassignment of the groups, and
// the time until the new owners publish how far they have evaluated them.
const rulerTakeoverDelay = 5 * time.Minute

// EvaluatedUpTo returns the time before which all other rulers have completed their rule
// evaluations. self is the instance ID of the calling ruler. The result is the zero time if no
// other ruler has announced its progress. A dead ruler holds the result back until the remaining
// rulers have had time to take over its rule groups.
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
