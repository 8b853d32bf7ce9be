package admin

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/duramendb/duramen/distributor/ownmetrics"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/gossip"
	"github.com/duramendb/duramen/ring/memberrpc"
)

// ClusterHealth is the answer of /api/v1/cluster.
type ClusterHealth struct {
	ring.Health

	// Self is the member that answers; "" when there is no cluster.
	Self              string                  `json:"self"`
	ReplicationFactor int                     `json:"replication_factor"`
	Quorum            int                     `json:"quorum"`
	Members           []ClusterMember         `json:"members"`
	Missing           []memberrpc.Unreachable `json:"missing,omitempty"`
}

// ClusterMember is a process as the ring knows it, and what it says about itself.
type ClusterMember struct {
	Member      string      `json:"member"`
	Zone        string      `json:"zone"`
	Roles       []ring.Role `json:"roles"`
	State       ring.State  `json:"state"`
	Version     string      `json:"version"`
	Address     string      `json:"address"`
	HTTPAddress string      `json:"http_address"`
	// Alive is the result of ring.Ring.Alive. LastHeard is when the last heartbeat arrived, in milliseconds
	// since the Unix epoch.
	Alive     bool  `json:"alive"`
	LastHeard int64 `json:"last_heard"`
	// Share is the part of all series of which an ingester has a copy, from 0 to 1.
	Share float64 `json:"share"`
	// ShippedUpTo: what an ingester has accepted with older timestamps is in the bucket. 0 is nothing so far.
	ShippedUpTo int64 `json:"shipped_up_to,omitempty"`
	// Kept says why a silent ingester is not forgotten by itself: what may be lost with it.
	Kept []string `json:"kept,omitempty"`
	// Silent is why it did not answer; then Health is nil.
	Silent string         `json:"silent,omitempty"`
	Health *ProcessHealth `json:"health,omitempty"`
}

// away reports that the member neither answers nor says by gossip that it is starting.
func (m *ClusterMember) away() bool { return m.Health == nil && (m.State != ring.Joining || !m.Alive) }

// ServeCluster says how all members are, and in a sentence whether another zone may fail. Who is silent holds it up for seconds the
// first time, and then no longer.
func (a *API) ServeCluster(w http.ResponseWriter, r *http.Request) {
	page, members, answers := a.askHealth(r.Context())
	if a.learnMembers(r.Context(), answers) {
		page, members, _ = a.askHealth(r.Context())
	}
	if members == nil {
		page.Health = aloneHealth(page.Members[0])
	} else {
		page.Health = members.Health(conditionOf(page.Members))
		others := slices.DeleteFunc(slices.Clone(page.Members), func(m ClusterMember) bool { return m.Member == page.Self })
		if len(others) > 0 && !slices.ContainsFunc(others, func(m ClusterMember) bool { return !m.away() }) {
			page.Sentence += " Or " + page.Self + " is cut off: it reaches no other process."
		}
	}
	page.addFailingChecks()
	page.addFiringAlerts(a.proc.FiringAlerts())
	errkind.WriteJSON(w, http.StatusOK, page)
}

// askHealth asks all members how they are. The ring is as it was when they were asked, nil without a cluster; what follows from it is
// not in the page yet.
func (a *API) askHealth(ctx context.Context) (page ClusterHealth, members *ring.Ring, answers []memberrpc.Response[ProcessHealth]) {
	page = ClusterHealth{ReplicationFactor: 1, Quorum: 1}
	if a.proc.Gossip == nil {
		page.Members = []ClusterMember{a.onlyMember()}
	} else {
		known := a.proc.Gossip.RingPage()
		members = a.proc.Gossip.Ring()
		page.Self, page.ReplicationFactor, page.Quorum = known.Self, known.ReplicationFactor, known.Quorum
		page.Members = membersOf(known.Members, memberrpc.Recipients(a.proc.Gossip.Ring()))
	}
	now := strconv.FormatInt(time.Now().UnixMilli(), 10)
	answers, page.Missing = memberrpc.CallAll(ctx, a.proc.Members, healthMethod, url.Values{askedAt: {now}})
	for i := range page.Members {
		m := &page.Members[i]
		if at := slices.IndexFunc(answers, func(s memberrpc.Response[ProcessHealth]) bool { return s.Member == m.Member }); at >= 0 {
			m.Health = &answers[at].Value
		}
		if at := slices.IndexFunc(page.Missing, func(s memberrpc.Unreachable) bool { return s.Member == m.Member }); at >= 0 {
			m.Silent = page.Missing[at].Reason
		}
	}
	return page, members, answers
}

