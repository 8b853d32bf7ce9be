package protocolmodel

import "slices"

// checkLiveness searches for a reachable state from which no sequence of protocol steps leads to a
// healthy state. It omits the sample, because no membership step depends on it.
func checkLiveness(c config, disabled safeguard) result {
	g := search{model: newModel(c, disabled)}
	g.model.withoutSample = true

	var queue []int32
	predecessors := [][]int32{nil}
	g.run(func(id int32, s *state) bool {
		if g.model.pendingWork(s) == "" {
			queue = append(queue, id)
		}
		return true
	}, func(from, to int32, c cause) {
		if int(to) == len(predecessors) {
			predecessors = append(predecessors, nil)
		}
		if c == protocol {
			predecessors[to] = append(predecessors[to], from)
		}
	})

	// Follow the protocol steps backward from the healthy states.
	recovers := make([]bool, len(g.arrivals))
	for ; len(queue) > 0; queue = queue[1:] {
		if id := queue[0]; !recovers[id] {
			recovers[id] = true
			queue = append(queue, predecessors[id]...)
		}
	}

	r := result{states: len(g.arrivals)}
	if stuck := slices.Index(recovers, false); stuck >= 0 {
		s, trace := g.replay(int32(stuck))
		r.counterexample = trace + "Violation: no healthy state is reachable, and " + g.model.pendingWork(&s)
	}
	return r
}

// pendingWork returns one reason why s is not healthy, or "". In a healthy state, every member
// accepts writes and counts for reads. Providing enough zones for a quorum is the operator's task.
func (m *model) pendingWork(s *state) string {
	if m.isSingleNode(s) {
		for d := range len(m.zones) {
			if s.ingesters[d].phase == serving && (m.bucketDown || s.record.entries[d].joined != 0) {
				return ""
			}
		}
		return "the single node is down or not in the record"
	}

	r := &s.record
	if r.opened == 0 {
		return "the record is not open"
	}
	if r.changeBegan != 0 && r.changeEnded == 0 {
		return "the replication factor is changing"
	}
	for d := range r.members(r.latest).all {
		switch i, e := &s.ingesters[d], &r.entries[d]; {
		case i.phase != serving:
			return "a member does not serve"
		case e.retired != 0:
			return "a retired disk is not released"
		case !i.active:
			return "a join is incomplete"
		case i.unproven || e.startFence != 0 && e.settled == 0:
			return "a start is not settled"
		}
	}
	return ""
}
