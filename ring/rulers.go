package ring

import "time"

// succeededAfter is when the rulers that go on have surely taken over the groups of one that is gone, and say so: first the heartbeat
// timeout passes, then they look whose the groups are, and announce how far they came.
const succeededAfter = 5 * time.Minute

// EvaluatedUpTo returns the earliest time that rulers other than self have announced: every slot before it that was theirs to evaluate is
// evaluated. It is the zero time when none says anything. One that is gone counts until another has come beyond the time at which its
// groups were taken over.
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
