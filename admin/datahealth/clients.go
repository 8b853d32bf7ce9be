package datahealth

import (
	"cmp"
	"slices"

	"github.com/duramendb/duramen/distributor/clients"
	"github.com/duramendb/duramen/tenant/auth"
)

// Durations in seconds.
const (
	// recentSeconds is the age up to which a request belongs to the current minute. It allows for a slow report.
	recentSeconds = 75
	// A client is continuous after continuousSeconds without a gap. Assessments are a minute apart, so they
	// observe at least gapSeconds of a 10-minute gap.
	continuousSeconds = 24 * 3600
	gapSeconds        = 9 * 60
	forgetSeconds     = 24 * 3600
	// establishedSeconds distinguishes a sender from a manual test with the same credential.
	establishedSeconds = 3 * 60
	// overdueSeconds and offTimeSeconds are the silence and the lag that are shown. Alerts fire later.
	overdueSeconds  = 5 * 60
	offTimeSeconds  = 2 * 60
	backfillSeconds = 3600
)

// mixedCluster is the cluster of a credential whose requests all have several clusters.
const mixedCluster = "(mixed)"

// State summarizes a client.
type State string

// The states of a client.
const (
	Writing State = "writing"
	// Idle is a pause of a client that is not continuous.
	Idle    State = "idle"
	Silent  State = "silent"
	Lagging State = "lagging"
	Ahead   State = "ahead"
)

// Client is a sender of a tenant's samples. Its counters do not advance while Tenant.Paused is true.
type Client struct {
	Credential string `json:"credential"`
	Cluster    string `json:"cluster"`
	State      State  `json:"state"`
	// Continuous is true if silence raises an alert.
	Continuous    bool `json:"continuous"`
	SilentSeconds int  `json:"silent_seconds"`
	// ContinuousSeconds is how long the client has written without a gap. After 24 hours, gaps do not reset it.
	ContinuousSeconds int `json:"continuous_seconds"`
	// LagSeconds is the age of the newest samples on arrival. It is negative for samples from the future.
	LagSeconds       int `json:"lag_seconds"`
	SamplesPerMinute int `json:"samples_per_minute"`

	isNew       bool
	previousLag int
}

func (t *Tenant) hasClient(credential, cluster string) bool {
	return slices.ContainsFunc(t.Clients, func(c Client) bool {
		return c.Credential == credential && c.Cluster == cluster
	})
}

// addClients adds the reported clients that have no history, and returns their number. It ignores backfills.
func (t *Tenant) addClients(room int) (added int) {
	isLive := func(r clients.Client) bool { return r.Lag <= backfillSeconds && r.Age < overdueSeconds }
	add := func(credential, cluster string) {
		if n := len(t.Clients); n >= clients.MaxPerTenant || n > 0 && added >= room {
			credential, cluster = clients.Other, clients.Other
		}
		if !t.hasClient(credential, cluster) {
			t.Clients = append(t.Clients, Client{Credential: credential, Cluster: cluster, isNew: true})
			added++
		}
	}
	for _, r := range t.reported.Clients {
		if r.Certain && isLive(r) && !t.hasClient(r.Credential, r.Cluster) {
			add(r.Credential, r.Cluster)
		}
	}
	for _, r := range t.reported.Clients {
		sameCredential := func(c Client) bool { return c.Credential == r.Credential }
		if isLive(r) && !slices.ContainsFunc(t.Clients, sameCredential) {
			add(r.Credential, mixedCluster)
		}
	}
	slices.SortFunc(t.Clients, func(a, b Client) int {
		return cmp.Or(cmp.Compare(a.Credential, b.Credential), cmp.Compare(a.Cluster, b.Cluster))
	})
	return added
}

// advanceClients updates the counters of all clients.
func (t *Tenant) advanceClients(step int) {
	if t.Paused {
		step = 0
	}
	for i := range t.Clients {
		c := &t.Clients[i]
		switch age := t.observe(c); {
		case c.isNew:
			c.SilentSeconds, c.isNew = age, false
		case age <= recentSeconds || age < c.SilentSeconds:
			if step > 0 && c.SilentSeconds < gapSeconds {
				c.ContinuousSeconds += max(0, c.SilentSeconds+step-age)
			}
			c.SilentSeconds = age
		default:
			c.SilentSeconds += step
		}
		if c.SilentSeconds >= gapSeconds && c.ContinuousSeconds < continuousSeconds {
			c.ContinuousSeconds = min(c.ContinuousSeconds, establishedSeconds)
		}
	}
}

