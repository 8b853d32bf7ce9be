package protocolmodel

import (
	"fmt"
	"hash/maphash"
	"slices"
	"strings"
)

// result is the outcome of checking one property.
type result struct {
	states         int
	counterexample string // shortest trace to a violation, or "" if the property holds
}

// arrival identifies the transition that first reached a state.
type arrival struct{ parent, transition int32 }

// search visits the reachable states breadth-first, and numbers them in that order.
//
// To save memory, it identifies a visited state by a 64-bit hash. A collision could hide a state, but
// is unlikely and does not repeat, because each search has a new hash seed.
type search struct {
	model    *model
	arrivals []arrival
}

// run calls visit for each state until it returns false. It calls link for each transition.
func (g *search) run(visit func(id int32, s *state) bool, link func(from, to int32, c cause)) {
	seed := maphash.MakeSeed()
	level := []state{g.model.initialState()}
	ids := map[uint64]int32{maphash.Comparable(seed, g.model.identity(&level[0])): 0}
	g.arrivals = []arrival{{}}

	var nextLevel []state
	for id := int32(0); len(level) > 0; level, nextLevel = nextLevel, level[:0] {
		for i := range level {
			if !visit(id, &level[i]) {
				return
			}

			transitions := g.model.successors(&level[i])
			for n := range transitions {
				t := &transitions[n]
				hash := maphash.Comparable(seed, g.model.identity(&t.state))
				to, visited := ids[hash]
				if !visited {
					to = int32(len(g.arrivals))
					ids[hash] = to
					g.arrivals = append(g.arrivals, arrival{parent: id, transition: int32(n)})
					nextLevel = append(nextLevel, t.state)
				}
				link(id, to, t.cause)
			}
			id++
		}
	}
}

// replay returns a state and the numbered steps of a shortest path to it.
func (g *search) replay(id int32) (state, string) {
	var path []int32
	for ; id != 0; id = g.arrivals[id].parent {
		path = append(path, g.arrivals[id].transition)
	}
	slices.Reverse(path)

	var trace strings.Builder
	s := g.model.initialState()
	for i, n := range path {
		t := g.model.successors(&s)[n]
		fmt.Fprintf(&trace, "%2d. %s\n", i+1, g.model.describe(&s, &t))
		s = t.state
	}
	return s, trace.String()
}

func (m *model) describe(before *state, t *transition) string {
	text := t.text
	for _, d := range t.subjects {
		text = strings.Replace(text, "%s", m.name(d), 1)
	}

	switch d := t.subjects[0]; {
	case t.record.latest != before.record.latest:
		text += fmt.Sprintf(" (epoch %d)", t.record.latest)
	case t.sample.acknowledged != before.sample.acknowledged:
		text += " (acknowledged)"
	case t.sample.writeEpoch != before.sample.writeEpoch:
		text += fmt.Sprintf(" (the write uses epoch %d)", t.sample.writeEpoch)
	case t.ingesters[d].phase == stopped && t.ingesters[d].epoch < before.ingesters[d].epoch:
		text += fmt.Sprintf(" (the disk returns to epoch %d)", t.ingesters[d].epoch)
	}
	return text
}
