package protocolmodel

// join is the first half of rule 3: a new disk adds itself to the record. A replacement is modeled
// as a join and a retirement, in either order.
func (m *model) join(s *state, d int) {
	if s.ingesters[d].phase != unused || s.record.opened == 0 && m.enforces(joinWaitsForOpenRecord) {
		return
	}

	if m.hasUnusedTwin(s, d) {
		return
	}

	next := m.step(s, operator, "%s joins", d)
	e := next.record.put()
	next.record.entries[d].joined = e
	next.ingesters[d].storeRecord(e)
	next.ingesters[d].startFirstRun()
	if e == 1 && m.origin == stoppedLegacyCluster {
		// Without the safeguard, the disk founds a second cluster.
		next.record.opened = e
		next.record.changeEnded = e
	}
}

// activate is the second half of rule 3. Before a disk accepts writes, each read quorum of an older
// record must contain an ingester that reports a newer epoch.
func (m *model) activate(s *state, d int) {
	i := &s.ingesters[d]
	if i.phase != serving || i.active {
		return
	}

	joined := s.record.entries[d].joined
	older := s.record.remaining(joined - 1)
	if !m.enforces(joinSkipsRemovedDisks) {
		older = s.record.members(joined - 1)
	}
	zones := m.zonesOf(older)

	required := 0
	for _, factor := range m.factors(s, s.record.latest) {
		required = max(required, majority(factor)-max(0, factor-zones.size()))
	}
	if (i.informedZones&zones).size() >= required || !m.enforces(joinInformsZones) {
		next := m.step(s, protocol, "%s becomes active", d)
		next.ingesters[d].active = true
		next.ingesters[d].informedZones = 0
		return
	}

	for peer := range older.all {
		active := s.ingesters[peer].active || !m.enforces(joinNeedsActivePeers)
		if active && s.ingesters[peer].phase == serving && !i.informedZones.has(m.zone(peer)) {
			next := m.step(s, s.causeOfCallTo(peer), "%s stores the join of %s", peer, d)
			next.ingesters[peer].storeRecord(joined)
			next.ingesters[d].informedZones.add(m.zone(peer))
		}
	}
}
