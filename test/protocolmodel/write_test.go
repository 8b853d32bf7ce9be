package protocolmodel

import "github.com/duramendb/duramen/ring"

// write is rule 2. All requests of a write use one record. The model omits earlier failed attempts,
// because they only add replicas.
func (m *model) write(s *state, d int) {
	if m.withoutSample || s.sample.acknowledged || s.sample.zones.has(m.zone(d)) || s.ingesters[d].phase != serving {
		return
	}
	if m.isSingleNode(s) {
		m.step(s, protocol, "%s stores the sample", d).storeOnlyReplica(d)
		return
	}

	r := &s.record
	disk := s.diskState(d, m.view(s, max(s.ingesters[d].epoch, r.opened)))
	// A rollback can erase a fence that the disk has promised to enforce.
	if !m.enforces(writeWaitsForStartFence) {
		disk.Unproven = ""
	}
	if !disk.Writable() {
		return
	}
	for e := r.opened; e.by(r.latest); e++ {
		sameWrite := s.sample.writeEpoch == 0 || s.sample.writeEpoch == e
		routed := (r.members(e) &^ r.retired(e)).has(d)
		fenced := disk.Fenced(uint64(e)) && m.enforces(writeChecksFence)
		if !sameWrite || !routed || fenced {
			continue
		}

		next := m.step(s, protocol, "%s stores the sample", d)
		next.ingesters[d].hasSample = true
		next.sample.writeEpoch = e
		next.sample.zones.add(m.zone(d))
		v := m.view(s, e)
		if ring.QuorumOutcome(next.sample.zones.size(), 0, 0, 0, v.replicas, v.writeQuorum) == ring.Stored {
			next.sample.acknowledged = true
			next.sample.writeEpoch = 0
			next.sample.zones = 0
		}
	}
}

func (s *state) storeOnlyReplica(d int) {
	s.ingesters[d].hasSample = true
	s.sample.acknowledged = true
}
