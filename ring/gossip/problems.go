package gossip

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/ring"
)

// The kinds of problems that a person has to solve.
const (
	problemIdentity          = "identity"
	problemInactive          = "inactive"
	problemZones             = "zones"
	problemDisk              = "disk"
	problemReplicationFactor = "replication-factor"
	problemAlone             = "alone"
	problemCluster           = "cluster"
)

const (
	// zonesGracePeriod is how long the zones of a cluster may be too few before that is said: it starts one zone at a time.
	zonesGracePeriod = 30 * time.Second
	// problemLogInterval is how often a problem is logged at most whose text changes, as with each answer of a bucket.
	problemLogInterval = time.Minute
)

// problem is what is wrong, what was logged of it, and when it may be logged next.
type problem struct {
	text, logged string
	due          time.Time
}

// setProblem notes what is wrong, "" that it is right again, and logs it once it has lasted. The caller holds the mutex.
func (n *Node) setProblem(kind, text string, lasted time.Duration) {
	p, known := n.problems[kind]
	if text == "" {
		delete(n.problems, kind)
		n.metrics.problems.WithLabelValues(kind).Set(0)
		return
	}
	now := n.now()
	if !known {
		p.due = now.Add(lasted)
	}
	p.text = text
	if p.logged != text && !now.Before(p.due) {
		p.logged, p.due = text, now.Add(problemLogInterval)
		n.log.Error("somebody has to look at this member of the cluster", "kind", kind, "problem", text)
	}
	n.problems[kind] = p
	n.metrics.problems.WithLabelValues(kind).Set(1)
}

// Problems returns what a person has to look at, for pages.
func (n *Node) Problems() []string {
	n.mtx.Lock()
	defer n.mtx.Unlock()
	var texts []string
	for _, kind := range slices.Sorted(maps.Keys(n.problems)) {
		if text := n.problems[kind].text; !slices.Contains(texts, text) {
			texts = append(texts, text)
		}
	}
	return texts
}

// checkProblems looks for what only the whole ring shows. The caller holds the mutex.
func (n *Node) checkProblems(now time.Time) {
	n.setProblem(problemReplicationFactor, n.replicationFactorProblem(now), 0)
	n.setProblem(problemZones, zonesProblem(n.Ring()), zonesGracePeriod)
	if n.member.State != ring.Joining && n.conflicting == nil { // else Activate looks after the ordinal, or resolveConflict does
		n.setProblem(problemInactive, n.obstacle(), 0)
	}
}

// replicationFactorProblem says when a living member counts copies otherwise than this one: then a write that one of them
// calls safe is not, and a query of the other leaves out zones that it needs. The caller holds the mutex.
func (n *Node) replicationFactorProblem(now time.Time) string {
	r := n.Ring()
	for _, e := range r.Entries() {
		m := e.Member
		if e.Forgotten != nil || m.ID == n.member.ID || m.State == ring.Left || m.ReplicationFactor == 0 ||
			m.ReplicationFactor == r.RF() || !r.Alive(m, now) {
			continue
		}
		return fmt.Sprintf("%s at %s keeps %d copies and this member %d: set the same -ring.replication-factor everywhere",
			m.ID, m.Address, m.ReplicationFactor, r.RF())
	}
	return ""
}

// zonesProblem says when the configured zones cannot carry the copies: with two zones and three copies each loss of a zone
// stops writes, and some with a zone and some without is a mistake.
func zonesProblem(r *ring.Ring) string {
	zones, without := map[string]bool{}, ""
	for _, m := range r.Ingesters() {
		if m.Zone == "" {
			without = m.ID
			continue
		}
		zones[m.Zone] = true
	}
	names := strings.Join(slices.Sorted(maps.Keys(zones)), ", ")
	switch {
	case len(zones) == 0 && without == "":
		return "no ingester is known: writes and queries are answered with 503"
	case len(zones) > 0 && without != "":
		return fmt.Sprintf("some ingesters have a zone (%s) and %s has none: set -ring.instance-zone everywhere or nowhere",
			names, without)
	case len(zones) > 0 && len(zones) < r.RF():
		return fmt.Sprintf("ingesters are in %d zones (%s), and %d copies are to be in as many zones: the loss of one zone "+
			"stops writes. Add zones, or set no -ring.instance-zone anywhere", len(zones), names, r.RF())
	default:
		return ""
	}
}

