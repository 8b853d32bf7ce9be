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
	// wrongClockSeconds exceeds the offset of each time zone.
	wrongClockSeconds = 15 * 3600
	// droppedSeconds is how long all samples must be dropped or fail. A single request often has only one metric.
	droppedSeconds = 2 * 60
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
	discarded   int  // part of SamplesPerMinute
	dropped     bool // see reasonDropped
	failing     bool // see reasonServerError
}

// Proven reports whether the client is continuous, and has written for 24 hours.
func (c Client) Proven() bool { return c.Continuous && c.ContinuousSeconds >= continuousSeconds }

// neverCurrent reports whether the client is a backfill, or has had a wrong clock from the start.
func (c Client) neverCurrent() bool {
	return c.ContinuousSeconds == 0 && c.LagSeconds > backfillSeconds
}

func (c Client) matches(r clients.Client) bool {
	return r.Credential == c.Credential && (r.Cluster == c.Cluster || c.Cluster == mixedCluster)
}

// requestMix is the sum of clients.Client.Pure and Mixed over all reports.
type requestMix struct{ pure, mixed int }

// The gap between these two conditions keeps a cluster from being added and removed in turn.
func (m requestMix) isSender() bool   { return 10*m.pure > m.mixed }
func (m requestMix) isExporter() bool { return 20*m.pure < m.mixed && m.mixed >= 100 }

// mayBeTargetOf reports whether a cluster looks like the label of a scrape target that fills whole requests of sender.
func (m requestMix) mayBeTargetOf(sender requestMix) bool {
	return 10*m.mixed > m.pure && sender.pure*m.mixed > m.pure*sender.mixed
}

// requestMixes returns the mix of each credential and cluster.
func (t *Tenant) requestMixes() map[[2]string]requestMix {
	mixes := map[[2]string]requestMix{}
	for _, r := range t.reported.Clients {
		key := [2]string{r.Credential, r.Cluster}
		mixes[key] = requestMix{mixes[key].pure + r.Pure, mixes[key].mixed + r.Mixed}
	}
	return mixes
}

// excuseRemovedTargets ends the continuity of silent clients that were probably scrape targets of an active client.
// A gateway that loses one of its clusters looks the same, so clients that have written for 24 hours are not excused.
func (t *Tenant) excuseRemovedTargets() {
	var mixes map[[2]string]requestMix
	for i, c := range t.Clients {
		if c.SilentSeconds < overdueSeconds || c.ContinuousSeconds == 0 || c.ContinuousSeconds >= continuousSeconds {
			continue
		}
		if mixes == nil {
			mixes = t.requestMixes()
		}
		mix := mixes[[2]string{c.Credential, c.Cluster}]
		companions := map[uint32]bool{}
		for _, r := range t.reported.Clients {
			if c.matches(r) {
				companions[r.Companion] = true
			}
		}
		if slices.ContainsFunc(t.Clients, func(sender Client) bool {
			return sender.Credential == c.Credential && sender.SilentSeconds <= recentSeconds &&
				companions[clients.HashCluster(sender.Cluster)] &&
				mix.mayBeTargetOf(mixes[[2]string{sender.Credential, sender.Cluster}])
		}) {
			t.Clients[i].ContinuousSeconds = 0
		}
	}
}

func (t *Tenant) hasClient(credential, cluster string) bool {
	return slices.ContainsFunc(t.Clients, func(c Client) bool {
		return c.Credential == credential && c.Cluster == cluster
	})
}

// addClients adds the reported clients that have no history. It ignores backfills, and
// removes the clients whose cluster has turned out to be the label of an exporter.
func (t *Tenant) addClients(o Observation, quota *clients.Quota) {
	mixes := t.requestMixes()
	t.Clients = slices.DeleteFunc(t.Clients, func(c Client) bool {
		return c.SilentSeconds <= recentSeconds && mixes[[2]string{c.Credential, c.Cluster}].isExporter()
	})

	isLive := func(r clients.Client) bool { return r.Lag <= backfillSeconds && r.Age < overdueSeconds }
	isSender := func(r clients.Client) bool { return mixes[[2]string{r.Credential, r.Cluster}].isSender() }
	for _, r := range t.reported.Clients {
		if isSender(r) && isLive(r) && !t.hasClient(r.Credential, r.Cluster) {
			t.addClient(r.Credential, r.Cluster, quota)
		}
	}
	for _, r := range t.reported.Clients {
		if slices.ContainsFunc(t.Clients, func(c Client) bool { return c.Credential == r.Credential }) {
			continue
		}
		if !isSender(r) {
			r.Cluster = mixedCluster
		}
		expect, _ := o.Expect(r.Credential)
		if isLive(r) || expect == auth.Continuous && r.Lag <= wrongClockSeconds && r.Age < overdueSeconds {
			t.addClient(r.Credential, r.Cluster, quota)
		}
	}
	slices.SortFunc(t.Clients, func(a, b Client) int {
		return cmp.Or(cmp.Compare(a.Credential, b.Credential), cmp.Compare(a.Cluster, b.Cluster))
	})
	if !t.admitted {
		t.admit(quota)
	}
}

