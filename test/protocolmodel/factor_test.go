package protocolmodel

// factors returns the old and the new replication factor of record e. They differ only during a
// change. Reads, writes and joins must satisfy both.
func (m *model) factors(s *state, e epoch) [2]int {
	from, to := m.factor, m.newFactor
	if m.origin == stoppedLegacyCluster {
		to = m.factor
		if m.enforces(migrationAssumesOneReplica) {
			from = 1
		}
	}

	switch {
	case s.record.changeEnded.by(e):
		return [2]int{to, to}
	case s.record.changeBegan.by(e) && m.enforces(changeUsesBothFactors):
		return [2]int{from, to}
	default:
		return [2]int{from, from}
	}
}

func (m *model) writeQuorum(s *state, e epoch) int {
	factors := m.factors(s, e)
	return majority(max(factors[0], factors[1]))
}

// guaranteedReplicas returns the smallest write quorum of any sample above the floor.
func (m *model) guaranteedReplicas(s *state) int {
	factors := m.factors(s, s.record.latest)
	return majority(min(factors[0], factors[1]))
}

// changeFactor changes the replication factor of a running cluster with two puts.
func (m *model) changeFactor(s *state) {
	r := &s.record
	if r.opened == 0 || r.changeEnded != 0 {
		return
	}
	if r.changeBegan == 0 {
		if m.newFactor != 0 {
			next := m.step(s, operator, "the change of the replication factor begins")
			next.record.changeBegan = next.record.putFence()
		}
		return
	}

	awaited := r.remaining(r.changeBegan) &^ r.changeUploads.disks
	if awaited == 0 || !m.enforces(changeWaitsForUploads) {
		next := m.step(s, protocol, "the change of the replication factor ends")
		next.record.changeEnded = next.record.putFloor(&next.record.changeUploads)
	}
	for d := range awaited.all {
		if s.ingesters[d].phase == serving {
			next := m.step(s, protocol, "%s uploads for the change of the replication factor", d)
			next.upload(d, r.changeBegan, &next.record.changeUploads)
		}
	}
}
