package onezone

import (
	"fmt"
	"slices"
	"strings"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// effect is the part of an ingester's history that its Plan responses do not show.
type effect struct {
	required, listed set // when the query began
	selected         set
	life             uint64 // during the Select
}

// behavior groups the histories of an ingester that have the same Plan responses.
type behavior struct {
	plans   []ingesterapi.Coverage // one per round
	effects []effect
	traces  map[effect]string
}

// moment is the state of an ingester after some steps.
type moment struct {
	ingester
	step step
	held ingesterapi.Coverage
	key  string // identifies held
}

// histories lists the behaviors of one ingester.
type histories struct {
	initial ingester
	rounds  int

	byPlans   map[string]*behavior
	behaviors []*behavior
}

// extend visits each history that starts with path, and has the given number of further steps.
func (h *histories) extend(path []moment, steps []step, left int) {
	if left == 0 {
		h.placeQuery(path, nil)
		return
	}
	for _, next := range steps {
		m := moment{ingester: h.initial, step: next}
		for _, earlier := range path[1:] { // A Recorder cannot be copied.
			earlier.step.run(&m.ingester)
		}
		next.run(&m.ingester)
		m.held = m.plan()
		m.key = fmt.Sprint(m.held.Life, m.held.Stored, m.held.Sums)
		h.extend(append(path, m), steps, left-1)
	}
}

// placeQuery visits each way to spread the events of a query over a path. events holds indexes into path: the start
// of the query, the Plan call of each round, and the Select call.
func (h *histories) placeQuery(path []moment, events []int) {
	if len(events) == h.rounds+2 {
		h.add(path, events)
		return
	}
	from := 0
	if n := len(events); n > 1 || n == 1 && h.initial.disabled != plansFollowTheStart {
		from = slices.Max(events)
	}
	for at := from; at < len(path); at++ {
		h.placeQuery(path, append(events, at))
	}
}

func (h *histories) add(path []moment, events []int) {
	start, plans, end := events[0], events[1:len(events)-1], events[len(events)-1]
	if slices.ContainsFunc(path[start+1:end+1], func(m moment) bool { return m.step.beforeQuery }) {
		return
	}

	key := ""
	for _, at := range plans {
		key += path[at].key + ";"
	}
	b := h.byPlans[key]
	if b == nil {
		b = &behavior{traces: map[effect]string{}}
		for _, at := range plans {
			b.plans = append(b.plans, path[at].held)
		}
		h.byPlans[key], h.behaviors = b, append(h.behaviors, b)
	}

	e := effect{path[start].acknowledged, path[start].listed, path[end].selected(), path[end].life}
	if _, known := b.traces[e]; !known {
		b.effects, b.traces[e] = append(b.effects, e), describe(path[:end+1], events)
	}
}

func describe(path []moment, events []int) string {
	var words []string
	for at, m := range path {
		words = append(words, m.step.name)
		for n, event := range events {
			switch {
			case event != at:
			case n == 0:
				words = append(words, "QUERY BEGINS")
			case n == len(events)-1:
				words = append(words, "SELECT")
			default:
				words = append(words, "PLAN")
			}
		}
	}
	return strings.Join(words[1:], "; ")
}
