package hapair

// Durations in milliseconds.
const (
	// ringLag is the assumed maximum time for a change of the ring to reach an ingester.
	ringLag = 15_000
	// handoverMargin is how far the leases of a former voter can exceed the limit that its successor
	// has seen in the ring. That limit may be ringLag old, and the former voter may continue to vote
	// for another ringLag.
	handoverMargin = 2*ringLag + gap
	// reserveStep is the time between two writes of tenure.Reserved.
	reserveStep = 10_000
	// maxReserveAhead caps the limits that are read from the disk or the ring. A larger value comes
	// from a wrong clock, and would block failovers until that time.
	maxReserveAhead = reach + reserveStep + 60_000
)

// seat describes an ingester's position among the voters, according to its copy of the ring.
type seat struct {
	voting bool
	// own is the lease limit in the ingester's own ring entry, which survives the loss of its disk.
	// former is the highest limit of all instances that are not voters. Both are 0 if there is none.
	own, former int64
	// inUse is true if any instance has announced a lease limit.
	inUse bool
}

// tenure is the range of sample time that a voter may lease. It keeps the leases of successive
// voters apart, although a new voter knows none of the terms of its predecessor.
type tenure struct {
	// Floor is the timestamp up to which another voter may have leased time in place of this voter.
	Floor int64 `json:"floor"`
	// Reserved is a limit that no lease of this voter exceeds. It is written to disk and announced in
	// the ring before leases approach it. It is 0 if the ingester has never voted.
	Reserved int64 `json:"reserved"`
}

// renew returns the tenure that allows a voter to lease time at now. interrupted must be true if the
// ingester has restarted or has not been a voter at some time since the last call. renew is pure.
func (t tenure) renew(s seat, now int64, interrupted bool) tenure {
	var predecessor int64
	if s.own > t.Reserved { // The disk was replaced or rolled back.
		predecessor = s.own
	}
	// A former voter of another zone is not a predecessor of a voter that has kept its seat.
	if (interrupted || now > t.Reserved) && s.former > t.Reserved {
		predecessor = max(predecessor, s.former)
	}
	if predecessor != 0 {
		t.Floor = max(t.Floor, min(predecessor, now+maxReserveAhead)+handoverMargin)
	}

	if t.Reserved < now+reach {
		t.Reserved = now + reach + reserveStep
	}
	t.Reserved = max(t.Reserved, s.own)
	return t
}
