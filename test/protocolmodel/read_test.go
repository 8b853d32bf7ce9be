package protocolmodel

import "fmt"

// readQuorum returns the number of zones that give a complete result with record e. These zones
// must overlap every write quorum. They must also be a majority of the replication factor, because
// rule 3 relies on that.
func (m *model) readQuorum(s *state, e epoch) int {
	zones := m.zonesOf(s.record.members(e)).size()
	if !m.enforces(readCountsExtraZones) {
		zones = 0
	}

	quorum := 0
	for _, factor := range m.factors(s, e) {
		quorum = max(quorum, max(zones, factor)-majority(factor)+1)
		if m.enforces(readNeedsMajority) {
			quorum = max(quorum, majority(factor))
		}
	}
	return quorum
}

// observeResponses records the responses without the sample that a querier can get in state s.
func (m *model) observeResponses(s *state) {
	if !s.sample.acknowledged {
		return
	}
	for d := range len(m.zones) {
		i, missedAt := &s.ingesters[d], &s.sample.missedAt[d]
		if i.servesProven() && !i.hasSample && !missedAt.by(i.epoch) {
			*missedAt = i.epoch
		}
	}
}

// zonesWithoutSample is rule 1. It returns the zones that can count for a query with record e
// without returning the sample.
func (m *model) zonesWithoutSample(s *state, e epoch) set {
	members := s.record.members(e)
	highestAccepted := e
	if !m.enforces(readChecksEpoch) {
		highestAccepted = s.record.latest
	}

	var missed set
	for d := range members.all {
		if s.sample.missedAt[d].by(highestAccepted) {
			missed.add(d)
		}
	}

	zones := m.zonesOf(missed)
	if m.enforces(readNeedsWholeZone) {
		zones &^= m.zonesOf(members &^ missed)
	}
	if m.enforces(readSkipsRetiredZone) {
		zones &= m.zonesOf(members &^ s.record.retired(e))
	}
	return zones
}

// partialRead describes a query that lacks the sample and has no warning. It returns "" if no such
// query exists.
func (m *model) partialRead(s *state) string {
	if m.isSingleNode(s) {
		return m.partialLocalRead(s)
	}
	if e := m.partialReadEpoch(s); e != 0 {
		return fmt.Sprintf("a query with epoch %d lacks the sample and has no warning", e)
	}
	return ""
}

// partialReadEpoch returns the first epoch with which a query can be silently partial, or 0.
func (m *model) partialReadEpoch(s *state) epoch {
	r := &s.record
	for e := r.opened; e.by(r.latest); e++ {
		if r.floor.by(e) || r.lostRange.by(e) {
			break // The query reads the sample from the bucket, or has a warning.
		}
		if m.zonesWithoutSample(s, e).size() >= m.readQuorum(s, e) {
			return e
		}
	}
	return 0
}
