package protocolmodel

import "github.com/duramendb/duramen/ring/record"

// retire is the first put of rule 4.
func (m *model) retire(s *state, d int) {
	if e := &s.record.entries[d]; e.joined == 0 || e.retired != 0 || m.isSingleNode(s) {
		return
	}

	c := protocol
	if s.ingesters[d].phase != destroyed {
		if c = operator; s.retirements == m.retirements {
			return
		}
	}
	next := m.step(s, c, "%s is retired", d)
	next.commit(m.latest(s).next(call{function: callRetire, disk: uint8(d)}, func(next *record.Record) bool {
		next.Retire(next.Find(storageID(d)))
		return true
	}))
	if c == operator {
		next.retirements++
	}
}

// release collects the evidence for the second put of rule 4, and performs that put.
func (m *model) release(s *state, d int) {
	e := &s.record.entries[d]
	if e.retired == 0 || e.released != 0 || s.record.opened == 0 {
		return
	}
	if released := m.tryRelease(s, d); released != nil {
		m.step(s, protocol, "%s is released", d).commit(released)
		return
	}

	v := m.latest(s)
	required := record.ReleaseUploads(*v.Find(storageID(d)))
	peers, uploaded := v.awaited(required, record.Report{}), e.retirementUploads.disks
	needProof := v.awaited(required, record.Report{}.AfterUpload(uint64(e.retired), true, 0, 0))
	if s.ingesters[d].servesProven() && e.storedRetirement.hasAll(peers) {
		next := m.step(s, protocol, "%s uploads for its own retirement", d)
		next.upload(d, e.retired, &next.record.entries[d].retirementUploads)
	}

	for peer := range (peers &^ uploaded).all {
		if s.ingesters[peer].phase != serving {
			continue
		}
		// Storing the fence without an upload is evidence only for a scale-down.
		if !e.storedRetirement.has(peer) && s.ingesters[d].phase != destroyed {
			next := m.step(s, protocol, "%s stores the retirement of %s", peer, d)
			next.ingesters[peer].storeRecord(e.retired)
			next.record.entries[d].storedRetirement.add(peer)
		}
		if !s.ingesters[peer].unproven || !needProof.has(peer) || !m.enforces(releaseNeedsProvenPeers) {
			next := m.step(s, protocol, "%s uploads for the retirement of %s", peer, d)
			next.upload(peer, e.retired, &next.record.entries[d].retirementUploads)
			next.record.entries[d].storedRetirement.add(peer)
		}
	}
}

// tryRelease returns the next record if the evidence releases disk d, or nil.
func (m *model) tryRelease(s *state, d int) *record.Record {
	e := &s.record.entries[d]
	done := m.evidence(e.retirementUploads, releaseWaitsForUploads)
	c := call{function: callRelease, disk: uint8(d), a: done.disks, b: e.storedRetirement, flag: done.includeSample}
	return m.latest(s).next(c, func(next *record.Record) bool {
		retired := *next.Find(storageID(d))
		reports := done.reports(retired.Retired)
		for peer := range (e.storedRetirement &^ done.disks).all {
			reports[storageID(peer)] = record.Report{Stored: retired.Retired}
		}

		if !m.enforces(releaseNeedsSecondReplica) {
			next.Factor = 3
		}
		for i, peer := range next.Disks {
			if peer.Abandoned != 0 && !m.enforces(releaseWaitsForAbandonedPeers) {
				next.Disks[i].Zone = retired.Zone // The disk is no longer a peer.
			}
		}
		return next.Release(retired, reports, next.MinFloor(done.floor()))
	})
}

// causeOfCallTo classifies a successful call. A released ingester may keep running and respond, but
// liveness must not rely on that.
func (s *state) causeOfCallTo(d int) cause {
	if d != bucket && s.record.entries[d].released != 0 {
		return fault
	}
	return protocol
}
