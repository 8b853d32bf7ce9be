package protocolmodel

import (
	"github.com/duramendb/duramen/ring/diskstate"
	"github.com/duramendb/duramen/ring/record"
)

// settle is rule 6.
func (m *model) settle(s *state, d int) {
	i, e := &s.ingesters[d], &s.record.entries[d]
	if e.released != 0 || s.record.opened == 0 {
		return
	}

	if i.phase == serving && i.unproven {
		disk := s.diskState(d, m.latest(s))
		if disk.Next(diskstate.Process{}) == diskstate.RecordUnprovenStart && m.runIsWitnessed(s, d) {
			m.recordUnprovenStart(s, d)
		} else if i.startFence == e.startFence && e.settled != 0 {
			next := &m.step(s, protocol, "%s becomes proven", d).ingesters[d]
			next.storeRecord(e.settled)
			next.unproven = false
			next.startFence = 0
		}
	}
	if e.startFence == 0 || e.settled != 0 {
		return
	}

	v, done := m.latest(s), m.evidence(e.startUploads, settleWaitsForUploads)
	settled := v.next(call{function: callSettle, disk: uint8(d), a: done.disks, flag: done.includeSample},
		func(next *record.Record) bool {
			unproven := next.Find(storageID(d))
			return next.Settle(unproven, done.reports(unproven.Started), next.MinFloor(done.floor()))
		})
	if settled != nil {
		m.step(s, protocol, "the start of %s is settled", d).commit(settled)
	}

	required := record.SettleUploads(*v.Find(storageID(d)))
	awaited := v.awaited(required, record.Report{}) &^ e.startUploads.disks
	needProof := v.awaited(required, record.Report{}.AfterUpload(uint64(e.startFence), true, 0, 0))
	for peer := range awaited.all {
		if p := &s.ingesters[peer]; p.phase == serving && (!p.unproven || !needProof.has(peer)) {
			next := m.step(s, protocol, "%s uploads for the start of %s", peer, d)
			next.upload(peer, e.startFence, &next.record.entries[d].startUploads)
		}
	}
}

func (m *model) recordUnprovenStart(s *state, d int) {
	next := m.step(s, protocol, "%s records its unproven start", d)
	fence := next.commit(m.latest(s).next(call{function: callMarkUnproven, disk: uint8(d)},
		func(next *record.Record) bool {
			next.MarkUnproven(next.Find(storageID(d)), false, aboveSample)
			return true
		}))
	next.ingesters[d].startFence = fence
	next.ingesters[d].storeRecord(fence)
}
