package ring

import "time"

// rulerTakeoverDelay is the longest time that the remaining rulers need to take over the rule
// groups of a dead ruler. It includes the heartbeat timeout, the reassignment of the groups, and
// the time until the new owners publish how far they have evaluated them.
const rulerTakeoverDelay = 5 * time.Minute

// EvaluatedUpTo returns the time up to which all other rulers have evaluated their rules, or the
// zero time if none of them has reported one. The self argument is the instance ID of the calling
// ruler. A dead ruler still counts until the remaining rulers have had time to take over its rule
// groups.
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
