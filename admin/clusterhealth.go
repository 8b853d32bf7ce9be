package admin

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/duramendb/duramen/admin/selfmonitoring"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/gossip"
	"github.com/duramendb/duramen/ring/memberrpc"
)

// ClusterHealth is the response of GET /api/v1/cluster.
type ClusterHealth struct {
	ring.Health

	// Self is the ID of the instance that served the request, or "" on a single node.
	Self              string                  `json:"self"`
	ReplicationFactor int                     `json:"replication_factor"`
	Quorum            int                     `json:"quorum"`
	Members           []ClusterMember         `json:"members"`
	Missing           []memberrpc.Unreachable `json:"missing,omitempty"`
}

// ClusterMember combines the ring entry of an instance with the health that the instance reports.
type ClusterMember struct {
	Member      string      `json:"member"`
	Zone        string      `json:"zone"`
	Roles       []ring.Role `json:"roles"`
	State       ring.State  `json:"state"`
	Version     string      `json:"version"`
	Address     string      `json:"address"`
	HTTPAddress string      `json:"http_address"`
	// Alive is the result of ring.Ring.Alive. LastSeen is when the last heartbeat arrived, in milliseconds
	// since the Unix epoch.
	Alive    bool  `json:"alive"`
	LastSeen int64 `json:"last_seen"`
	// Fresh is true for an ingester whose disk is not in the membership record.
	Fresh bool `json:"fresh,omitempty"`
	// Ownership is the fraction of all series of which the ingester holds a replica, from 0 to 1.
	Ownership float64 `json:"ownership"`
	// ShippedUpTo is a time in milliseconds since the Unix epoch. The ingester has uploaded all its
	// samples with older timestamps. It is 0 if the ingester has not reported a time yet.
	ShippedUpTo int64 `json:"shipped_up_to,omitempty"`
	// NotForgotten lists the reasons why an unreachable ingester is not removed from the ring
	// automatically. Each reason describes data that the removal could lose.
	NotForgotten []string `json:"not_forgotten,omitempty"`
	// CallError is the reason why the member did not respond. If it is set, Health is nil.
	CallError string         `json:"error,omitempty"`
	Health    *ProcessHealth `json:"health,omitempty"`
}

// unreachable reports whether the cluster member failed to respond to the health request. A member
// that is still joining the ring and sends heartbeats is not considered unreachable, because it
// does not accept requests yet.
func (m *ClusterMember) unreachable() bool {
	return m.Health == nil && (m.State != ring.Joining || !m.Alive)
}

// ServeCluster serves GET /api/v1/cluster. It reports the health of every member, and summarizes
// whether the cluster can tolerate the loss of another zone.
//
// An unreachable member delays the first request by a few seconds. Later calls to that member fail
// immediately.
func (a *API) ServeCluster(w http.ResponseWriter, r *http.Request) {
	cluster, snapshot, responses := a.collectHealth(r.Context())
	if a.syncRing(r.Context(), responses) {
		cluster, snapshot, _ = a.collectHealth(r.Context())
	}

	if snapshot == nil {
		cluster.Health = singleNodeHealth(cluster.Members[0])
	} else {
		cluster.Health = snapshot.HealthIn(a.proc.FailureDomain, conditionOf(cluster.Members))
		peers := slices.DeleteFunc(slices.Clone(cluster.Members),
			func(m ClusterMember) bool { return m.Member == cluster.Self })
		if len(peers) > 0 && !slices.ContainsFunc(peers, func(m ClusterMember) bool { return !m.unreachable() }) {
			cluster.Summary += " Instance " + cluster.Self +
				" cannot reach any other instance, so it may be the one that is isolated."
		}
	}

	cluster.addFailingChecks()
	var firing []string
	for _, m := range cluster.Members {
		if m.Health != nil {
			firing = append(firing, m.Health.FiringAlerts...)
		}
	}
	slices.Sort(firing)
	cluster.addFiringAlerts(slices.Compact(firing))
	errkind.WriteJSON(w, http.StatusOK, cluster)
}

