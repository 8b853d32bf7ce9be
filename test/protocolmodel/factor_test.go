package protocolmodel

import "github.com/duramendb/duramen/ring/record"

// factors returns the replication factor of record e, and the previous factor during a change.
func (m *model) factors(r *history, e epoch) (factor, previous uint8) {
	from, to := uint8(m.factor), uint8(m.newFactor)
	migrates := m.origin == stoppedLegacyCluster
	if migrates {
		to = from
		if m.enforces(migrationAssumesOneReplica) {
			from = 1
		}
	}

	switch {
	case r.changeEnded.by(e):
		return to, 0
	case !r.changeBegan.by(e) && !migrates:
		return from, 0
	case !m.enforces(changeUsesBothFactors):
		return from, from
	default:
		return to, from
	}
}

// changeFactor changes the replication factor of a running cluster with two puts. Unlike the product,
// it may begin the change before the cluster has enough zones.
func (m *model) changeFactor(s *state) {
	r := &s.record
	if r.opened == 0 || r.changeEnded != 0 {
		return
	}
	if r.changeBegan == 0 {
		if m.newFactor != 0 {
			next := m.step(s, operator, "the change of the replication factor begins")
			next.record.changeBegan = next.record.putFence()
		}
		return
	}

	v, done := m.latest(s), m.evidence(r.changeUploads, changeWaitsForUploads)
	ended := v.next(call{function: callEndFactorChange, a: done.disks, flag: done.includeSample},
		func(next *record.Record) bool {
			return next.EndFactorChange(done.reports(next.FactorFence), next.MinFloor(done.floor()))
		})
	if ended != nil {
		next := m.step(s, protocol, "the change of the replication factor ends")
		next.record.changeEnded = next.commit(ended)
		next.record.changeUploads = uploads{}
	}
	awaited := v.awaited(v.FactorUploads(), record.Report{}) &^ r.changeUploads.disks
	for d := range awaited.all {
		if s.ingesters[d].phase == serving {
			next := m.step(s, protocol, "%s uploads for the change of the replication factor", d)
			next.upload(d, r.changeBegan, &next.record.changeUploads)
		}
	}
}
