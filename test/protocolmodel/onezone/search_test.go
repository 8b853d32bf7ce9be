package onezone

import (
	"fmt"
	"slices"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier/storage/fanout/zoneproof"
	"github.com/duramendb/duramen/ring"
)

// scenario bounds a search.
type scenario struct {
	// zones has the zone of each ingester. The query tries to read only zone a.
	zones         []string
	steps, rounds int
}

// timeRanges lists the ranges of selectors, as intervals.
var timeRanges = []struct {
	first, last int64
	samples     set
}{{0, 0, beforeCut}, {1, 1, later}, {0, 1, beforeCut | later}}

// search combines the behaviors of all ingesters.
type search struct {
	scenario
	disabled safeguard

	quorum         []string
	behaviors      [][]*behavior // by ingester
	plans          []zoneproof.Round
	proofs         int // that cover a sample
	counterexample string
}

func (sc scenario) search(disabled safeguard) *search {
	s := &search{scenario: sc, disabled: disabled, quorum: slices.Compact(slices.Clone(sc.zones))}
	for i := range sc.zones {
		h := histories{
			initial: ingester{disabled: disabled, random: ingesterapi.MixHashes(uint64(i + 1))},
			rounds:  sc.rounds, byPlans: map[string]*behavior{},
		}
		h.extend([]moment{{ingester: h.initial, held: h.initial.plan()}}, allSteps(), sc.steps)
		s.behaviors = append(s.behaviors, h.behaviors)
	}
	s.plans = make([]zoneproof.Round, sc.rounds)
	s.combine(nil)
	return s
}

func (s *search) combine(chosen []*behavior) {
	if len(chosen) < len(s.zones) {
		for _, b := range s.behaviors[len(chosen)] {
			if s.counterexample == "" {
				s.combine(append(chosen, b))
			}
		}
		return
	}

	for round := range s.plans {
		s.plans[round] = s.plans[round][:0]
		for i, b := range chosen {
			s.plans[round] = append(s.plans[round], s.response(i, b.plans[round]))
		}
	}
	quorum := s.quorum
	if s.disabled == proofNeedsEachZone {
		quorum = quorum[:len(quorum)-1]
	}
	for _, r := range timeRanges {
		mint, maxt := ingesterapi.StoredFrom(r.first), ingesterapi.StoredFrom(r.last)
		if sources, outcome := zoneproof.Prove(s.plans, quorum, mint, maxt); outcome == zoneproof.Proven {
			s.read(chosen, sources, r.samples, nil)
		}
	}
}

// response returns the Plan response of ingester i.
func (s *search) response(i int, held ingesterapi.Coverage) zoneproof.Response {
	isOther := s.zones[i] != s.quorum[0]
	switch {
	case s.disabled == proofNeedsWholeZones && isOther && s.zones[i] == s.zones[i-1]:
		held = new(ingester).plan()
	case s.disabled == rangeCoversAllZones && isOther && held.Sums != nil:
		held.Stored = []ingesterapi.CommitCounts{{From: 1}}
	}
	return zoneproof.Response{Zone: s.zones[i], Ingester: ring.Member{Ordinal: i}, Held: held}
}

// read checks the result of a selector for each combination of effects.
func (s *search) read(chosen []*behavior, sources []zoneproof.Response, wanted set, effects []effect) {
	if len(effects) < len(chosen) {
		for _, e := range chosen[len(effects)].effects {
			s.read(chosen, sources, wanted, append(effects, e))
		}
		return
	}

	var required, returned set
	for _, e := range effects {
		required, returned = required|e.required&wanted, returned|e.listed
	}
	for _, source := range sources {
		e := effects[source.Ingester.Ordinal]
		if !source.StillHolds(ingesterapi.Coverage{Life: e.life}) && s.disabled != selectChecksLife {
			return // The query reads a quorum.
		}
		returned |= e.selected
	}
	if required != 0 {
		s.proofs++
	}
	if required&^returned != 0 && s.counterexample == "" {
		for i, e := range effects {
			s.counterexample += fmt.Sprintf("\nzone %s: %s", s.zones[i], chosen[i].traces[e])
		}
	}
}
