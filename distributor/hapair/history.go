package hapair

import (
	"math"
	"slices"
	"time"
)

// history is a voter's record of one pair. Its methods are pure and never modify Terms in place.
type history struct {
	Terms []term `json:"terms"`
	// Floor is the timestamp up to which no further time is leased. It covers the terms that were removed.
	Floor int64 `json:"floor"`
	// Renewed is the time at which the last term began or grew.
	Renewed time.Time `json:"renewed"`
	// Elected is the time at which the current leader got its first term.
	Elected time.Time `json:"elected"`
	// Changes holds the election times of the most recent leaders, oldest first. It is not saved.
	Changes []time.Time `json:"-"`
	// Bound is the timestamp up to which the last term can grow without a disk write.
	Bound int64 `json:"bound,omitempty"`
	// Idle is true if the end of the last term is exact on disk.
	Idle bool `json:"idle,omitempty"`

	// filledUntil is the end of the term that last grew into a hole, which it did at filledAt.
	filledUntil int64
	filledAt    time.Time
}

// last returns the last term, or the zero value if there is none.
func (h history) last() term {
	if len(h.Terms) == 0 {
		return term{}
	}
	return h.Terms[len(h.Terms)-1]
}

// apply returns the history after a claim. It leases no time up to floor.
func (h history) apply(c claim, now time.Time, floor int64, timeout time.Duration) history {
	floor = max(floor, h.Floor)
	for i, r := range c.Runs {
		for next := range slices.Backward(h.Terms) { // A new term shifts only the later indexes.
			h = h.fill(next, c.Replica, r, now, floor, timeout)
		}
		h = h.advance(c.Replica, r, c.Elected && i == len(c.Runs)-1, now, floor, timeout)
	}
	return h.shrink(floor)
}

// advance leases the time of a run after the last term.
func (h history) advance(
	replica string, r run, elected bool, now time.Time, floor int64, timeout time.Duration,
) history {
	// A sample from the future counts as current, so that it cannot block a failover.
	t := term{replica, min(r.From, now.UnixMilli()), min(r.To, now.UnixMilli()) + lease}
	last := h.last()
	switch {
	case len(h.Terms) == 0:
		// The first requests of a replica arrive in any order, and must not compete with those of the standby.
		t.From = max(floor+1, t.From-timeout.Milliseconds())
	case last.Replica == replica:
		t.From = startAfter(last, t, floor, timeout)
	case elected:
		// The old term usually ends after the claimed time. A minimal term still stops its growth.
		t.From = startAfter(last, t, floor, timeout)
		t.Until = max(t.Until, t.From)
	case now.Sub(h.Renewed) >= timeout && r.To >= last.Until+gap:
		t.From = startAfter(last, t, floor, timeout)
	default:
		return h
	}
	if t.Until < t.From || t.Until > now.UnixMilli()+reach {
		return h
	}

	if last.Replica != replica {
		h.Elected, h.Changes = now, appendBounded(h.Changes, now)
	}
	h.Terms, h.Renewed, h.Idle = insertTerm(h.Terms, len(h.Terms), t), now, false
	return h
}

// fill leases the time of a run in the hole before the term with the index next.
func (h history) fill(next int, replica string, r run, now time.Time, floor int64, timeout time.Duration) history {
	t := term{Replica: replica, From: max(r.From, floor+1)}
	if next > 0 {
		// If two replicas took turns in a hole, each change would lose samples. The first keeps the hole
		// while it makes progress, like a leader.
		previous := h.Terms[next-1]
		if previous.Replica != replica && previous.Until == h.filledUntil && now.Sub(h.filledAt) < timeout {
			return h
		}
		t.From = startAfter(previous, t, floor, timeout)
	}

	end := h.Terms[next].From - distance(h.Terms[next].Replica, replica)
	if r.To < t.From || max(r.From, t.From) > end {
		return h
	}
	t.Until = min(r.To+lease, end)
	if h.Terms[next].Replica == replica && end-r.To < timeout.Milliseconds() {
		t.Until = end
	}
	h.Terms, h.filledUntil, h.filledAt = insertTerm(h.Terms, next, t), t.Until, now
	return h
}

