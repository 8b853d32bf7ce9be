package writestatus

import (
	"sync"
	"time"
)

// Durations in milliseconds.
const (
	// minOutage is how long all writes of a tenant must fail to count as an outage, for which rule
	// evaluation waits. After a shorter failure, clients resend their samples before rules need
	// them, because rules query with an offset.
	minOutage = 5_000
	// window is the length of the periods in which the tracker measures the progress of the slowest
	// remote-write client (Tenant.DeliveredUpTo). The reported value covers the current and the
	// previous period. Every active client should appear in it, because each remote-write shard of
	// Prometheus sends at least every 5 seconds.
	window = 10_000
	// A request shows a lagging client if the age of its newest sample is between minLag and maxLag.
	minLag, maxLag = 30_000, 190_000
)

// Tenant is the write status of one tenant. Times are milliseconds since the Unix epoch, and 0 means
// that the event has not happened.
type Tenant struct {
	// OutageStart and OutageEnd are the first and the last failure of the latest period in which all
	// writes failed. OutageEnd advances while the outage lasts.
	OutageStart int64 `json:"outage_start,omitempty"`
	OutageEnd   int64 `json:"outage_end,omitempty"`
	// AcceptingSince is the first accepted write after the latest outage, and LastAccepted the last.
	AcceptingSince int64 `json:"accepting_since,omitempty"`
	LastAccepted   int64 `json:"last_accepted,omitempty"`
	// DeliveredUpTo is the sample time that the slowest active client has reached. Clients send in
	// time order, so it is the minimum, over recent requests, of the newest timestamp in the request.
	// It is 0 if there was no recent request.
	DeliveredUpTo int64 `json:"delivered_up_to,omitempty"`
	// LaggingAt is like DeliveredUpTo, but only for the requests that were between minLag and maxLag late.
	// Waiting for a client with a longer lag would make recorded series disappear from instant queries.
	LaggingAt int64 `json:"lagging_at,omitempty"`
}

// Tracker records the successful and failed writes of one tenant on one distributor. The records
// show when writes were failing, and how far clients have caught up since. The zero value is ready
// to use. A Tracker is safe for concurrent use.
type Tracker struct {
	mu                        sync.Mutex
	status                    Tenant
	failingSince, lastFailure int64

	window            int64 // number of the current window
	current, previous delivery
}

// delivery holds DeliveredUpTo and LaggingAt of one window.
type delivery struct{ upTo, laggingAt int64 }

// Accepted records a successful write. newest is its newest sample timestamp, or 0 if it has none.
func (t *Tracker) Accepted(now time.Time, newest int64) {
	ms := now.UnixMilli()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.failingSince = 0
	t.status.LastAccepted = ms
	if t.status.AcceptingSince == 0 {
		t.status.AcceptingSince = ms
	}
	t.rotate(ms)
	t.current.upTo = earliest(t.current.upTo, newest)
	if lag := ms - newest; lag > minLag && lag < maxLag {
		t.current.laggingAt = earliest(t.current.laggingAt, newest)
	}
}

// Failed records a write that started at began and failed through no fault of the client.
func (t *Tracker) Failed(began, now time.Time) {
	ms := now.UnixMilli()
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.failingSince == 0 || ms-t.lastFailure > MaxWait.Milliseconds() {
		t.failingSince = max(began.UnixMilli(), t.status.LastAccepted)
	}
	t.lastFailure = ms
	if ms-t.failingSince >= minOutage {
		t.status.OutageStart, t.status.OutageEnd = t.failingSince, ms
		t.status.AcceptingSince = 0
	}
}

// Status reports the tenant's most recent write outage, and the timestamp up to which its clients
// have delivered their samples. An outage that ended more than MaxWait ago is omitted.
func (t *Tracker) Status(now time.Time) Tenant {
	ms := now.UnixMilli()
	t.mu.Lock()
	defer t.mu.Unlock()
	if age := ms - t.status.OutageEnd; max(age, -age) > MaxWait.Milliseconds() {
		t.status.OutageStart, t.status.OutageEnd = 0, 0
	}
	t.rotate(ms)
	t.status.DeliveredUpTo = earliest(t.current.upTo, t.previous.upTo)
	t.status.LaggingAt = earliest(t.current.laggingAt, t.previous.laggingAt)
	return t.status
}

// rotate advances the tracker to the fixed-length time window that contains ms (Unix milliseconds).
// For each window, the tracker records the timestamp up to which clients have delivered samples. It
// keeps only the current and the previous window. The caller must hold t.mu.
func (t *Tracker) rotate(ms int64) {
	switch n := ms / window; n - t.window {
	case 0, -1: // Concurrent requests can finish slightly out of order.
	case 1:
		t.window, t.previous, t.current = n, t.current, delivery{}
	default:
		t.window, t.previous, t.current = n, delivery{}, delivery{}
	}
}

// Merge combines the reports of all distributors to find each tenant's write outage, a period in
// which no distributor accepted the tenant's writes. Rulers postpone rule evaluation during an
// outage, so the failure of a single distributor or client must not count as one.
//
// The AcceptingSince and LastAccepted fields of the result are left zero.
func Merge(reports []Report) map[string]Tenant {
	merged := map[string]Tenant{}
	for _, report := range reports {
		for id, t := range report.Tenants {
			m := merged[id]
			m.OutageStart = earliest(m.OutageStart, t.OutageStart)
			m.OutageEnd = max(m.OutageEnd, t.OutageEnd)
			m.DeliveredUpTo = earliest(m.DeliveredUpTo, t.DeliveredUpTo)
			m.LaggingAt = earliest(m.LaggingAt, t.LaggingAt)
			merged[id] = m
		}
	}

	for id, m := range merged {
		end := m.OutageEnd
		for _, report := range reports {
			t := report.Tenants[id]
			if stillAccepting := t.LastAccepted > max(m.OutageStart, m.OutageEnd-window); stillAccepting {
				end = earliest(end, t.AcceptingSince)
			}
		}
		m.OutageEnd = end
		if m.OutageStart == 0 || m.OutageEnd-m.OutageStart < minOutage {
			m.OutageStart, m.OutageEnd = 0, 0
		}
		merged[id] = m
	}
	return merged
}

// earliest returns the smaller of two times, ignoring 0.
func earliest(a, b int64) int64 {
	if a == 0 || b != 0 && b < a {
		return b
	}
	return a
}
