package app

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/duramendb/duramen/distributor/ownmetrics"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/gossip"
	"github.com/duramendb/duramen/ring/memberrpc"
)

// memberHealth is the question how a process is: its answer is a processHealth.
const memberHealth memberrpc.Method[processHealth] = "health"

// processHealth is what a process says about itself. Times are milliseconds since the Unix epoch, sizes are bytes.
type processHealth struct {
	Checks []health.Result `json:"checks"`
	// Started is when the process began.
	Started int64 `json:"started"`
	// ClockAhead is how far its clock is ahead of that of who asked, in milliseconds, with the time that the question took.
	ClockAhead int64 `json:"clock_ahead_ms"`
	// DiskFree and DiskSize are of the volume that has its data directory; 0 when the system does not say.
	DiskFree int64 `json:"disk_free_bytes"`
	DiskSize int64 `json:"disk_size_bytes"`
	// RefusesWrites says why an ingester takes no samples; "" when it does.
	RefusesWrites string `json:"refuses_writes,omitempty"`
	// RingDigest is that of the ring as it sees it, in hexadecimal.
	RingDigest string `json:"ring_digest,omitempty"`
}

// askedAt is the parameter that has the time of who asks.
const askedAt = "now"

// reportHealth handles the memberHealth request.
func (a *App) reportHealth(ctx context.Context, params url.Values) (processHealth, error) {
	h := processHealth{Started: a.began.UnixMilli()}
	if theirs, err := strconv.ParseInt(params.Get(askedAt), 10, 64); err == nil {
		h.ClockAhead = time.Now().UnixMilli() - theirs
	}
	if a.ring != nil {
		h.RingDigest = digestText(a.ring)
	}
	h.Checks = a.lastChecks.get(ctx, a.monitor.CheckAll)

	// On a single node, the writes check covers the ingester.
	localWrites := checkWrites
	if a.ring != nil {
		localWrites = checkIngesterWrites
	}
	h.RefusesWrites = h.failure(checkIngester, checkDiskSpace, localWrites)
	if h.RefusesWrites == "" && a.ingester != nil && a.ring != nil {
		if err := a.ring.CheckWritable(); err != nil {
			h.RefusesWrites = err.Error()
		}
	}
	if h.failure(checkIngester) == "" { // Otherwise the disk may hang.
		h.DiskFree, h.DiskSize, _ = fsutil.Space(a.dataDir.path) // The checks report a broken disk.
	}
	return h, nil
}

// failure returns the error of the first of the named checks that is not healthy, or "".
func (h *processHealth) failure(names ...string) string {
	for _, c := range h.Checks {
		if !c.Healthy() && slices.Contains(names, c.Name) {
			return c.Error
		}
	}
	return ""
}

// checksAge is for how long checks are shown again, and failureAge when one has failed: each open page has all members asked, and a
// check may ask the bucket.
const checksAge, failureAge = 5 * time.Second, time.Second

// lastChecks are the results of the last run of all checks.
type lastChecks struct {
	mu      sync.Mutex // held while they run: who asks meanwhile gets the same
	until   time.Time
	results []health.Result
}

func (l *lastChecks) get(ctx context.Context, run func(context.Context) []health.Result) []health.Result {
	l.mu.Lock()
	defer l.mu.Unlock()
	if time.Now().After(l.until) {
		l.results = run(context.WithoutCancel(ctx)) // not of a question: each check has a timeout of its own
		age := checksAge
		if slices.ContainsFunc(l.results, func(c health.Result) bool { return !c.Healthy() }) {
			age = failureAge
		}
		l.until = time.Now().Add(age)
	}
	return l.results
}

func digestText(n *gossip.Node) string { return strconv.FormatUint(n.Digest(), 16) }

// clusterHealth is the answer of /api/v1/cluster.
type clusterHealth struct {
	ring.Health

	// Self is the member that answers; "" when there is no cluster.
	Self              string                  `json:"self"`
	ReplicationFactor int                     `json:"replication_factor"`
	Quorum            int                     `json:"quorum"`
	Members           []clusterMember         `json:"members"`
	Missing           []memberrpc.Unreachable `json:"missing,omitempty"`
}

// clusterMember is a process as the ring knows it, and what it says about itself.
type clusterMember struct {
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
	Health *processHealth `json:"health,omitempty"`
}

// away reports that the member neither answers nor says by gossip that it is starting.
func (m *clusterMember) away() bool { return m.Health == nil && (m.State != ring.Joining || !m.Alive) }

// serveCluster says how all members are, and in a sentence whether another zone may fail. Who is silent holds it up for seconds the
// first time, and then no longer.
func (a *App) serveCluster(w http.ResponseWriter, r *http.Request) {
	page, members, answers := a.askHealth(r.Context())
	if a.learnMembers(r.Context(), answers) {
		page, members, _ = a.askHealth(r.Context())
	}
	if members == nil {
		page.Health = aloneHealth(page.Members[0])
	} else {
		page.Health = members.Health(conditionOf(page.Members))
		others := slices.DeleteFunc(slices.Clone(page.Members), func(m clusterMember) bool { return m.Member == page.Self })
		if len(others) > 0 && !slices.ContainsFunc(others, func(m clusterMember) bool { return !m.away() }) {
			page.Sentence += " Or " + page.Self + " is cut off: it reaches no other process."
		}
	}
	page.addFailingChecks()
	page.addFiringAlerts(a.firingOwnAlerts())
	errkind.WriteJSON(w, http.StatusOK, page)
}