// distance returns the minimum distance between the terms of two replicas, which may be equal.
func distance(a, b string) int64 {
	if a == b {
		return 1
	}
	return gap
}

// startAfter returns the start of the term t, which follows previous. It leaves a hole only if the samples of the
// two terms are more than the timeout apart.
func startAfter(previous, t term, floor int64, timeout time.Duration) int64 {
	earliest := max(floor+1, previous.Until+distance(previous.Replica, t.Replica))
	if t.From-earliest < timeout.Milliseconds()-lease {
		return earliest
	}
	return t.From
}

// insertTerm returns a new slice with t at the index i. It joins t with the adjacent terms of its replica.
func insertTerm(terms []term, i int, t term) []term {
	before, after := terms[:i], terms[i:]
	if i > 0 && before[i-1].Replica == t.Replica && before[i-1].Until+1 == t.From {
		t.From, before = before[i-1].From, before[:i-1]
	}
	if len(after) > 0 && after[0].Replica == t.Replica && t.Until+1 == after[0].From {
		t.Until, after = after[0].Until, after[1:]
	}
	return slices.Concat(before, []term{t}, after)
}

// shrink applies maxHoles, maxTerms and maxHistoryBytes. It closes a hole by leasing it to the replica on both sides.
func (h history) shrink(floor int64) history {
	for {
		holes, i := h.leastUsefulHole(floor)
		if holes <= maxHoles {
			break
		}
		h.Terms = insertTerm(h.Terms, i, term{h.Terms[i].Replica, h.Terms[i-1].Until + 1, h.Terms[i].From - 1})
	}

	bytes := 0
	for _, t := range h.Terms {
		bytes += len(t.Replica)
	}
	for len(h.Terms) > maxTerms || bytes > maxHistoryBytes {
		bytes -= len(h.Terms[0].Replica)
		h = h.withoutOldestTerm()
	}
	return h
}

// withoutOldestTerm forgets a term. The floor prevents another lease of its time.
func (h history) withoutOldestTerm() history {
	h.Floor, h.Terms = max(h.Floor, h.Terms[0].Until+gap-1), h.Terms[1:]
	return h
}

// leastUsefulHole counts the holes that can be closed. It also returns the index of the term after the shortest
// hole. A very old hole counts as the shortest.
func (h history) leastUsefulHole(floor int64) (holes, next int) {
	shortest := int64(math.MaxInt64)
	for i := 1; i < len(h.Terms); i++ {
		a, b := h.Terms[i-1], h.Terms[i]
		if a.Replica != b.Replica || a.Until < floor {
			continue
		}
		length := b.From - a.Until
		if h.last().Until-b.From > maxHoleAge {
			length = 0
		}
		if holes++; length < shortest {
			shortest, next = length, i
		}
	}
	return holes, next
}

// grewUnsaved reports whether h differs from old only by growth that the saved form of old covers.
func (h history) grewUnsaved(old history) bool {
	n := len(old.Terms)
	if n == 0 || len(h.Terms) != n || old.Idle {
		return false
	}
	before, after := old.last(), h.last()
	sameTerm := before.Replica == after.Replica && before.From == after.From
	return sameTerm && after.Until <= old.Bound && slices.Equal(h.Terms[:n-1], old.Terms[:n-1])
}

// restore returns the history that a saved history may have become before a restart. No lease has exceeded limit.
func (h history) restore(limit int64, now time.Time, floor int64) history {
	if len(h.Terms) == 0 {
		return h
	}
	if h.Bound == 0 { // Below format level 4, the history has neither a bound nor a floor.
		h.Floor = h.Terms[0].From - 1
	} else {
		limit = min(limit, h.Bound)
	}
	if h.Idle {
		return h
	}

	last := h.last()
	if t := (term{last.Replica, max(last.Until, floor) + 1, limit}); t.From <= t.Until {
		h.Terms = insertTerm(h.Terms, len(h.Terms), t)
	}
	h.Renewed = now // The leader could not renew its lease while the voter was down.
	return h
}

// appendBounded returns a new slice with the last maxChanges elements of s followed by e.
func appendBounded[E any](s []E, e E) []E {
	return append(slices.Clip(s[max(0, len(s)+1-maxChanges):]), e)
}
