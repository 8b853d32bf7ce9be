package protocolmodel

// retire is the first put of rule 4.
func (m *model) retire(s *state, d int) {
	if e := &s.record.entries[d]; e.joined == 0 || e.retired != 0 || m.isSingleNode(s) {
		return
	}

	switch {
	case s.ingesters[d].phase == destroyed:
		next := m.step(s, protocol, "%s is retired", d)
		next.record.entries[d].retired = next.record.putFence()
	case s.retirements < m.retirements:
		next := m.step(s, operator, "%s is retired", d)
		next.record.entries[d].retired = next.record.putFence()
		next.retirements++
	}
}

// release collects the evidence for the second put of rule 4, and performs that put.
func (m *model) release(s *state, d int) {
	e := &s.record.entries[d]
	if e.retired == 0 || e.released != 0 || s.record.opened == 0 {
		return
	}
	peers := s.record.remaining(e.retired) &^ m.sameZone[d]
	uploaded := e.retirementUploads.disks

	replacedByPeers := uploaded.hasAll(peers) && (e.abandoned != 0 || m.peersHaveReplicas(s, d))
	if uploaded.has(d) || replacedByPeers || !m.enforces(releaseWaitsForUploads) {
		next := m.step(s, protocol, "%s is released", d)
		released := &next.record.entries[d]
		*released = entry{
			joined: e.joined, retired: e.retired, abandoned: e.abandoned,
			startFence: e.startFence, settled: e.settled,
		}
		evidence := e.retirementUploads
		released.released = next.record.putFloor(&evidence)
		return
	}

	if s.ingesters[d].servesProven() && e.storedRetirement.hasAll(peers) {
		next := m.step(s, protocol, "%s uploads for its own retirement", d)
		next.upload(d, e.retired, &next.record.entries[d].retirementUploads)
	}

	for peer := range (peers &^ uploaded).all {
		if s.ingesters[peer].phase != serving {
			continue
		}
		// Storing the fence without an upload is evidence only for a scale-down.
		if !e.storedRetirement.has(peer) && s.ingesters[d].phase != destroyed {
			next := m.step(s, protocol, "%s stores the retirement of %s", peer, d)
			next.ingesters[peer].storeRecord(e.retired)
			next.record.entries[d].storedRetirement.add(peer)
		}
		if !s.ingesters[peer].unproven || e.abandoned != 0 || !m.enforces(releaseNeedsProvenPeers) {
			next := m.step(s, protocol, "%s uploads for the retirement of %s", peer, d)
			next.upload(peer, e.retired, &next.record.entries[d].retirementUploads)
			next.record.entries[d].storedRetirement.add(peer)
		}
	}
}

// peersHaveReplicas reports whether the record implies that each acknowledged sample of disk d has
// a replica in another zone.
func (m *model) peersHaveReplicas(s *state, d int) bool {
	if m.guaranteedReplicas(s) == 1 && m.enforces(releaseNeedsSecondReplica) {
		return false
	}
	r := &s.record
	abandonedPeers := r.members(r.latest) & r.abandoned(r.latest) &^ m.sameZone[d]
	return abandonedPeers == 0 || !m.enforces(releaseWaitsForAbandonedPeers)
}

// causeOfCallTo classifies a successful call. A released ingester may keep running and respond, but
// liveness must not rely on that.
func (s *state) causeOfCallTo(d int) cause {
	if d != bucket && s.record.entries[d].released != 0 {
		return fault
	}
	return protocol
}
