package datahealth

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/duramendb/duramen/distributor/clients"
	"github.com/duramendb/duramen/tenant"
)

// recurringSeconds is how long the failed run of a batch job counts. It is long enough to raise the alert.
const recurringSeconds = 8 * 60

// reasonDropped means that drop_series or metric_relabel_configs drops all samples of a client.
const reasonDropped = "drop_series"

// reasonServerError means that all requests of a client end with a server error or a timeout.
const reasonServerError = "server_error"

// Rejection is the cluster-wide sum of the failures of one credential for one reason.
type Rejection struct {
	clients.Rejection

	// Recurring is true if several runs of a batch job have failed without a success.
	Recurring bool `json:"recurring,omitempty"`
	// Fault is true if the rejections count toward an alert.
	Fault bool `json:"fault"`
}

func (t *Tenant) assessRejections(tenantID string, o Observation) {
	for _, c := range t.Clients {
		if c.failing && !t.Paused { // Other alerts report an outage of the whole tenant.
			t.reported.Rejections = append(t.reported.Rejections, clients.Rejection{
				Credential: c.Credential, Reason: reasonServerError, Age: c.SilentSeconds,
				Example: fmt.Sprintf("all requests of the client with cluster %q fail or time out", c.Cluster),
			})
		}
		if c.dropped {
			t.reported.Rejections = append(t.reported.Rejections, clients.Rejection{
				Credential: c.Credential, Reason: reasonDropped, Age: c.SilentSeconds,
				Example: fmt.Sprintf("drop_series or metric_relabel_configs drops all samples of the client with "+
					"cluster %q", c.Cluster),
			})
		}
	}
	if len(t.reported.Rejections) == 0 {
		return
	}
	t.countFailedRuns(o.FailedRuns[tenantID], o.Now)
	slices.SortFunc(t.reported.Rejections, func(a, b clients.Rejection) int {
		return cmp.Or(cmp.Compare(a.Credential, b.Credential), cmp.Compare(a.Reason, b.Reason), a.Age-b.Age)
	})
	sent, discarded := map[string]int{}, map[string]int{}
	for _, c := range t.reported.Clients {
		sent[c.Credential] += c.Samples
	}
	var sum *Rejection
	for _, r := range t.reported.Rejections {
		discarded[r.Credential] += r.Samples
		if sum != nil && sum.Credential == r.Credential && sum.Reason == r.Reason {
			sum.Requests += r.Requests
			sum.Samples += r.Samples
			continue
		}
		t.Rejections = append(t.Rejections, Rejection{Rejection: r})
		sum = &t.Rejections[len(t.Rejections)-1]
	}

	for i := range t.Rejections {
		r := &t.Rejections[i]
		anonymous := tenantID == tenant.System && r.Credential == ""
		r.Recurring = r.Unresolved && t.FailedRuns[jobOf(r.Rejection)].recurring(r.Denied)
		switch {
		case r.Reason == clients.ReasonRateLimited && (t.Paused || t.catchesUp(r.Credential)):
		case r.Recurring && r.Age <= recurringSeconds && !anonymous,
			r.Reason == reasonDropped, r.Reason == reasonServerError:
			r.Fault = true
		case r.Requests == 0:
		case clients.Tolerable(r.Reason, r.Partial):
			r.Fault = t.hasLossyClient(r.Credential) ||
				clients.ManyDiscarded(discarded[r.Credential], cmp.Or(sent[r.Credential], sent[clients.Other]))
		default:
			r.Fault = true
		}
	}
}

// hasLossyClient reports whether one client of a credential loses many samples. The credential's total can hide that.
func (t *Tenant) hasLossyClient(credential string) bool {
	return slices.ContainsFunc(t.Clients, func(c Client) bool {
		return c.Credential == credential && clients.ManyDiscarded(c.discarded, c.SamplesPerMinute)
	})
}

// catchesUp reports whether a credential sends only a backfill or a shrinking backlog. The rate limit is meant
// to slow such clients down.
func (t *Tenant) catchesUp(credential string) bool {
	behind := slices.ContainsFunc(t.reported.Clients, func(r clients.Client) bool {
		return r.Credential == credential && r.Age <= recentSeconds && r.Lag > offTimeSeconds
	})
	return behind && !slices.ContainsFunc(t.Clients, func(c Client) bool {
		shrinks := c.LagSeconds > offTimeSeconds && (c.LagSeconds < c.previousLag || c.State != Lagging)
		return c.Credential == credential && c.SilentSeconds <= recentSeconds && !shrinks
	})
}
