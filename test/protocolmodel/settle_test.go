package protocolmodel

// settle is rule 6.
func (m *model) settle(s *state, d int) {
	i, e := &s.ingesters[d], &s.record.entries[d]
	if e.released != 0 || s.record.opened == 0 {
		return
	}

	if i.phase == serving && i.unproven {
		if i.startFence == 0 && m.runIsWitnessed(s, d) {
			m.step(s, protocol, "%s records its unproven start", d).putStartFence(d)
		} else if i.startFence == e.startFence && e.settled != 0 {
			next := &m.step(s, protocol, "%s becomes proven", d).ingesters[d]
			next.storeRecord(e.settled)
			next.unproven = false
			next.startFence = 0
		}
	}
	if e.startFence == 0 || e.settled != 0 {
		return
	}

	// Unproven peers count. Otherwise two unproven zones would wait for each other.
	awaited := s.record.remaining(e.startFence) &^ m.sameZone[d] &^ e.startUploads.disks
	if awaited == 0 || !m.enforces(settleWaitsForUploads) {
		r := &m.step(s, protocol, "the start of %s is settled", d).record
		r.entries[d].settled = r.putFloor(&r.entries[d].startUploads)
	}
	for peer := range awaited.all {
		if s.ingesters[peer].phase == serving {
			next := m.step(s, protocol, "%s uploads for the start of %s", peer, d)
			next.upload(peer, e.startFence, &next.record.entries[d].startUploads)
		}
	}
}

// putStartFence records an unproven start, which supersedes any earlier start of the disk.
func (s *state) putStartFence(d int) {
	e := &s.record.entries[d]
	e.startFence = s.record.putFence()
	e.settled = 0
	e.startUploads = uploads{}

	s.ingesters[d].startFence = e.startFence
	s.ingesters[d].storeRecord(e.startFence)
}
