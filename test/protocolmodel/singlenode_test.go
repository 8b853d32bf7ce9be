package protocolmodel

import "github.com/duramendb/duramen/ring/record"

// firstClusterRun is a run ID that no other step uses.
const firstClusterRun = 255

// isSingleNode reports whether the deployment is a single node that has not become a cluster.
func (m *model) isSingleNode(s *state) bool {
	return m.origin == singleNode && s.record.opened == 0
}

// runSingleNode adds the steps of a single node. It has no witnesses and never waits for the record.
func (m *model) runSingleNode(s *state, d int) {
	if !m.isSingleNode(s) {
		return
	}

	switch i := &s.ingesters[d]; {
	case i.phase == stopped:
		next := &m.step(s, protocol, "the single node restarts on %s", d).ingesters[d]
		next.phase = serving
		next.stoppedCleanly = false
	case i.phase == unused && s.ingesters[d-1].phase == destroyed:
		next := &m.step(s, protocol, "the single node starts on the new disk %s", d).ingesters[d]
		next.startFirstRun()
		next.active = true
	case i.phase != serving || m.bucketDown:
		// The remaining steps write the record.
	case s.record.entries[d].joined == 0:
		next := m.step(s, protocol, "%s records itself as the only disk", d)
		e := next.commit(m.latest(s).next(call{function: callReserve, disk: uint8(d)}, func(next *record.Record) bool {
			next.Reserve(storageID(d), storageID(d))
			return true
		}))
		next.ingesters[d].storeRecord(e)
	default:
		// This is the first run in a cluster. A change of the replication factor may begin at once.
		next := m.step(s, operator, "%s restarts as a cluster and opens the record", d)
		next.ingesters[d].unproven = false
		next.ingesters[d].run = firstClusterRun
		next.record.opened = next.record.put()
		next.ingesters[d].storeRecord(next.record.opened)
	}
}

// partialLocalRead is partialRead for a single node, which queries only its own ingester.
func (m *model) partialLocalRead(s *state) string {
	for d := range len(m.zones) {
		if i := &s.ingesters[d]; i.phase == serving && i.active && !i.hasSample {
			return "a local query on " + m.name(d) + " lacks the sample and has no warning"
		}
	}
	return ""
}
