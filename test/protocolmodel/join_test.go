package protocolmodel

import "github.com/duramendb/duramen/ring/record"

// join is the first half of rule 3: a new disk adds itself to the record. A replacement is modeled
// as a join and a retirement, in either order.
func (m *model) join(s *state, d int) {
	if s.ingesters[d].phase != unused || !m.latest(s).open && m.enforces(joinWaitsForOpenRecord) {
		return
	}

	if m.hasUnusedTwin(s, d) {
		return
	}

	next := m.step(s, operator, "%s joins", d)
	e := next.commit(m.latest(s).next(call{function: callJoin, disk: uint8(d)}, func(next *record.Record) bool {
		return next.Join(m.position(d), next.Factor) == nil
	}))
	next.ingesters[d].storeRecord(e)
	next.ingesters[d].startFirstRun()
	if e == 1 && m.origin == stoppedLegacyCluster {
		// Without the safeguard, the disk founds a second cluster.
		next.record.opened = e
		next.record.changeEnded = e
	}
}

// activate is the second half of rule 3. Before a disk accepts writes, each read quorum of an older
// record must contain an ingester that reports a newer epoch.
func (m *model) activate(s *state, d int) {
	i := &s.ingesters[d]
	if i.phase != serving || i.active {
		return
	}

	joined, v := s.record.entries[d].joined, m.latest(s)
	if !m.enforces(joinSkipsRemovedDisks) {
		v = m.view(s, joined-1)
	}
	introduced := cached(v, call{function: callCheckIntroduced, joined: joined, a: i.informedZones}, func() bool {
		informed := func(peer record.Disk) bool { return i.informedZones.has(m.zone(indexOf(peer.StorageID))) }
		return v.CheckIntroduced(uint64(joined), informed) == nil
	})
	if introduced || !m.enforces(joinInformsZones) {
		next := m.step(s, protocol, "%s becomes active", d)
		next.ingesters[d].active = true
		next.ingesters[d].informedZones = 0
		return
	}

	for _, older := range v.Disks {
		peer := indexOf(older.StorageID)
		if older.Joined >= uint64(joined) || s.ingesters[peer].phase != serving || i.informedZones.has(m.zone(peer)) {
			continue
		}
		active := s.ingesters[peer].active || !m.enforces(joinNeedsActivePeers)
		if (record.Report{Stored: uint64(joined), Active: active}).Reveals(uint64(joined)) {
			next := m.step(s, s.causeOfCallTo(peer), "%s stores the join of %s", peer, d)
			next.ingesters[peer].storeRecord(joined)
			next.ingesters[d].informedZones.add(m.zone(peer))
		}
	}
}