// Forget ends a member that does not come back, for all members of the cluster. Without acceptLoss it does so only with
// the proof that everything acknowledged that the member held is in the bucket; the error says what is missing of it.
// A member that is alive is never forgotten. One that comes back later is a member again.
func (n *Node) Forget(_ context.Context, id string, acceptLoss bool) error {
	now := n.now()
	n.mtx.Lock()
	defer n.mtx.Unlock()
	n.publish()
	r := n.Ring()
	m, ok := r.Get(id)
	switch {
	case !ok:
		return errkind.New(errkind.NotFound, "there is no member %q", id)
	case m.State == ring.Left:
		return errkind.New(errkind.Unprocessable, "member %q has left with everything in the bucket; its entry goes by itself after a week", id)
	case id == n.instance.ID || r.Alive(m, now):
		return errkind.New(errkind.Unprocessable, "member %q is alive; stop it first", id)
	}
	tombstone, reasons := r.Forget(id, now)
	if len(reasons) > 0 && !acceptLoss {
		return errkind.New(errkind.Unprocessable, "member %q may hold samples that are nowhere else: %s. With "+
			"data-loss=accept it is forgotten all the same", id, strings.Join(reasons, "; "))
	}
	if tombstone.LossAccepted = len(reasons) > 0; tombstone.LossAccepted {
		tombstone.Counter = 0 // whatever others have heard
	}
	n.log.Warn("member forgotten by request", "member", id, "epoch", tombstone.Epoch, "loss_accepted",
		tombstone.LossAccepted, "unproven", reasons)
	n.merge(ring.ForgetEntry(tombstone))
	return nil
}

// forgetProven forgets the members whose samples are proven to be in the bucket. Every member may do it; all come to the same
// tombstone.
func (n *Node) forgetProven(now time.Time) {
	if n.cfg.Clock != nil && n.cfg.Clock.Check(now) != nil {
		return
	}
	n.mtx.Lock()
	defer n.mtx.Unlock()
	r := n.Ring()
	for _, e := range r.Entries() {
		if e.Forgotten != nil || e.ID() == n.instance.ID || !e.Member.Has(ring.RoleIngester) || e.Member.State == ring.Left ||
			r.Alive(e.Member, now) {
			continue
		}
		tombstone, reasons := r.Forget(e.ID(), now)
		if len(reasons) > 0 {
			continue
		}
		n.log.Warn("member forgotten: it does not answer, and all that it held is in the bucket", "member", e.ID(),
			"epoch", tombstone.Epoch, "last_heartbeat", time.UnixMilli(e.Member.Heartbeat).UTC())
		n.merge(ring.ForgetEntry(tombstone))
	}
}

// Clock is what is needed of wallclock.Clock.
type Clock interface {
	Check(now time.Time) error
	Observe(name string, theirs, now time.Time, sample bool)
}

// maxSkew is how far a member's clock may be from this one's before it is flagged. A heartbeat can be underway for half a minute.
const maxSkew = time.Minute

// skew is how far a member's clock is ahead of this one, behind when negative; 0 when it is close. That of a process which is
// away is not known: its last heartbeat may have come late, by way of others.
func (n *Node) skew(m *ring.Member) time.Duration {
	ahead := time.Duration(m.Heartbeat-m.Seen) * time.Millisecond
	late := 3 * time.Duration(m.Interval) * time.Millisecond // A full exchange can deliver a lost heartbeat this late.
	if (ahead > maxSkew || ahead < -maxSkew-late) && n.nodes.live(m) {
		return ahead
	}
	return 0
}
