package protocolmodel

import "github.com/duramendb/duramen/ring/diskstate"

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
	var stored set
	for w := range m.witnesses(s, d, s.record.latest).all {
		if s.testimony(d, w).run == s.ingesters[d].run {
			stored.add(w)
		}
	}
	return m.count(m.latest(s), d, stored, 0).Witnessed()
}

// count evaluates the responses of the witnesses of disk d.
func (m *model) count(v *view, d int, responded, confirmed set) diskstate.Tally {
	return cached(v, call{function: callCount, disk: uint8(d), a: responded, b: confirmed}, func() diskstate.Tally {
		t := diskstate.NewTestimony("new")
		t.StoppedRun = stoppedRun
		for w := range responded.all {
			found := "other"
			if confirmed.has(w) {
				found = stoppedRun
			}
			t.Add(storageID(w), found, true)
		}
		return t.Count(v.Record, m.position(d).Zone)
	})
}

func (m *model) witnesses(s *state, d int, e epoch) set { return m.view(s, e).witnesses[d] }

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
