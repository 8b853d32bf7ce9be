// Package datahealth decides whether the data of each tenant arrives and is processed as usual. Assess
// combines the reports of all members with the history of the clients. The package does no I/O. Package
// admin collects the reports, and package admin/usageseries stores the results and the history.
package datahealth

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/duramendb/duramen/distributor/clients"
	"github.com/duramendb/duramen/protocol/writestatus"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/auth"
)

// maxExampleRunes shortens the example of a problem.
const maxExampleRunes = 600

// minPausingOutage is the shortest write outage that could raise an alert about a client. If longer outages
// repeat, DuramenTenantWritesFailing fires.
const minPausingOutage = 2 * time.Minute

// maxUntrackedWrites limits the tenants that have a write status, but no entry in Report.Clients. A distributor has
// the status of at most 50,000 tenants, so only IDs that were chosen for their slice reach this limit.
const maxUntrackedWrites = 4000

// Report is the state of some tenants in one process.
type Report struct {
	Clients map[string]clients.Tenant `json:"clients,omitempty"`
	// Writes is set only by distributors.
	Writes   writestatus.Report `json:"writes"`
	Problems []tenant.Problem   `json:"problems,omitempty"`
	// Tokens holds the result of ExpiringTokens.
	Tokens []Token `json:"tokens,omitempty"`

	// History, FailedRuns and Alerts are set only by rulers, in a report about one tenant.
	History    []Client              `json:"history,omitempty"`
	FailedRuns map[string]FailedRuns `json:"failed_runs,omitempty"`
	Alerts     []Alert               `json:"alerts,omitempty"`
}

// Shrink makes the report about a slice fit into a response between members. An oversized response would pause the
// measurements for all tenants of the slice.
func (r *Report) Shrink() {
	for i := range r.Problems {
		r.Problems[i].Example = ""
	}
	untracked := 0
	for id := range r.Writes.Tenants {
		if _, tracked := r.Clients[id]; tracked {
			continue
		}
		if untracked++; untracked > maxUntrackedWrites {
			delete(r.Writes.Tenants, id)
		}
	}
}

// Alert is a pending or firing built-in alert about a tenant.
type Alert struct {
	Name        string    `json:"name"`
	State       string    `json:"state"`
	ActiveAt    time.Time `json:"active_at"`
	Summary     string    `json:"summary"`
	Description string    `json:"description"`
	RunbookURL  string    `json:"runbook_url"`
	// Recovering is true if the cause has ended, and the alert fires only because of keep_firing_for.
	Recovering bool `json:"recovering"`
}

// Observation is the state of some tenants in the whole cluster.
type Observation struct {
	Now     time.Time
	Reports []Report
	// Complete is true if all live distributors have reported, and the clock is trusted.
	Complete bool
	// RulerMissing is true if a live ruler has not reported. Rulers serve the Pushgateway API.
	RulerMissing bool
	// FailedRuns holds Tenant.FailedRuns of an earlier result, by tenant.
	FailedRuns map[string]map[string]FailedRuns
	// Expect returns the setting of a credential, and whether the credential exists.
	Expect func(credential string) (_ auth.Expectation, exists bool)
}

// Tenant is the data health of one tenant. All lists are sorted.
type Tenant struct {
	Clients    []Client         `json:"clients"`
	Rejections []Rejection      `json:"rejections"`
	Problems   []tenant.Problem `json:"problems"`
	// ExpiringTokens has the next expiry of each credential.
	ExpiringTokens []Expiry `json:"expiring_tokens"`
	// Paused is true while silence, lag and rate limiting do not count, because Duramen may be their cause.
	Paused bool `json:"paused"`
	// Merged is true while several active clients count as one, so that the silence of one is not detected.
	Merged bool `json:"merged"`
	// FailedRuns is keyed by the result of jobOf.
	FailedRuns map[string]FailedRuns `json:"-"`
	// Untracked is true if Clients is empty because of the clients.Quota.
	Untracked bool `json:"-"`

	reported clients.Tenant // concatenation of all reports
	admitted bool           // true if the clients.Quota counts the tenant
}

