package clients

import (
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/duramendb/duramen/tenant"
)

// Tenant holds the clients and rejections of one tenant. Its ages are in seconds, so clock skew between
// members has no effect on them.
type Tenant struct {
	Clients    []Client    `json:"clients,omitempty"`
	Rejections []Rejection `json:"rejections,omitempty"`
}

// Client describes the recent requests of one client.
type Client struct {
	Credential string `json:"credential,omitempty"`
	Cluster    string `json:"cluster,omitempty"`
	// Pure and Mixed count the recent requests without and with other clusters. A cluster that occurs mostly
	// beside others may be the label of one exporter instead of an external label.
	Pure  int `json:"pure,omitempty"`
	Mixed int `json:"mixed,omitempty"`
	// Companion is the HashCluster of another cluster in the last mixed request.
	Companion uint32 `json:"companion,omitempty"`
	Age       int    `json:"age,omitempty"`
	// FailingFor is the time from the last success to the last request. DroppedFor is the same for the last
	// request that was not Write.Dropped.
	FailingFor int `json:"failing_for,omitempty"`
	DroppedFor int `json:"dropped_for,omitempty"`
	// ServerErrorsFor is how long all requests have ended with a server error or a timeout.
	ServerErrorsFor int `json:"server_errors_for,omitempty"`
	// Lag is the age of the newest samples on arrival. It is negative for samples from the future.
	Lag int `json:"lag,omitempty"`
	// Samples is the number of samples that were sent in the last full minute.
	Samples int `json:"samples,omitempty"`
	// Discarded is the part of Samples that was rejected.
	Discarded int `json:"discarded,omitempty"`
}

// HashCluster returns a short form of a cluster label, which keeps reports small.
func HashCluster(value string) uint32 { return uint32(xxhash.Sum64String(value) >> 32) }

// Rejection describes the requests of one credential that have failed for one reason.
type Rejection struct {
	Credential string `json:"credential"`
	Reason     string `json:"reason"`
	// Requests and Samples cover the last full minute. Samples is known only if Partial is true.
	Requests int `json:"requests_per_minute"`
	Samples  int `json:"samples_per_minute,omitempty"`
	Age      int `json:"age_seconds"`
	// Partial is true if the reason discards single samples. Denied is true if it comes from access control.
	Partial bool `json:"partial,omitempty"`
	Denied  bool `json:"denied,omitempty"`
	// OldToken is auth.RejectedWrite.OldToken.
	OldToken bool `json:"old_token,omitempty"`
	// Unresolved is true for an old token, or if the process has accepted no later request of the credential.
	Unresolved bool   `json:"unresolved,omitempty"`
	Example    string `json:"example,omitempty"`
}

// Report returns the state of one tenant, or of one slice without examples.
func (t *Tracker) Report(selected tenant.Selection) map[string]Tenant {
	if selected.Tenant != "" {
		selected.Slice = tenant.SliceOf(selected.Tenant)
	}
	s, now := &t.slices[selected.Slice-1], t.now()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sweep(now)

	report := map[string]Tenant{}
	if selected.Tenant == "" {
		for id, state := range s.tenants {
			report[id] = state.report(now, false)
		}
	} else if state := s.tenants[selected.Tenant]; state != nil {
		report[selected.Tenant] = state.report(now, true)
	}
	return report
}

func (state *tenantState) report(now time.Time, withExamples bool) (t Tenant) {
	age := func(at time.Time) int { return max(0, int(now.Sub(at)/time.Second)) }
	for _, c := range state.clients {
		t.Clients = append(t.Clients, Client{
			Credential: c.credential, Cluster: c.cluster, Age: age(time.UnixMilli(c.last)),
			Lag: int(SmallerLag(c.lags[0], c.lags[1])), Samples: c.samples.lastMinute(now),
			Discarded: c.discarded.lastMinute(now), Pure: int(c.pure), Mixed: int(c.mixed),
			FailingFor: int((c.last - c.accepted) / 1000), DroppedFor: int((c.last - c.kept) / 1000),
			ServerErrorsFor: int((c.last - c.answered) / 1000), Companion: c.companion,
		})
	}
	for _, r := range state.rejections {
		if !withExamples {
			r.example = ""
		}
		t.Rejections = append(t.Rejections, Rejection{
			Credential: r.credential, Reason: r.reason, Age: age(r.last), Example: r.example,
			Requests: r.requests.lastMinute(now), Samples: r.samples.lastMinute(now),
			Partial: r.partial, Denied: r.denied, OldToken: r.oldToken, Unresolved: r.unresolved,
		})
	}
	return t
}
