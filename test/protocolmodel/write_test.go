package protocolmodel

// write is rule 2. All requests of a write use one record. The model omits earlier failed attempts,
// because they only add replicas.
func (m *model) write(s *state, d int) {
	if m.withoutSample || s.sample.acknowledged || s.sample.zones.has(m.zone(d)) || !m.acceptsWrites(s, d) {
		return
	}
	if m.isSingleNode(s) {
		m.step(s, protocol, "%s stores the sample", d).storeOnlyReplica(d)
		return
	}

	r := &s.record
	for e := r.opened; e.by(r.latest); e++ {
		sameWrite := s.sample.writeEpoch == 0 || s.sample.writeEpoch == e
		routed := (r.members(e) &^ r.retired(e)).has(d)
		fenced := e < r.lastFence(s.ingesters[d].epoch) && m.enforces(writeChecksFence)
		if !sameWrite || !routed || fenced {
			continue
		}

		next := m.step(s, protocol, "%s stores the sample", d)
		next.ingesters[d].hasSample = true
		next.sample.writeEpoch = e
		next.sample.zones.add(m.zone(d))
		if next.sample.zones.size() >= m.writeQuorum(s, e) {
			next.sample.acknowledged = true
			next.sample.writeEpoch = 0
			next.sample.zones = 0
		}
	}
}

func (m *model) acceptsWrites(s *state, d int) bool {
	i := &s.ingesters[d]
	// A rollback can erase a fence that the disk has promised to enforce.
	if i.unproven && i.startFence == 0 && m.enforces(writeWaitsForStartFence) {
		return false
	}
	return i.phase == serving && i.active && !s.record.entries[d].retired.by(i.epoch)
}

func (s *state) storeOnlyReplica(d int) {
	s.ingesters[d].hasSample = true
	s.sample.acknowledged = true
}