// Assess returns the health of the tenants that have a history or occur in a report. history holds the
// clients of an earlier result, and is not modified. step is the time by which their counters advance.
func Assess(o Observation, history map[string][]Client, step time.Duration) map[string]*Tenant {
	tenants := map[string]*Tenant{}
	entry := func(id string) *Tenant {
		if tenants[id] == nil {
			tenants[id] = &Tenant{}
		}
		return tenants[id]
	}
	var quota clients.Quota
	for id, known := range history {
		t := entry(id)
		t.Clients = slices.Clone(known)
		t.admit(&quota)
	}

	var writes []writestatus.Report
	var problems []tenant.Problem
	var tokens []Token
	ready := false
	for _, r := range o.Reports {
		for id, reported := range r.Clients {
			all := &entry(id).reported
			all.Clients = append(all.Clients, reported.Clients...)
			all.Rejections = append(all.Rejections, reported.Rejections...)
		}
		writes = append(writes, r.Writes)
		problems = append(problems, r.Problems...)
		tokens = append(tokens, r.Tokens...)
		ready = ready || r.Writes.Uptime > 0
	}

	outages := writestatus.Merge(writes)
	for id, status := range outages {
		if o.Now.UnixMilli()-status.OutageEnd <= recentSeconds*1000 {
			seconds := float64((status.OutageEnd - status.OutageStart) / 1000)
			problems = append(problems, tenant.Problem{Tenant: id, Kind: tenant.WriteOutage, Value: seconds})
		}
	}
	for _, p := range MergeProblems(problems) {
		entry(p.Tenant).Problems = append(entry(p.Tenant).Problems, p)
	}
	for id, expiring := range nextExpiries(tokens, o.Now) {
		entry(id).ExpiringTokens = expiring
	}

	for id, t := range tenants {
		outage := time.Duration(outages[id].OutageEnd-outages[id].OutageStart) * time.Millisecond
		t.Paused = !o.Complete || !ready || outage >= minPausingOutage
		if !t.Paused && !o.RulerMissing {
			t.removeMergedClients()
		}
		t.addClients(o, &quota)
		t.advanceClients(int(step/time.Second), func(c *Client) bool { return o.covers(id, c) })
		t.excuseRemovedTargets()
		t.classifyClients(o)
		t.Merged = slices.ContainsFunc(t.Clients, func(c Client) bool {
			return c.Credential == clients.Other && c.SilentSeconds < overdueSeconds
		})
		t.assessRejections(id, o)
	}
	return tenants
}

// covers reports whether the reports would show a request of c. While a ruler is missing, that is known only for
// the clients of distributors.
func (o Observation) covers(tenantID string, c *Client) bool {
	return !o.RulerMissing || slices.ContainsFunc(o.Reports, func(r Report) bool {
		return r.Writes.Uptime > 0 && slices.ContainsFunc(r.Clients[tenantID].Clients, c.matches)
	})
}

// MergeProblems returns one problem for each tenant, kind and reason, in this order.
func MergeProblems(problems []tenant.Problem) []tenant.Problem {
	merged := map[tenant.Problem]tenant.Problem{}
	for _, p := range problems {
		key := tenant.Problem{Tenant: p.Tenant, Kind: p.Kind, Reason: p.Reason}
		known := merged[key]
		if p.Kind == tenant.FailingRules || p.Kind == tenant.FailedNotifications {
			p.Value += known.Value
		} else { // The value is a duration, or several replicas report it.
			p.Value = max(p.Value, known.Value)
		}
		p.Example = fmt.Sprintf("%.*s", maxExampleRunes, max(p.Example, known.Example))
		merged[key] = p
	}
	return slices.SortedFunc(maps.Values(merged), func(a, b tenant.Problem) int {
		return cmp.Or(cmp.Compare(a.Tenant, b.Tenant), cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Reason, b.Reason))
	})
}
