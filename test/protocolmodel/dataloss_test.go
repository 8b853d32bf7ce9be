package protocolmodel

import "github.com/duramendb/duramen/ring/record"

// acceptLoss is data-loss=accept. The protocol assumes that the disk is really destroyed. The
// operator may accept any loss, but liveness may rely on that only if requiresAcceptance is true.
func (m *model) acceptLoss(s *state, d int) {
	e := &s.record.entries[d]
	awaitsRelease := e.retired != 0 && e.released == 0
	if !awaitsRelease || e.abandoned != 0 || s.ingesters[d].phase != destroyed {
		return
	}

	c := operator
	if m.requiresAcceptance(s, d) && m.enforces(operatorAcceptsLoss) {
		c = protocol
	}
	next := m.step(s, c, "the operator accepts the loss of %s", d)
	abandoned := m.latest(s).next(call{function: callAbandon, disk: uint8(d)}, func(next *record.Record) bool {
		next.Abandon(next.Find(storageID(d)), aboveSample)
		return true
	})
	next.commit(abandoned)
	if abandoned.Lost.Overlaps(0, 0) && m.enforces(acceptRecordsLostRange) {
		next.recordLostRange()
	}
}

// recordLostRange adds a lost range to the latest record. It does not cover later writes.
func (s *state) recordLostRange() {
	if s.sample.acknowledged && s.record.lostRange == 0 {
		s.record.lostRange = s.record.latest
	}
}

// requiresAcceptance defines the states in which destroyed disk d may block the cluster until an
// operator acts. In each of them, the other zones cannot prove that they have the samples of d.
func (m *model) requiresAcceptance(s *state, d int) bool {
	if m.latest(s).GuaranteedReplicas() == 1 {
		return true
	}

	for peer := range (s.record.members(s.record.latest) &^ m.sameZone[d]).all {
		i := &s.ingesters[peer]
		witnesses := m.witnesses(s, peer, s.record.latest)
		cannotStart := i.phase == starting &&
			(witnesses&^s.destroyedDisks()).size() < record.Majority(witnesses.size())
		if i.phase == destroyed || i.unproven || cannotStart {
			return true
		}
	}
	return false
}
