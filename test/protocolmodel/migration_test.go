package protocolmodel

import "github.com/duramendb/duramen/ring/record"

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
	if r.latest == 0 {
		return
	}
	if opened := m.latest(s).next(call{function: callEndMigration}, (*record.Record).EndMigration); opened != nil {
		next := m.step(s, protocol, "the migrated record is opened")
		next.record.opened = next.commit(opened)
		next.record.changeBegan = next.record.opened
		next.record.registered = 0
	}
}

// register adds disk d and all ingesters of its saved ring to the record.
func (m *model) register(s *state, d int) {
	registered := m.latest(s).next(call{function: callRegister, disk: uint8(d)}, func(next *record.Record) bool {
		var others []record.Disk
		for peer := range len(m.disks) {
			// In a ring of 3 or more disks, the first disk has missed the join of the last disk.
			missed := d == 0 && peer == len(m.disks)-1 && peer >= 2
			if peer != d && !missed && m.enforces(migrationListsOldRing) {
				others = append(others, m.position(peer))
			}
		}
		next.Register(m.position(d), others, m.factor)
		return true
	})

	next := m.step(s, protocol, "%s registers its old ring", d)
	next.record.registered.add(d)
	next.ingesters[d].storeRecord(next.commit(registered))
	next.ingesters[d].startFirstRun()
	next.ingesters[d].active = true
}
