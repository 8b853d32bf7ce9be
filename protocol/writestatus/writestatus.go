// Package writestatus records when a distributor could not accept writes, and how far clients have
// resent their backlog since. Distributors use Tracker and Uptime to produce a Report. Rulers
// combine the reports with Merge to decide when the samples for an evaluation have arrived. See
// docs/concepts/rules.md#write-outages.
package writestatus

import (
	"sync"
	"time"
)

const (
	// MaxWait is the longest time that rules wait after an outage has ended. Distributors report an
	// outage for this long.
	MaxWait = 5 * time.Minute

	// ObserveInterval is how often Uptime.Observe must be called while the process accepts writes.
	ObserveInterval = 5 * time.Second
	// maxObservationGap tolerates two missed observations, such as slow readiness checks.
	maxObservationGap = 3 * ObserveInterval
)

// Report is the write status of one distributor. It is sent between processes as JSON.
type Report struct {
	// Uptime is how long the distributor has been reachable for clients without interruption. It is 0
	// if the distributor is not ready. A duration is immune to clock skew between processes.
	Uptime time.Duration `json:"uptime"`
	// HasOutage is true if any tenant has an outage, even if Tenants was not requested.
	HasOutage bool `json:"has_outage,omitempty"`
	// Tenants holds the status by tenant ID, if it was requested. Otherwise it holds only LaggingAt of
	// the tenants with a lagging client.
	Tenants map[string]Tenant `json:"tenants,omitempty"`
}

// Add adds the status of a tenant. Unless withTenants is true, it omits most of the status.
func (r *Report) Add(tenantID string, status Tenant, withTenants bool) {
	r.HasOutage = r.HasOutage || status.OutageEnd != 0
	if !withTenants {
		status = Tenant{LaggingAt: status.LaggingAt}
	}
	if status != (Tenant{}) {
		r.Tenants[tenantID] = status
	}
}

// Uptime measures how long a process has been able to accept writes without interruption. The
// process must update it regularly. A long gap between updates restarts the measurement, because
// the process may have been frozen. The zero value is ready to use, and is safe for concurrent use.
type Uptime struct {
	mu          sync.Mutex
	since, last time.Time
}

// Observe records that the process can accept writes at the time now.
func (u *Uptime) Observe(now time.Time) {
	now = now.Round(0) // The monotonic clock stops while the machine is suspended.
	u.mu.Lock()
	defer u.mu.Unlock()
	if now.Sub(u.last) > maxObservationGap || now.Before(u.since) {
		u.since = now
	}
	u.last = now
}

// At returns how long the process has been continuously able to accept writes. It returns 0 if that
// ability was last observed more than maxObservationGap ago.
func (u *Uptime) At(now time.Time) time.Duration {
	u.mu.Lock()
	defer u.mu.Unlock()
	if now.Sub(u.last) > maxObservationGap {
		return 0
	}
	return max(1, now.Sub(u.since))
}
