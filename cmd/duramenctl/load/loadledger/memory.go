package loadledger

import "sync"

// Memory holds the outcomes of a run in memory, for a sender that verifies its own run. Requests may
// be recorded in any order. The zero value is empty, and is safe for concurrent use.
type Memory struct {
	mu       sync.RWMutex
	outcomes map[requestKey]Outcome
}

type requestKey struct{ tenant, chunk, scrape int }

// Record stores the outcome of a request. A later outcome replaces an earlier one, except that
// Acknowledged is final. The sender must record Unknown before it sends the request.
func (m *Memory) Record(tenant, chunk, scrape int, outcome Outcome) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.outcomes == nil {
		m.outcomes = map[requestKey]Outcome{}
	}
	if key := (requestKey{tenant, chunk, scrape}); m.outcomes[key] != Acknowledged {
		m.outcomes[key] = outcome
	}
}

// Outcome returns the outcome of the request for the given tenant, chunk of series and scrape.
func (m *Memory) Outcome(tenant, chunk, scrape int) Outcome {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.outcomes[requestKey{tenant, chunk, scrape}]
}

// Count returns the number of recorded requests that have the given outcome.
func (m *Memory) Count(outcome Outcome) (n int) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	for _, recorded := range m.outcomes {
		if recorded == outcome {
			n++
		}
	}
	return n
}