// collectHealth requests the health of every instance in the cluster. The returned snapshot is the
// hash ring as it was before the requests, or nil on a single node. The overall status,
// cluster.Health, is left for the caller to compute.
func (a *API) collectHealth(ctx context.Context) (
	cluster ClusterHealth, snapshot *ring.Ring, responses []memberrpc.Response[ProcessHealth],
) {
	cluster = ClusterHealth{ReplicationFactor: 1, Quorum: 1}
	if a.proc.Gossip == nil {
		cluster.Members = []ClusterMember{a.singleNodeMember()}
	} else {
		known := a.proc.Gossip.RingPage()
		snapshot = a.proc.Gossip.Ring()
		cluster.Self, cluster.ReplicationFactor, cluster.Quorum = known.Self, known.ReplicationFactor, known.Quorum
		cluster.Members = describeMembers(known.Members, snapshot.Recipients())
	}

	responses, cluster.Missing = healthMethod.CallAll(ctx, a.proc.Members, healthRequest{Now: time.Now().UnixMilli()})
	for i := range cluster.Members {
		m := &cluster.Members[i]
		if at := slices.IndexFunc(responses,
			func(s memberrpc.Response[ProcessHealth]) bool { return s.Member == m.Member }); at >= 0 {
			m.Health = &responses[at].Value
		}
		if at := slices.IndexFunc(cluster.Missing,
			func(s memberrpc.Unreachable) bool { return s.Member == m.Member }); at >= 0 {
			m.CallError = cluster.Missing[at].Reason
		}
	}
	return cluster, snapshot, responses
}

// syncRing brings this instance's copy of the hash ring up to date, and reports whether the copy
// changed. It exchanges ring data with each ingester whose health response shows a different ring.
//
// Without this step, an instance that is cut off from gossip could miss an ingester's disk loss and
// report a healthy cluster.
func (a *API) syncRing(ctx context.Context, responses []memberrpc.Response[ProcessHealth]) bool {
	if a.proc.Gossip == nil {
		return false
	}

	before := versionText(a.proc.Gossip)
	for _, s := range responses {
		m, _ := a.proc.Gossip.Ring().Get(s.Member)
		differs := s.Value.RingVersion != versionText(a.proc.Gossip)
		if m.Has(ring.RoleIngester) && m.ID != a.proc.Members.Self() && differs {
			_ = a.proc.Peers.Exchange(ctx, m) // After a failure, the next request retries the exchange.
		}
	}
	return versionText(a.proc.Gossip) != before
}

// singleNodeMember returns this process's entry in the cluster's member list. It is used in
// single-node mode, where there is no ring to read the entry from.
func (a *API) singleNodeMember() ClusterMember {
	m := ClusterMember{
		State: ring.Active, Version: a.proc.Version, Ownership: 1, Alive: true, LastSeen: time.Now().UnixMilli(),
	}
	m.HTTPAddress = a.proc.HTTPAddress()
	m.Roles = a.proc.Roles
	return m
}

// singleNodeHealth returns the health summary of a single-node deployment. In a cluster, the ring
// computes this summary instead.
func singleNodeHealth(m ClusterMember) ring.Health {
	if m.Health == nil {
		return ring.Health{
			Level:   ring.LevelBad,
			Summary: "The health of this instance is unknown: " + m.CallError + ".",
			Reasons: []string{m.CallError},
		}
	}
	if m.Health.RejectsWrites != "" { // addFailingChecks adds the cause.
		return ring.Health{
			Level: ring.LevelBad, Summary: "Writes are failing. Clients retry them.", Reasons: []string{},
		}
	}
	return ring.Health{
		Level:   ring.LevelOK,
		Summary: "Single node without replication. During a restart, remote-write clients buffer samples and retry.",
		Reasons: []string{},
	}
}

