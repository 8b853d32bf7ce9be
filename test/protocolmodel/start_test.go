package protocolmodel

import (
	"errors"

	"github.com/duramendb/duramen/ring/diskstate"
)

// stoppedRun stands for the ID of the previous run in calls of the product.
const stoppedRun = "stopped"

var errNoMarker = errors.New("the marker is missing")

// restart returns the state with which the product begins a run after a stop.
func restart(stoppedCleanly bool) diskstate.State {
	disk := diskstate.State{Run: stoppedRun, Phase: diskstate.Running, Witnessed: map[string]string{"peer": "run"}}
	if stoppedCleanly {
		disk.Phase = diskstate.Stopped
	}
	disk.Restart(errNoMarker, "nonce")
	disk.BeginRun("new", "nonce")
	return disk
}

var restarted = map[bool]diskstate.State{false: restart(false), true: restart(true)}

func (i *ingester) startFirstRun() {
	i.phase = serving
	i.run = 1
}

// start is rule 5.
func (m *model) start(s *state, d int) {
	if m.isSingleNode(s) {
		return
	}

	switch i := &s.ingesters[d]; {
	case i.phase == stopped:
		next := &m.step(s, protocol, "%s starts", d).ingesters[d]
		disk := restarted[i.stoppedCleanly || !m.enforces(startChecksMarker)]
		if disk.Unproven != "" {
			next.becomeUnproven()
		}
		if len(disk.Witnessed) == 0 && m.enforces(startForgetsWitnessedRuns) {
			next.witnessedRuns = runTable{} // The table may come from a backup.
		}
		next.phase = starting
		next.stoppedCleanly = false
		next.previousRun = i.run
		next.run = i.stops + 1 // This is unique, like the random ID of a real run.
		if !m.enforces(startUsesUniqueRunID) {
			next.run = i.run + 1
		}
	case i.phase == starting:
		m.refreshWitnesses(s, d)
		m.callWitnesses(s, d)
		m.finishStart(s, d)
	case i.phase == serving && i.stops < m.stops[d]:
		m.refreshWitnesses(s, d)
		for w := range m.outdatedWitnesses(s, d).all {
			next := m.step(s, s.causeOfCallTo(w), "%s repeats its run ID to %s", d, w)
			m.storeRun(next, d, w)
		}
	}
}

// callWitnesses sends the ID of a new run to one more witness.
func (m *model) callWitnesses(s *state, d int) {
	i := &s.ingesters[d]
	for w := range (m.reachableWitnesses(s, d) &^ i.responded).all {
		next := m.step(s, s.causeOfCallTo(w), "%s reports its new run to %s", d, w)
		m.storeRun(next, d, w)

		caller, known := &next.ingesters[d], s.testimony(d, w)
		caller.responded.add(w)
		caller.storeRecord(known.epoch)
		if known.run == i.previousRun {
			caller.confirmed.add(w)
		}
	}
}

// finishStart lets an ingester serve once a majority of its witnesses has stored the run ID.
func (m *model) finishStart(s *state, d int) {
	i := &s.ingesters[d]
	v, responded := m.view(s, i.epoch), i.responded
	if !m.enforces(startCountsRetiredWitnesses) {
		responded &^= s.record.retired(i.epoch)
	}
	c := m.count(v, d, responded, i.confirmed)
	if !m.enforces(startNeedsWitnessMajority) {
		c.Total = 1
	}
	const timedOut = true // The timeout can end at any time.
	if t := (diskstate.Testimony{StoppedRun: stoppedRun}); !t.Suffices(c, timedOut) {
		return
	}

	var disk diskstate.State
	disk.Serve("new", c, "nonce")
	var next *state
	switch {
	case disk.Unproven == "":
		next = m.step(s, protocol, "%s serves", d)
	case i.responded.hasAll(v.witnesses[d] &^ s.destroyedDisks()):
		next = m.step(s, protocol, "%s serves without a confirmation", d)
		next.ingesters[d].becomeUnproven()
	default:
		next = m.step(s, fault, "%s serves after a witness timed out", d)
		next.ingesters[d].becomeUnproven()
	}
	next.ingesters[d].process = process{phase: serving}
}