// askHealth asks all members how they are. The ring is as it was when they were asked, nil without a cluster; what follows from it is
// not in the page yet.
func (a *App) askHealth(ctx context.Context) (page clusterHealth, members *ring.Ring, answers []memberrpc.Response[processHealth]) {
	page = clusterHealth{ReplicationFactor: 1, Quorum: 1}
	if a.ring == nil {
		page.Members = []clusterMember{a.onlyMember()}
	} else {
		known := a.ring.RingPage()
		members = a.ring.Ring()
		page.Self, page.ReplicationFactor, page.Quorum = known.Self, known.ReplicationFactor, known.Quorum
		page.Members = membersOf(known.Members, memberrpc.Recipients(a.ring.Ring()))
	}
	now := strconv.FormatInt(time.Now().UnixMilli(), 10)
	answers, page.Missing = memberrpc.CallAll(ctx, a.members, memberHealth, url.Values{askedAt: {now}})
	for i := range page.Members {
		m := &page.Members[i]
		if at := slices.IndexFunc(answers, func(s memberrpc.Response[processHealth]) bool { return s.Member == m.Member }); at >= 0 {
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
func (a *App) learnMembers(ctx context.Context, answers []memberrpc.Response[processHealth]) bool {
	if a.ring == nil {
		return false
	}
	before := a.ring.Digest()
	for _, s := range answers {
		m, _ := a.ring.Ring().Get(s.Member)
		theirs := cmp.Or(s.Value.RingDigest, digestText(a.ring)) // an older version does not say
		if m.Has(ring.RoleIngester) && m.ID != a.instanceID && theirs != digestText(a.ring) {
			_ = a.peerSync.Exchange(ctx, m) // who is away by now is asked again, when others have news
		}
	}
	return a.ring.Digest() != before
}

// onlyMember is this process without a cluster.
func (a *App) onlyMember() clusterMember {
	m := clusterMember{State: ring.Active, Version: a.build.Version, Share: 1, Alive: true, LastHeard: time.Now().UnixMilli()}
	_, m.HTTPAddress = a.addresses()
	for _, role := range a.cfg.roles() {
		m.Roles = append(m.Roles, ring.Role(role))
	}
	return m
}

// aloneHealth is what ring.Health is for a process without a cluster.
func aloneHealth(m clusterMember) ring.Health {
	if m.Health == nil {
		return ring.Health{Level: ring.LevelBad, Sentence: "This process does not say how it is: " + m.Silent + ".", Reasons: []string{m.Silent}}
	}
	if m.Health.RefusesWrites != "" { // addFailingChecks adds the cause.
		return ring.Health{Level: ring.LevelBad, Sentence: "Writes are failing. Clients retry them.", Reasons: []string{}}
	}
	return ring.Health{Level: ring.LevelOK, Sentence: "One process. While it restarts, senders wait and send again.", Reasons: []string{}}
}

// membersOf describes those members that are asked.
func membersOf(known []gossip.RingMember, asked []ring.Member) (members []clusterMember) {
	for _, m := range known {
		if slices.ContainsFunc(asked, func(a ring.Member) bool { return a.ID == m.ID }) {
			members = append(members, clusterMember{
				Member: m.ID, Zone: m.EffectiveZone, Roles: m.Roles, State: m.State, Version: m.Version, Address: m.Address,
				HTTPAddress: m.HTTPAddress, Alive: m.Alive, LastHeard: m.Seen, Share: m.Share, ShippedUpTo: m.ShippedUpTo, Kept: m.NotForgotten,
			})
		}
	}
	return members
}

// conditionOf tells the ring who has answered. One that starts does not, and says so by gossip.
func conditionOf(members []clusterMember) func(ring.Member) ring.Condition {
	return func(m ring.Member) ring.Condition {
		i := slices.IndexFunc(members, func(c clusterMember) bool { return c.Member == m.ID })
		switch {
		case i < 0, members[i].away():
			return ring.Silent
		case members[i].Health == nil, m.State == ring.Joining && members[i].Health.failure(checkIngester) != "":
			return ring.Starting
		case members[i].Health.RefusesWrites != "":
			return ring.RefusesWrites
		default:
			return ring.Answers
		}
	}
}

// addFailingChecks lists every check that is not OK as a reason, and raises the level to match.
func (c *clusterHealth) addFailingChecks() {
	var faults, names []string
	members := map[string][]string{} // by fault
	writesFail := false
	for _, m := range c.Members {
		if m.Health == nil {
			continue
		}
		for _, check := range m.Health.Checks {
			// The ring's sentence already covers members that are starting or did not respond.
			covered := len(c.Missing) > 0 && (check.Name == checkPeers || check.Name == checkZones)
			if check.State == health.OK || check.State == health.Pending || covered {
				continue
			}
			writesFail = writesFail || check.Name == checkWrites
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
func (c *clusterHealth) addFiringAlerts(names []string) {
	if len(names) == 0 {
		return
	}
	c.Reasons = append(c.Reasons, "firing alerts of the tenant "+ownmetrics.Tenant+": "+strings.Join(names, ", "))
	if c.Level == ring.LevelOK {
		c.Level = ring.LevelWarn
		c.Sentence = "Needs attention: self-monitoring alerts are firing. " + c.Sentence
	}
}
