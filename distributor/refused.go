package distributor

import (
	"sync"
	"time"

	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/internal/perminute"
)

// maxKeptExample bounds the example that is kept of a refusal, in bytes.
const maxKeptExample = 300

// TenantRefusals says what was refused of a tenant lately.
type TenantRefusals struct {
	Tenant string `json:"tenant"`
	// LimitedPerMinute are requests answered with 429, over the last whole minute.
	LimitedPerMinute int `json:"limited_per_minute,omitempty"`
	// Reasons are those for which samples were refused for good since the tenant began to write, in no order.
	Reasons []RefusedReason `json:"reasons,omitempty"`
}

// RefusedReason are the samples that were refused for one reason.
type RefusedReason struct {
	Reason ingesterapi.Reason `json:"reason"`
	// PerMinute is over the last whole minute.
	PerMinute int `json:"per_minute"`
	// Last is when some were last refused, in milliseconds since the Unix epoch, and Example names one of them.
	Last    int64  `json:"last"`
	Example string `json:"example"`
}

// refusalLog keeps what was refused of one tenant: one example for each reason, of which there are some twenty. It is touched only when
// something is refused. Safe for concurrent use.
type refusalLog struct {
	limited perminute.Counter

	mu      sync.Mutex
	reasons map[ingesterapi.Reason]*refusedReason
}

type refusedReason struct {
	samples perminute.Counter
	example string
}

// note keeps what is refused of a request.
func (l *refusalLog) note(refused []Refusal, now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.reasons == nil {
		l.reasons = map[ingesterapi.Reason]*refusedReason{}
	}
	for _, r := range refused {
		known := l.reasons[r.Reason]
		if known == nil {
			known = &refusedReason{}
			l.reasons[r.Reason] = known
		}
		known.samples.Add(r.Samples, now)
		known.example = shorten(r.Example, maxKeptExample)
	}
}

func (l *refusalLog) read(tenantID string, now time.Time) TenantRefusals {
	limited, _ := l.limited.Minute(now)
	out := TenantRefusals{Tenant: tenantID, LimitedPerMinute: limited}
	l.mu.Lock()
	defer l.mu.Unlock()
	for reason, r := range l.reasons {
		n, last := r.samples.Minute(now)
		out.Reasons = append(out.Reasons, RefusedReason{reason, n, last.UnixMilli(), r.example})
	}
	return out
}

// Refusals returns the tenants of which something was refused since they began to write here. One that has not written for half an
// hour is forgotten.
func (d *Distributor) Refusals() (all []TenantRefusals) {
	now := d.now()
	for _, t := range d.tenants.All() {
		if r := t.refusals.read(t.id, now); r.LimitedPerMinute > 0 || len(r.Reasons) > 0 {
			all = append(all, r)
		}
	}
	return all
}
