package protocolmodel

// testimony is the response of a witness about one disk.
type testimony struct {
	epoch epoch
	run   uint8
}

func (s *state) testimony(d, witness int) testimony {
	if witness == bucket {
		return testimony{epoch: s.record.latest, run: s.bucketRuns[d]}
	}
	w := &s.ingesters[witness]
	return testimony{epoch: w.epoch, run: w.witnessedRuns[d]}
}

// storeRun replaces the run ID of disk d at a witness.
func (m *model) storeRun(s *state, d, witness int) {
	runs := &s.bucketRuns
	if witness != bucket {
		runs = &s.ingesters[witness].witnessedRuns
	}
	// If runs are counted instead, a witness keeps the highest number.
	if run := s.ingesters[d].run; m.enforces(startUsesUniqueRunID) || run > runs[d] {
		runs[d] = run
	}
}

// runIsWitnessed reports whether a majority of the latest record's witnesses has the run ID of disk d.
// It is always true for the last run of a disk, because dropUnusedRuns resets all copies of that ID.
func (m *model) runIsWitnessed(s *state, d int) bool {
	witnesses, count := m.witnesses(s, d, s.record.latest), 0
	for w := range witnesses.all {
		if s.testimony(d, w).run == s.ingesters[d].run {
			count++
		}
	}
	return count >= majority(witnesses.size())
}

// witnesses returns the bucket, and the oldest disk of each other zone of record e that is not
// abandoned.
func (m *model) witnesses(s *state, d int, e epoch) (witnesses set) {
	r := &s.record
	candidates := r.members(e) &^ r.abandoned(e) &^ m.sameZone[d]
	for candidates != 0 {
		oldest := -1
		for c := range candidates.all {
			if oldest < 0 || r.entries[c].joined < r.entries[oldest].joined {
				oldest = c
			}
		}
		witnesses.add(oldest)
		candidates &^= m.sameZone[oldest]
	}
	witnesses.add(bucket)
	return witnesses
}

func (m *model) reachableWitnesses(s *state, d int) (reachable set) {
	for w := range m.witnesses(s, d, s.ingesters[d].epoch).all {
		if w == bucket && !m.bucketDown || w != bucket && s.ingesters[w].running() {
			reachable.add(w)
		}
	}
	return reachable
}

// outdatedWitnesses returns the reachable witnesses that lack the ID of the current run.
func (m *model) outdatedWitnesses(s *state, d int) (outdated set) {
	for w := range m.reachableWitnesses(s, d).all {
		if s.testimony(d, w).run != s.ingesters[d].run {
			outdated.add(w)
		}
	}
	return outdated
}

// refreshWitnesses lets an ingester fetch the latest record if that changes its witnesses.
func (m *model) refreshWitnesses(s *state, d int) {
	if m.witnesses(s, d, s.ingesters[d].epoch) != m.witnesses(s, d, s.record.latest) {
		m.step(s, protocol, "%s fetches the record", d).ingesters[d].storeRecord(s.record.latest)
	}
}
