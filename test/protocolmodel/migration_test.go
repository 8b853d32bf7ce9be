package protocolmodel

// migrate moves a stopped cluster of version 0.1.0 into the record.
func (m *model) migrate(s *state) {
	r := &s.record
	if m.origin != stoppedLegacyCluster || r.opened != 0 {
		return
	}

	var unregistered set
	for d := range len(m.disks) {
		if !r.registered.has(d) {
			unregistered.add(d)
		}
		if s.ingesters[d].phase != legacy {
			continue
		}
		m.register(s, d)

		// One replica is the worst case. It results from a loss, a restore or a raised factor.
		if r.latest == 0 && !s.sample.acknowledged && !m.withoutSample {
			m.step(s, fault, "version 0.1.0 has left the sample only on %s", d).storeOnlyReplica(d)
		}
	}

	if r.latest == 0 && s.destroyedDisks().hasAll(unregistered) {
		next := m.step(s, protocol, "the operator accepts the loss of the whole old ring")
		next.record.opened = next.record.put()
		next.record.changeEnded = next.record.opened
		next.recordLostRange()
	}
	if r.latest != 0 && r.remaining(r.latest)&unregistered == 0 {
		next := m.step(s, protocol, "the migrated record is opened")
		next.record.opened = next.record.putFence()
		next.record.changeBegan = next.record.opened
		next.record.registered = 0
	}
}

// register adds disk d and all ingesters of its saved ring to the record.
func (m *model) register(s *state, d int) {
	next := m.step(s, protocol, "%s registers its old ring", d)
	e := next.record.put()
	next.record.registered.add(d)
	next.ingesters[d].storeRecord(e)
	next.ingesters[d].startFirstRun()
	next.ingesters[d].active = true

	for peer := range len(m.disks) {
		// In a ring of 3 or more disks, the first disk has missed the join of the last disk.
		missed := d == 0 && peer == len(m.disks)-1 && peer >= 2
		listed := peer == d || !missed && m.enforces(migrationListsOldRing)
		if listed && next.record.entries[peer].joined == 0 {
			next.record.entries[peer].joined = e
		}
	}
}