// admit charges the tenant and its clients to quota. It removes the clients if the tenant does not fit.
func (t *Tenant) admit(quota *clients.Quota) {
	if len(t.Clients) == 0 {
		return
	}
	for _, c := range t.Clients { // A credential that has used up its quota must not displace the other clients.
		if !t.admitted && (c.Credential != clients.Other || len(t.Clients) == 1) {
			t.admitted = quota.AdmitTenant(c.Credential)
		}
	}
	if t.Untracked = !t.admitted; t.Untracked {
		t.Clients = nil
	}
	for _, c := range t.Clients {
		quota.AddClient(c.Credential)
	}
}

// removeMergedClients removes the clients that the distributors now count as clients.Other, as after a restart. They
// would look silent. A client that stops at another time stays in the reports until after it is overdue. One that
// stops during a restart or a long pause cannot be told from a merged client.
func (t *Tenant) removeMergedClients() {
	merging := slices.ContainsFunc(t.reported.Clients, func(r clients.Client) bool {
		return r.Credential == clients.Other && r.Age <= recentSeconds
	})
	t.Clients = slices.DeleteFunc(t.Clients, func(c Client) bool {
		justStopped := c.SilentSeconds > recentSeconds && c.SilentSeconds < overdueSeconds
		return merging && justStopped && !slices.ContainsFunc(t.reported.Clients, c.matches)
	})
}

// addClient adds a client, or merges it into clients.Other.
func (t *Tenant) addClient(credential, cluster string, quota *clients.Quota) {
	n := len(t.Clients)
	if n >= clients.MaxPerTenant || n > 0 && !quota.FitsClient(credential) {
		credential, cluster = clients.Other, clients.Other
	} else { // The client may have been the last merged one, which must not look like silence.
		t.Clients = slices.DeleteFunc(t.Clients, func(c Client) bool {
			return c.Credential == clients.Other && c.SilentSeconds < overdueSeconds
		})
	}
	if !t.hasClient(credential, cluster) {
		t.Clients = append(t.Clients, Client{Credential: credential, Cluster: cluster, isNew: true})
	}
	if t.admitted && len(t.Clients) > n {
		quota.AddClient(credential)
	}
}

// advanceClients updates the counters of all clients. Only the silence of covered clients grows.
func (t *Tenant) advanceClients(step int, covered func(*Client) bool) {
	if t.Paused {
		step = 0
	}
	for i := range t.Clients {
		c := &t.Clients[i]
		switch age := t.observe(c); {
		case c.isNew:
			c.SilentSeconds, c.isNew = age, false
		case age <= recentSeconds || age < c.SilentSeconds:
			if step > 0 && c.SilentSeconds < gapSeconds && !c.neverCurrent() {
				c.ContinuousSeconds += max(0, c.SilentSeconds+step-age)
			}
			c.SilentSeconds = age
		case covered(c):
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
	keptAge, answeredAge := forgetSeconds, forgetSeconds
	c.previousLag, c.SamplesPerMinute, c.discarded = c.LagSeconds, 0, 0
	for _, r := range t.reported.Clients {
		tracks := func(other Client) bool { return other.matches(r) }
		if !c.matches(r) && (c.Credential != clients.Other || slices.ContainsFunc(t.Clients, tracks)) {
			continue
		}
		if r.Age <= recentSeconds && age <= recentSeconds {
			c.LagSeconds = clients.SmallerLag(c.LagSeconds, r.Lag)
		} else if r.Age < age {
			c.LagSeconds = r.Lag
		}
		age = min(age, r.Age)
		keptAge = min(keptAge, r.Age+r.DroppedFor)
		answeredAge = min(answeredAge, r.Age+r.ServerErrorsFor)
		c.SamplesPerMinute += r.Samples
		c.discarded += r.Discarded
	}
	c.dropped = age <= recentSeconds && keptAge > droppedSeconds
	c.failing = age <= recentSeconds && answeredAge > droppedSeconds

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
		wasBackfill := c.neverCurrent() && (c.SilentSeconds >= overdueSeconds || !t.onlyClientOf(c.Credential))
		if c.SilentSeconds >= forgetSeconds || wasBackfill || t.replaced(c, exists) {
			continue
		}
		switch expect {
		case auth.Continuous:
			c.Continuous = c.ContinuousSeconds >= establishedSeconds || t.wroteLast(c)
		case auth.Intermittent:
			c.Continuous, c.dropped = false, false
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
// The successor must have started when the client stopped, and must have written steadily since. If the
// credential was deleted, a younger client with the same cluster label can have started earlier.
func (t *Tenant) replaced(c Client, credentialExists bool) bool {
	return c.SilentSeconds >= overdueSeconds && slices.ContainsFunc(t.Clients, func(next Client) bool {
		newCredential := next.Cluster == c.Cluster && (c.Cluster != "" || !credentialExists)
		newLabel := next.Credential == c.Credential && c.Cluster == ""
		overlap := next.ContinuousSeconds + next.SilentSeconds - c.SilentSeconds
		steady := next.SilentSeconds <= recentSeconds && next.ContinuousSeconds > establishedSeconds
		migrated := !credentialExists && c.Cluster != "" && c.Cluster != mixedCluster
		return (newCredential || newLabel) && steady && (migrated || max(overlap, -overlap) <= overdueSeconds) &&
			overlap < c.ContinuousSeconds-recentSeconds
	})
}
