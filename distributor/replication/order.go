package replication

// continuationFor is like subrequestFor, for a series whose earlier samples were just added for the same
// ingester. It links a new subrequest to the previous one. Otherwise a retry could deliver the earlier
// samples last, and the ingester would reject them as out of order.
func (p *push) continuationFor(number uint32) *subrequest {
	previous := p.filling[number]
	s := p.subrequestFor(number)
	if s != previous {
		s.previous = previous
	}
	return s
}

// transmitInOrder transmits s once s.previous has succeeded or is no longer needed. The attempt must not
// have ended, because s.previous is recycled then.
func (s *subrequest) transmitInOrder() {
	p, previous := s.push, s.previous
	var err error
	p.mu.Lock()
	waits := previous.inflight
	if waits {
		previous.waiting = s
	} else if p.tracker.anyUndecided(previous.items) {
		err = previous.err
	}
	p.mu.Unlock()
	if !waits {
		s.resume(err)
	}
}

// resume transmits s, or fails it with the error of the subrequest that it continues.
func (s *subrequest) resume(err error) {
	if err != nil {
		s.handleResponse(nil, err)
		return
	}
	s.transmit()
}
