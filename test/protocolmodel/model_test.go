package protocolmodel

import (
	"fmt"
	"strings"
)

// origin is the kind of deployment in the initial state.
type origin uint8

const (
	runningCluster origin = iota
	singleNode
	stoppedLegacyCluster
)

// config bounds one search.
type config struct {
	origin origin
	// disks and spares have one zone letter per disk. The spares may join at any time. Traces
	// number the disks within their zone: "aba" is a0, b0 and a1.
	disks, spares string
	factor        int
	newFactor     int // replication factor that the operator may change to, or 0

	stops       perDisk // maximum number of stops of each disk
	stopKinds   stopKind
	retirements uint8 // maximum number of retirements of intact disks
	losses      uint8 // maximum number of destroyed disks

	bucketDown bool // true if the bucket never responds, even after the faults have ended
	rolling    bool // true if ingesters restart one at a time, and must never become unproven
}

type perDisk [maxDisks]uint8

// cause classifies a step. Liveness may rely only on protocol steps, which include a required
// data-loss=accept.
type cause uint8

const (
	protocol cause = iota
	operator
	fault
)

// transition is one step and its resulting state.
type transition struct {
	state
	cause    cause
	text     string // has one %s for each of the used subjects
	subjects [2]int
}

// model generates the transitions of one configuration.
type model struct {
	config
	disabled      safeguard
	withoutSample bool

	zones       string        // zone letter of each disk, including the spares
	sameZone    [maxDisks]set // disks in the zone of each disk
	transitions []transition
	cache       viewCache
}

func newModel(c config, disabled safeguard) *model {
	m := &model{config: c, disabled: disabled, zones: c.disks + c.spares}
	m.cache = viewCache{byVersion: map[version]*view{}, byHistory: map[history]*[maxEpochs]*view{}}
	for d := range len(m.zones) {
		for other := range len(m.zones) {
			if m.zone(d) == m.zone(other) {
				m.sameZone[d].add(other)
			}
		}
	}
	return m
}

func (m *model) initialState() state {
	var s state
	switch m.origin {
	case singleNode:
		s.ingesters[0].startFirstRun()
		s.ingesters[0].active = true
	case stoppedLegacyCluster:
		for d := range len(m.disks) {
			s.ingesters[d].phase = legacy
		}
	case runningCluster:
		s.record.opened = s.record.put()
		for d := range len(m.disks) {
			s.record.entries[d].joined = s.record.latest
			s.ingesters[d].storeRecord(s.record.latest)
			s.ingesters[d].startFirstRun()
			s.ingesters[d].active = true
		}
		m.dropUnusedRuns(&s)
		for d := range len(m.disks) {
			for w := range m.witnesses(&s, d, s.record.latest).all {
				m.storeRun(&s, d, w)
			}
		}
	}
	m.dropUnusedRuns(&s)
	return s
}

// successors returns all transitions from s, in a fixed order. They are valid until the next call.
func (m *model) successors(s *state) []transition {
	m.transitions = m.transitions[:0]
	if m.addEagerStep(s); len(m.transitions) == 0 {
		m.addAllSteps(s)
	}

	for i := range m.transitions {
		m.dropUnusedRuns(&m.transitions[i].state)
		m.observeResponses(&m.transitions[i].state)
	}
	return m.transitions
}

func (m *model) addAllSteps(s *state) {
	for d := range len(m.zones) {
		m.write(s, d)
		m.activate(s, d)
		m.start(s, d)
		m.injectFaults(s, d)
		m.runSingleNode(s, d)
		if !m.bucketDown {
			m.join(s, d)
			m.retire(s, d)
			m.release(s, d)
			m.settle(s, d)
			m.acceptLoss(s, d)
		}
	}
	if !m.bucketDown {
		m.changeFactor(s)
		m.migrate(s)
	}
}

// step adds a transition, and returns its copy of s. The caller must apply the effect of the step
// to that copy before it adds another transition.
func (m *model) step(s *state, c cause, text string, subjects ...int) *state {
	m.transitions = append(m.transitions, transition{})
	t := &m.transitions[len(m.transitions)-1]
	t.state = *s
	t.cause = c
	t.text = text
	copy(t.subjects[:], subjects)
	return &t.state
}

func (m *model) enforces(g safeguard) bool { return m.disabled != g }

func (m *model) zone(d int) int { return int(m.zones[d] - 'a') }

func (m *model) name(d int) string {
	if d == bucket {
		return "the bucket"
	}
	return fmt.Sprintf("%c%d", m.zones[d], strings.Count(m.zones[:d], m.zones[d:d+1]))
}
