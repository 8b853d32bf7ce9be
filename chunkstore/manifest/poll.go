package manifest

import (
	"sync"
	"time"
)

const (
	// pollBusy is the manifest poll interval for a tenant that is receiving blocks.
	pollBusy = 10 * time.Minute

	// pollIdle is the maximum manifest poll interval, which applies to idle tenants.
	pollIdle = 2 * time.Hour

	// pollDivisor divides the time since a tenant's last change to give its poll interval.
	// Ingesters upload a block every two hours, and two hours divided by 12 equals pollBusy.
	pollDivisor = 12
)

// PollInterval returns how long to wait before checking a tenant's list of blocks for changes
// again. The interval is a twelfth of the time since the last change, so inactive tenants are
// checked less often. It is clamped to the range [busy, idle].
func PollInterval(sinceChange, busy, idle time.Duration) time.Duration {
	return max(busy, min(sinceChange/pollDivisor, idle))
}

// pollState records when a tenant's manifest was last polled and when it last changed. It also records
// whether the list was compared with the blocks in the bucket. This state is kept even if the manifest
// is evicted from memory.
type pollState struct {
	compared bool // True once the manifest has been compared with the blocks in the bucket.
	// polledAt is when the newest version was last confirmed, or the zero time if it never was.
	// changedAt is when a new version was last found or a block was last added.
	polledAt, changedAt time.Time
	version             uint64
}

// pollSchedule decides when the manifest of a tenant must be read again. It is safe for concurrent use.
type pollSchedule struct {
	mu     sync.Mutex
	states map[string]*pollState
}

// stateFor returns the record of when a tenant's manifest was last checked for changes. It creates
// the record if necessary. The caller must hold p.mu.
func (p *pollSchedule) stateFor(tenantID string) *pollState {
	s := p.states[tenantID]
	if s == nil {
		s = &pollState{}
		p.states[tenantID] = s
	}
	return s
}

func (p *pollSchedule) isDue(tenantID string, now time.Time) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := p.stateFor(tenantID)
	return now.Sub(s.polledAt) >= PollInterval(now.Sub(s.changedAt), pollBusy, pollIdle) || now.Before(s.polledAt)
}

// record records that a check of the bucket at the given time found m to be the tenant's newest
// manifest. The record determines when the bucket is checked again.
func (p *pollSchedule) record(tenantID string, m *Manifest, at time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := p.states[tenantID]
	if s == nil {
		return
	}
	if lastAdded := time.UnixMilli(m.LastAddedAt()); lastAdded.After(s.changedAt) {
		s.changedAt = lastAdded
	}
	if !s.polledAt.IsZero() && m.Version != s.version {
		s.changedAt = at
	}
	if m.Version < s.version { // The manifest that the last scan has compared is lost.
		s.compared = false
	}
	s.polledAt, s.version = at, m.Version
}

func (p *pollSchedule) markCompared(tenantID string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.stateFor(tenantID).compared = true
}

func (p *pollSchedule) isCompared(tenantID string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := p.states[tenantID]
	return s != nil && s.compared
}