// observe sets the lag and the rate of c from the reports, and returns the age of its last request.
func (t *Tenant) observe(c *Client) (age int) {
	age = forgetSeconds
	c.previousLag, c.SamplesPerMinute = c.LagSeconds, 0
	for _, r := range t.reported.Clients {
		// The merged clients change over time, so these two kinds match broadly.
		same := r.Credential == c.Credential && (r.Cluster == c.Cluster || c.Cluster == mixedCluster)
		if !same && c.Credential != clients.Other {
			continue
		}
		if r.Age <= recentSeconds && age <= recentSeconds {
			c.LagSeconds = clients.SmallerLag(c.LagSeconds, r.Lag)
		} else if r.Age < age {
			c.LagSeconds = r.Lag
		}
		age = min(age, r.Age)
		if same {
			c.SamplesPerMinute += r.Samples
		}
	}

	// The cluster of an undecoded request is unknown. A request without a valid token proves no client.
	for _, r := range t.reported.Rejections {
		if r.Credential == c.Credential && !r.Partial && !r.Denied && t.onlyClientOf(c.Credential) {
			age = min(age, r.Age)
		}
	}
	return age
}

func (t *Tenant) onlyClientOf(credential string) bool {
	n := 0
	for _, c := range t.Clients {
		if c.Credential == credential {
			n++
		}
	}
	return n == 1
}

// classifyClients sets the states, and removes the clients that are gone.
func (t *Tenant) classifyClients(o Observation) {
	kept := make([]Client, 0, len(t.Clients))
	for _, c := range t.Clients {
		expect, exists := o.Expect(c.Credential)
		if c.SilentSeconds >= forgetSeconds || t.replaced(c, exists) {
			continue
		}
		switch expect {
		case auth.Continuous:
			c.Continuous = c.ContinuousSeconds >= establishedSeconds || t.wroteLast(c)
		case auth.Intermittent:
			c.Continuous = false
		default:
			c.Continuous = c.ContinuousSeconds >= continuousSeconds
		}

		// A job that suddenly sends much older samples is a backfill. A lag that has grown is not.
		backfills := c.LagSeconds > backfillSeconds && !c.Continuous && c.State != Lagging
		switch {
		case c.SilentSeconds >= overdueSeconds && c.Continuous:
			c.State = Silent
		case c.SilentSeconds >= overdueSeconds:
			c.State = Idle
		case c.LagSeconds > offTimeSeconds && expect != auth.Intermittent && !backfills:
			c.State = Lagging
		case c.LagSeconds < -offTimeSeconds && expect != auth.Intermittent:
			c.State = Ahead
		default:
			c.State = Writing
		}
		kept = append(kept, c)
	}
	t.Clients = kept
}

// OffTime reports whether the client currently sends samples that are late or early.
func (c Client) OffTime() bool {
	return (c.State == Lagging || c.State == Ahead) && (c.SilentSeconds <= recentSeconds || c.Continuous)
}

// wroteLast reports whether no other client of the credential has written more recently.
func (t *Tenant) wroteLast(c Client) bool {
	return !slices.ContainsFunc(t.Clients, func(other Client) bool {
		return other.Credential == c.Credential && other.SilentSeconds < c.SilentSeconds
	})
}

// replaced reports whether a silent client continues with another credential, or has gained a cluster label.
// The successor must have started when the client stopped, and must have written steadily since.
func (t *Tenant) replaced(c Client, credentialExists bool) bool {
	return c.SilentSeconds >= overdueSeconds && slices.ContainsFunc(t.Clients, func(next Client) bool {
		newCredential := next.Cluster == c.Cluster && (c.Cluster != "" || !credentialExists)
		newLabel := next.Credential == c.Credential && c.Cluster == ""
		overlap := next.ContinuousSeconds + next.SilentSeconds - c.SilentSeconds
		steady := next.SilentSeconds <= recentSeconds && next.ContinuousSeconds > establishedSeconds
		return (newCredential || newLabel) && steady && max(overlap, -overlap) <= overdueSeconds &&
			overlap < c.ContinuousSeconds-recentSeconds
	})
}
