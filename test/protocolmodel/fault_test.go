package protocolmodel

// stopKind is a set of ways in which an ingester can stop.
type stopKind uint8

const (
	// cleanStop also takes a backup. The disk can be restored from it after a later stop.
	cleanStop stopKind = 1 << iota
	// rollback loses the marker, and leaves the disk in its current or any earlier state. It covers
	// power failures, recreated pods, removed files, and restored snapshots of a running ingester.
	rollback

	anyStop = cleanStop | rollback
)

func (m *model) injectFaults(s *state, d int) {
	i := &s.ingesters[d]
	if i.running() && i.stops < m.stops[d] {
		if m.stopKinds&cleanStop != 0 {
			m.stopCleanly(s, d)
		}
		if m.stopKinds&rollback != 0 {
			m.rollBack(s, d)
		}
	}

	if s.losses < m.losses && i.phase != unused && i.phase != destroyed {
		next := m.step(s, fault, "%s is destroyed", d)
		next.losses++
		if m.isSingleNode(s) {
			next.eraseSample(d)
		}
		next.ingesters[d] = ingester{process: process{phase: destroyed}}
	}
}

func (m *model) stopCleanly(s *state, d int) {
	i := &s.ingesters[d]
	if m.rolling && (m.pendingWork(s) != "" || m.outdatedWitnesses(s, d) != 0) {
		return
	}

	if i.phase == serving {
		next := &m.step(s, operator, "%s stops cleanly", d).ingesters[d]
		next.stop()
		next.stoppedCleanly = true
		if !m.rolling && next.stops < m.stops[d] && !next.backup.stoppedCleanly {
			next.backup = next.disk
		}
	}

	if i.backup.stoppedCleanly {
		next := m.step(s, fault, "%s is restored from a backup of its first clean stop", d)
		if !i.backup.hasSample {
			next.eraseSample(d)
		}
		next.ingesters[d].disk = i.backup
		next.ingesters[d].stop()
	}
}

// rollBack returns a disk to each of its earlier epochs, with and without the sample.
func (m *model) rollBack(s *state, d int) {
	for e := s.record.entries[d].joined; e <= s.ingesters[d].epoch; e++ {
		m.rollBackTo(m.step(s, fault, "%s stops and is rolled back", d), d, e)
		if s.ingesters[d].hasSample {
			next := m.step(s, fault, "%s stops and is rolled back to before the sample", d)
			m.rollBackTo(next, d, e)
			next.eraseSample(d)
		}
	}
}

func (m *model) rollBackTo(s *state, d int, e epoch) {
	s.ingesters[d].stop()
	s.ingesters[d].epoch = e
	if !m.enforces(startUsesUniqueRunID) {
		s.ingesters[d].run = 0 // A counter can return to a run before the initial state.
	}
}

func (i *ingester) stop() {
	i.process = process{phase: stopped}
	i.stops++
}

func (s *state) eraseSample(d int) {
	if s.ingesters[d].hasSample {
		s.ingesters[d].hasSample = false
		s.sample.erased = true
	}
}

func (s *state) destroyedDisks() (disks set) {
	for d := range maxDisks {
		if s.ingesters[d].phase == destroyed {
			disks.add(d)
		}
	}
	return disks
}
