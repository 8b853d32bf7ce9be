package protocolmodel

func (i *ingester) startFirstRun() {
	i.phase = serving
	i.run = 1
}

// start is rule 5.
func (m *model) start(s *state, d int) {
	if m.isSingleNode(s) {
		return
	}

	switch i := &s.ingesters[d]; {
	case i.phase == stopped:
		next := &m.step(s, protocol, "%s starts", d).ingesters[d]
		if !i.stoppedCleanly && m.enforces(startChecksMarker) {
			next.becomeUnproven()
		}
		if m.enforces(startForgetsWitnessedRuns) {
			next.witnessedRuns = runTable{} // The table may come from a backup.
		}
		next.phase = starting
		next.stoppedCleanly = false
		next.previousRun = i.run
		next.run = i.stops + 1 // This is unique, like the random ID of a real run.
		if !m.enforces(startUsesUniqueRunID) {
			next.run = i.run + 1
		}
	case i.phase == starting:
		m.refreshWitnesses(s, d)
		m.callWitnesses(s, d)
		m.finishStart(s, d)
	case i.phase == serving && i.stops < m.stops[d]:
		m.refreshWitnesses(s, d)
		for w := range m.outdatedWitnesses(s, d).all {
			next := m.step(s, s.causeOfCallTo(w), "%s repeats its run ID to %s", d, w)
			m.storeRun(next, d, w)
		}
	}
}

// callWitnesses sends the ID of a new run to one more witness.
func (m *model) callWitnesses(s *state, d int) {
	i := &s.ingesters[d]
	for w := range (m.reachableWitnesses(s, d) &^ i.responded).all {
		next := m.step(s, s.causeOfCallTo(w), "%s reports its new run to %s", d, w)
		m.storeRun(next, d, w)

		caller, known := &next.ingesters[d], s.testimony(d, w)
		caller.responded.add(w)
		caller.storeRecord(known.epoch)
		if known.run == i.previousRun {
			caller.confirmed.add(w)
		}
	}
}

// finishStart lets an ingester serve once a majority of its witnesses has stored the run ID.
func (m *model) finishStart(s *state, d int) {
	i := &s.ingesters[d]
	witnesses := m.witnesses(s, d, i.epoch)
	quorum := majority(witnesses.size())
	if !m.enforces(startNeedsWitnessMajority) {
		quorum = 1
	}

	// Only the bucket can show that a retired witness has not been released and replaced.
	counted := witnesses
	if !i.responded.has(bucket) || !m.enforces(startCountsRetiredWitnesses) {
		counted &^= s.record.retired(i.epoch)
	}
	if (i.responded & counted).size() < quorum {
		return
	}

	var next *state
	switch {
	case (i.confirmed & counted).size() >= quorum:
		next = m.step(s, protocol, "%s serves", d)
	case i.responded.hasAll(witnesses &^ s.destroyedDisks()):
		next = m.step(s, protocol, "%s serves without a confirmation", d)
		next.ingesters[d].becomeUnproven()
	default:
		next = m.step(s, fault, "%s serves after a witness timed out", d)
		next.ingesters[d].becomeUnproven()
	}
	next.ingesters[d].process = process{phase: serving}
}
