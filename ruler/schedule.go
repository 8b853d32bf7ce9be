package ruler

import "time"

const (
	// A group may be behind by catchUpTime or catchUpSlots, whichever is more; older slots are skipped.
	// A write outage extends this window; see outages.horizon.
	catchUpTime  = 10 * time.Minute
	catchUpSlots = 10
	// One that needs more than its interval for a slot can never catch up: its alerts would be late for ever.
	catchUpSlotsOfSlow = 2
	// minInterval keeps one group from being evaluated all the time.
	minInterval = time.Second
)

// slots are the times at which a group is evaluated: one in each interval, at the same phase on every process.
type slots struct{ interval, phase time.Duration }

// last returns the last slot that is not after t.
func (s slots) last(t time.Time) time.Time {
	since := (t.UnixNano() - int64(s.phase)) % int64(s.interval)
	if since < 0 {
		since += int64(s.interval)
	}
	return time.Unix(0, t.UnixNano()-since).UTC()
}

// first returns the first slot that is not before t.
func (s slots) first(t time.Time) time.Time { return s.last(t.Add(s.interval - 1)) }

// oldest returns the first slot that is worth evaluating at a time.
func (s slots) oldest(now time.Time, slow bool) time.Time {
	if slow {
		return s.first(now.Add(-catchUpSlotsOfSlow * s.interval))
	}
	return s.first(now.Add(-max(catchUpTime, catchUpSlots*s.interval)))
}

// next returns the slot to evaluate if all slots before done are evaluated, and how many slots are
// skipped because they lie before oldest.
func (s slots) next(done, now, oldest time.Time) (slot time.Time, givenUp int) {
	slot = s.first(done)
	if slot.After(now.Add(s.interval)) {
		slot = s.first(now) // the clock was ahead
	}
	if slot.Before(oldest) {
		return oldest, int(oldest.Sub(slot) / s.interval)
	}
	return slot, 0
}

// takeOver returns with which slot a process begins that takes a group over, from another or itself before a restart. The givenUp slots
// before it were not evaluated by anybody, if nobody else could. All slots before done have been evaluated; the zero time says that nothing
// is known. Slots before changed are those of another definition.
//
// It begins with a slot that is done: the samples of the second evaluation are dropped, and the group knows from it which series it had
// and which alerts.
func (s slots) takeOver(done, changed, now, oldest time.Time) (first time.Time, givenUp int) {
	if done.After(now) {
		done = now // by a clock that was ahead
	}
	first = oldest
	if !done.IsZero() {
		first = s.last(done.Add(-1))
		if missed := s.first(later(done, changed)); missed.Before(oldest) {
			givenUp = int(oldest.Sub(missed) / s.interval)
		}
	}
	return s.first(later(first, later(oldest, changed))), givenUp
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

func earlier(a, b time.Time) time.Time {
	if a.Before(b) {
		return a
	}
	return b
}
