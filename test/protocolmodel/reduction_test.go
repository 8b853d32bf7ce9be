package protocolmodel

// This file is not part of the protocol. It skips states that cannot change the result of a search.

// addEagerStep adds a step that the search can take before all other steps, if there is one.
func (m *model) addEagerStep(s *state) {
	for d := 0; d < len(m.zones) && len(m.transitions) == 0; d++ {
		switch s.ingesters[d].phase {
		case stopped:
			// A stopped ingester is equivalent to a starting ingester whose calls are delayed.
			m.start(s, d)
		case destroyed:
			// Until its retirement, a destroyed disk is equivalent to a slow disk, except for liveness.
			if !m.withoutSample && !m.bucketDown {
				m.retire(s, d)
			}
		}
	}
}

// hasUnusedTwin reports whether an earlier spare is interchangeable with d, and should join first.
func (m *model) hasUnusedTwin(s *state, d int) bool {
	for twin := range m.sameZone[d].all {
		if twin < d && s.ingesters[twin].phase == unused && m.stops[twin] == m.stops[d] {
			return true
		}
	}
	return false
}

type stateIdentity struct {
	state
	pastIsSafe bool
}

// identity returns s without the fields that can no longer affect safety. The search visits one
// state of each identity.
func (m *model) identity(s *state) stateIdentity {
	if !s.sample.acknowledged || s.record.opened == 0 || m.rolling {
		return stateIdentity{state: *s}
	}

	pastIsSafe := m.pastEpochsStaySafe(s)
	if pastIsSafe && (s.record.floor != 0 || s.record.lostRange != 0) {
		return stateIdentity{pastIsSafe: true} // All later epochs are safe too.
	}

	// Fences affect only writes, and the write is over.
	id := stateIdentity{state: *s, pastIsSafe: pastIsSafe}
	id.record.fence = [maxEpochs]bool{}
	startsAreOver := true
	for d := range len(m.zones) {
		i := &id.ingesters[d]
		startsAreOver = startsAreOver && i.stops == m.stops[d] && i.phase != stopped && i.phase != starting
	}
	if !pastIsSafe {
		return id
	}

	// A query with a later epoch accepts every response so far. Apart from queries, only starts read
	// the epoch of an ingester. Without starts and writes, an activation has no effect either.
	for d := range len(m.zones) {
		id.sample.missedAt[d] = min(id.sample.missedAt[d], 1)
		if startsAreOver {
			id.ingesters[d].epoch = 0
			id.ingesters[d].active = true
			id.ingesters[d].informedZones = 0
		}
	}
	return id
}

// pastEpochsStaySafe reports whether the queries with all existing epochs are complete, even if each
// disk later gives the worst response that its remaining faults allow.
func (m *model) pastEpochsStaySafe(s *state) bool {
	worst := *s
	for d := range len(m.zones) {
		switch i, missedAt := &s.ingesters[d], &worst.sample.missedAt[d]; {
		case i.phase == destroyed:
		case i.stops < m.stops[d]:
			*missedAt = 1
		case !i.hasSample && !missedAt.by(i.epoch):
			*missedAt = max(i.epoch, 1)
		}
	}
	return m.partialReadEpoch(&worst) == 0
}

// dropUnusedRuns resets the run IDs and confirmations that no later step can read.
func (m *model) dropUnusedRuns(s *state) {
	for d := range len(m.zones) {
		i := &s.ingesters[d]
		if i.unproven && i.startFence == 0 {
			i.confirmed = 0
			i.previousRun = 0
		}
		if m.enforces(startForgetsWitnessedRuns) {
			i.backup.witnessedRuns = runTable{}
		}
		if i.stops == m.stops[d] && i.phase != stopped {
			i.run = 0
			i.backup = disk{}
		}

		if m.stops[d] == 0 || !m.enforces(startUsesUniqueRunID) {
			continue
		}
		i.dropUnusedRun(&s.bucketRuns[d])
		for w := range len(m.zones) {
			i.dropUnusedRun(&s.ingesters[w].witnessedRuns[d])
		}
	}
}

// dropUnusedRun resets a stored run ID if the ingester can never present that ID again.
func (i *ingester) dropUnusedRun(run *uint8) {
	if *run != i.run && *run != i.previousRun && *run != i.backup.run {
		*run = 0
	}
}