// describeMembers converts ring members to their representation in the cluster health response. It
// includes only the members to which the health request was sent, which are listed in recipients.
func describeMembers(known []gossip.RingMember, recipients []ring.Member) (members []ClusterMember) {
	for _, m := range known {
		if slices.ContainsFunc(recipients, func(a ring.Member) bool { return a.ID == m.ID }) {
			members = append(members, ClusterMember{
				Member:       m.ID,
				Zone:         m.EffectiveZone,
				Roles:        m.Roles,
				State:        m.State,
				Version:      m.Version,
				Address:      m.Address,
				HTTPAddress:  m.HTTPAddress,
				Alive:        m.Alive,
				LastSeen:     m.Seen,
				Fresh:        m.Fresh,
				Ownership:    m.Share,
				ShippedUpTo:  m.ShippedUpTo,
				NotForgotten: m.NotForgotten,
			})
		}
	}
	return members
}

// conditionOf returns a function that classifies a ring member as healthy, starting, unreachable or
// rejecting writes. The function uses the member's health report and its state in the ring. It is
// meant to be passed to ring.Ring.Health.
func conditionOf(members []ClusterMember) func(ring.Member) ring.Condition {
	return func(m ring.Member) ring.Condition {
		i := slices.IndexFunc(members, func(c ClusterMember) bool { return c.Member == m.ID })
		switch {
		case i < 0, members[i].unreachable():
			return ring.Unreachable
		case members[i].Health == nil, m.State == ring.Joining && members[i].Health.failure(CheckIngester) != "":
			return ring.Starting
		case members[i].Health.RejectsWrites != "":
			return ring.RejectsWrites
		default:
			return ring.Healthy
		}
	}
}

// addFailingChecks lists the failed health checks of all cluster members in c.Reasons. If any check
// has failed, it raises c.Level, the overall severity, accordingly.
func (c *ClusterHealth) addFailingChecks() {
	var faults, names []string
	members := map[string][]string{} // member IDs by fault
	writesFail := false
	for _, m := range c.Members {
		if m.Health == nil {
			continue
		}
		for _, check := range m.Health.Checks {
			// The summary from the ring already covers members that are starting or did not
			// respond.
			covered := len(c.Missing) > 0 && (check.Name == CheckPeers || check.Name == CheckZones)
			if check.State == health.OK || check.State == health.Pending || covered {
				continue
			}
			writesFail = writesFail || check.Name == CheckWrites
			fault := check.Name + ": " + check.Error
			if members[fault] == nil {
				faults = append(faults, fault)
			}
			members[fault] = append(members[fault], m.Member)
			if !slices.Contains(names, check.Name) {
				names = append(names, check.Name)
			}
		}
	}

	for _, fault := range faults {
		if ids := strings.Join(members[fault], ", "); ids != "" {
			fault = ids + ": " + fault
		}
		c.Reasons = append(c.Reasons, fault)
	}
	switch {
	case writesFail && c.Level != ring.LevelBad:
		c.Level, c.SpareZones = ring.LevelBad, 0
		c.Summary = "Writes are failing. Clients retry them. Do not restart a zone."
	case len(names) > 0 && c.Level == ring.LevelOK:
		c.Level = ring.LevelWarn
		c.Summary = fmt.Sprintf("Needs attention: %s. %s", strings.Join(names, ", "), c.Summary)
	}
}

// addFiringAlerts adds the names of the firing self-monitoring alerts to the reasons in the cluster
// health response, and raises the severity level to at least a warning. These alerts cover problems
// with stored data or queries that no health check detects.
func (c *ClusterHealth) addFiringAlerts(names []string) {
	if len(names) == 0 {
		return
	}
	c.Reasons = append(c.Reasons, "firing alerts of the tenant "+selfmonitoring.Tenant+": "+strings.Join(names, ", "))
	if c.Level == ring.LevelOK {
		c.Level = ring.LevelWarn
		c.Summary = "Needs attention: self-monitoring alerts are firing. " + c.Summary
	}
}
