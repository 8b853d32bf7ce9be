package protocolmodel

// checkSafety searches for a query that lacks an acknowledged sample and has no warning.
func checkSafety(c config, disabled safeguard) result {
	g := search{model: newModel(c, disabled)}
	var counterexample string
	acknowledged := false

	g.run(func(id int32, s *state) bool {
		acknowledged = acknowledged || s.sample.acknowledged
		if violation := g.model.violation(s); violation != "" {
			_, trace := g.replay(id)
			counterexample = trace + "Violation: " + violation
		}
		return counterexample == ""
	}, func(_, _ int32, _ cause) {})

	if !acknowledged && counterexample == "" {
		panic("the configuration acknowledges no write, so it cannot test safety")
	}
	return result{states: len(g.arrivals), counterexample: counterexample}
}

func (m *model) violation(s *state) string {
	for d := range len(m.zones) {
		if m.rolling && s.ingesters[d].unproven {
			return "a rolling restart has made " + m.name(d) + " unproven"
		}
	}

	// This is the only exception to the invariant. If all replicas in a cluster were destroyed
	// instead of erased, the query must still have a warning.
	lostUnnoticed := s.sample.erased && !s.hasReplica()
	if !s.sample.acknowledged || lostUnnoticed {
		return ""
	}
	return m.partialRead(s)
}

func (s *state) hasReplica() bool {
	for d := range maxDisks {
		if s.ingesters[d].hasSample {
			return true
		}
	}
	return false
}
