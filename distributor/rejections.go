package distributor

import (
	"sync"
	"time"

	"github.com/duramendb/duramen/internal/perminute"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// maxKeptExample is the maximum length in bytes of the text that the distributor logs or keeps in
// memory as an example of rejected samples.
const maxKeptExample = 300

// TenantRejections summarizes the recently rejected requests and samples of one tenant.
type TenantRejections struct {
	Tenant string `json:"tenant"`
	// LimitedPerMinute is the number of requests that the rate limit rejected in the last full
	// minute.
	LimitedPerMinute int `json:"limited_per_minute,omitempty"`
	// Reasons has one entry for each reason for which samples were discarded since the tenant
	// became active on this distributor. The order is unspecified.
	Reasons []RejectionSummary `json:"reasons,omitempty"`
}

// RejectionSummary summarizes the samples of a tenant that were discarded for one reason.
type RejectionSummary struct {
	Reason ingesterapi.Reason `json:"reason"`
	// PerMinute is the number of samples that were discarded in the last full minute.
	PerMinute int `json:"per_minute"`
	// Last is the time of the latest rejection in milliseconds since the Unix epoch. Example
	// describes one of the samples in that rejection.
	Last    int64  `json:"last"`
	Example string `json:"example"`
}

// rejectionLog records why a tenant's writes were rejected. It keeps one counter and one example
// for each of about 20 reasons, so its size is bounded. It is safe for concurrent use, and is
// accessed only by requests that have rejections.
type rejectionLog struct {
	limited perminute.Counter

	mu      sync.Mutex
	reasons map[ingesterapi.Reason]*reasonStats
}

type reasonStats struct {
	samples perminute.Counter
	example string
}

// record counts the rejected samples of one write request by reason, and keeps the latest example
// for each reason.
func (l *rejectionLog) record(rejected []Rejection, now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.reasons == nil {
		l.reasons = map[ingesterapi.Reason]*reasonStats{}
	}
	for _, r := range rejected {
		stats := l.reasons[r.Reason]
		if stats == nil {
			stats = &reasonStats{}
			l.reasons[r.Reason] = stats
		}
		stats.samples.Add(r.Samples, now)
		stats.example = shorten(r.Example, maxKeptExample)
	}
}

func (l *rejectionLog) read(tenantID string, now time.Time) TenantRejections {
	limited, _ := l.limited.Minute(now)
	out := TenantRejections{Tenant: tenantID, LimitedPerMinute: limited}
	l.mu.Lock()
	defer l.mu.Unlock()
	for reason, r := range l.reasons {
		n, last := r.samples.Minute(now)
		out.Reasons = append(out.Reasons, RejectionSummary{reason, n, last.UnixMilli(), r.example})
	}
	return out
}

// Rejections returns a summary for each tenant that had requests or samples rejected by this
// distributor. A tenant's history is dropped after 30 minutes without writes.
func (d *Distributor) Rejections() (all []TenantRejections) {
	now := d.now()
	for _, t := range d.tenants.All() {
		if r := t.rejections.read(t.id, now); r.LimitedPerMinute > 0 || len(r.Reasons) > 0 {
			all = append(all, r)
		}
	}
	return all
}