// learnMembers exchanges members with ingesters that know others than this process does, which gossip may not reach: then it has not
// heard of a disk that was lost either. It reports whether there was news.
func (a *API) learnMembers(ctx context.Context, answers []memberrpc.Response[ProcessHealth]) bool {
	if a.proc.Gossip == nil {
		return false
	}
	before := a.proc.Gossip.Digest()
	for _, s := range answers {
		m, _ := a.proc.Gossip.Ring().Get(s.Member)
		theirs := cmp.Or(s.Value.RingDigest, digestText(a.proc.Gossip)) // an older version does not say
		if m.Has(ring.RoleIngester) && m.ID != a.proc.Members.Self() && theirs != digestText(a.proc.Gossip) {
			_ = a.proc.Peers.Exchange(ctx, m) // who is away by now is asked again, when others have news
		}
	}
	return a.proc.Gossip.Digest() != before
}

// onlyMember is this process without a cluster.
func (a *API) onlyMember() ClusterMember {
	m := ClusterMember{State: ring.Active, Version: a.proc.Version, Share: 1, Alive: true, LastHeard: time.Now().UnixMilli()}
	m.HTTPAddress = a.proc.HTTPAddress()
	m.Roles = a.proc.Roles
	return m
}

// aloneHealth is what ring.Health is for a process without a cluster.
func aloneHealth(m ClusterMember) ring.Health {
	if m.Health == nil {
		return ring.Health{Level: ring.LevelBad, Sentence: "This process does not say how it is: " + m.Silent + ".", Reasons: []string{m.Silent}}
	}
	if m.Health.RefusesWrites != "" { // addFailingChecks adds the cause.
		return ring.Health{Level: ring.LevelBad, Sentence: "Writes are failing. Clients retry them.", Reasons: []string{}}
	}
	return ring.Health{Level: ring.LevelOK, Sentence: "One process. While it restarts, senders wait and send again.", Reasons: []string{}}
}

// membersOf describes those members that are asked.
func membersOf(known []gossip.RingMember, asked []ring.Member) (members []ClusterMember) {
	for _, m := range known {
		if slices.ContainsFunc(asked, func(a ring.Member) bool { return a.ID == m.ID }) {
			members = append(members, ClusterMember{
				Member: m.ID, Zone: m.EffectiveZone, Roles: m.Roles, State: m.State, Version: m.Version, Address: m.Address,
				HTTPAddress: m.HTTPAddress, Alive: m.Alive, LastHeard: m.Seen, Share: m.Share, ShippedUpTo: m.ShippedUpTo, Kept: m.NotForgotten,
			})
		}
	}
	return members
}

// conditionOf tells the ring who has answered. One that starts does not, and says so by gossip.
func conditionOf(members []ClusterMember) func(ring.Member) ring.Condition {
	return func(m ring.Member) ring.Condition {
		i := slices.IndexFunc(members, func(c ClusterMember) bool { return c.Member == m.ID })
		switch {
		case i < 0, members[i].away():
			return ring.Silent
		case members[i].Health == nil, m.State == ring.Joining && members[i].Health.failure(CheckIngester) != "":
			return ring.Starting
		case members[i].Health.RefusesWrites != "":
			return ring.RefusesWrites
		default:
			return ring.Answers
		}
	}
}

// addFailingChecks lists every check that is not OK as a reason, and raises the level to match.
func (c *ClusterHealth) addFailingChecks() {
	var faults, names []string
	members := map[string][]string{} // by fault
	writesFail := false
	for _, m := range c.Members {
		if m.Health == nil {
			continue
		}
		for _, check := range m.Health.Checks {
			// The ring's sentence already covers members that are starting or did not respond.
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
		c.Level, c.Spare = ring.LevelBad, 0
		c.Sentence = "Writes are failing. Clients retry them. Do not restart a zone."
	case len(names) > 0 && c.Level == ring.LevelOK:
		c.Level = ring.LevelWarn
		c.Sentence = fmt.Sprintf("Needs attention: %s. %s", strings.Join(names, ", "), c.Sentence)
	}
}

// addFiringAlerts keeps the page from reporting OK while a built-in alert fires. Some alerts are about
// stored data or queries, and have no health check.
func (c *ClusterHealth) addFiringAlerts(names []string) {
	if len(names) == 0 {
		return
	}
	c.Reasons = append(c.Reasons, "firing alerts of the tenant "+ownmetrics.Tenant+": "+strings.Join(names, ", "))
	if c.Level == ring.LevelOK {
		c.Level = ring.LevelWarn
		c.Sentence = "Needs attention: self-monitoring alerts are firing. " + c.Sentence
	}
}
