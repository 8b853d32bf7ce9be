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

// Kinds of problems that need operator action. They are the values of the kind label of
// duramen_ring_problem.
const (
	problemIdentity          = "identity"
	problemInactive          = "inactive"
	problemZones             = "zones"
	problemDisk              = "disk"
	problemReplicationFactor = "replication-factor"
	problemIsolated          = "isolated"
	problemCluster           = "cluster"
)

const (
	// zonesGracePeriod is how long the number of zones may mismatch the replication factor before
	// that is logged as a problem. The delay avoids false alarms while a cluster starts one zone at
	// a time.
	zonesGracePeriod = 30 * time.Second
	// problemLogInterval is the minimum time between log messages for a problem whose text keeps
	// changing, for example because it includes a request ID from the bucket.
	problemLogInterval = time.Minute
)

// problem is a condition of the ring member that needs operator action, such as a duplicate
// instance ID. It holds the description and the state for rate-limiting the log messages about it.
type problem struct {
	text, logged string
	due          time.Time
}

// setProblem records a problem of the given kind, or clears it if text is "". It logs a new problem
// once it has lasted for logDelay. The caller must hold n.mtx.
func (n *Node) setProblem(kind, text string, logDelay time.Duration) {
	p, known := n.problems[kind]
	if text == "" {
		delete(n.problems, kind)
		n.metrics.problems.WithLabelValues(kind).Set(0)
		return
	}

	now := n.now()
	if !known {
		p.due = now.Add(logDelay)
	}
	p.text = text
	if p.logged != text && !now.Before(p.due) {
		p.logged, p.due = text, now.Add(problemLogInterval)
		n.log.Error("ring member needs operator action", "kind", kind, "problem", text)
	}
	n.problems[kind] = p
	n.metrics.problems.WithLabelValues(kind).Set(1)
}

// Problems returns descriptions of the member's current problems that need operator action, for
// status pages.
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

// checkProblems looks for cluster-wide faults, such as a wrong replication factor or zone setup,
// and updates the problems that this member reports. The caller must hold n.mtx.
func (n *Node) checkProblems(now time.Time) {
	n.setProblem(problemReplicationFactor, n.replicationFactorProblem(now), 0)
	n.setProblem(problemZones, zonesProblem(n.Ring()), zonesGracePeriod)
	// Otherwise Activate or resolveConflict handles the blocker.
	if n.member.State != ring.Joining && n.conflicting == nil {
		n.setProblem(problemInactive, n.activationBlocker(), 0)
	}
}

// replicationFactorProblem returns an error message if a live member, or an ingester with samples,
// has another replication factor, and "" otherwise. With different factors, a query could skip
// the only zones that stored an acknowledged write. The caller must hold n.mtx.
func (n *Node) replicationFactorProblem(now time.Time) string {
	r := n.Ring()
	for _, e := range r.Entries() {
		m := e.Member
		if e.Forgotten != nil || m.ID == n.member.ID || m.State == ring.Left || m.ReplicationFactor == 0 ||
			m.ReplicationFactor == r.RF() {
			continue
		}
		if r.Alive(m, now) {
			return fmt.Sprintf("%s at %s has replication factor %d, but this member has %d; set the same "+
				"-ring.replication-factor on all members", m.ID, m.Address, m.ReplicationFactor, r.RF())
		}
		if m.Has(ring.RoleIngester) && m.HoldsData() {
			return fmt.Sprintf("%s is down and may hold samples with replication factor %d, but this member has %d; "+
				"start all members with the previous factor, and POST /ingester/prepare-shutdown to all ingesters "+
				"before you change it", m.ID, m.ReplicationFactor, r.RF())
		}
	}
	return ""
}

// zonesProblem returns an error message if the ingesters' zones are misconfigured, and ""
// otherwise. It detects three problems: there are no ingesters, only some ingesters have a zone, or
// there are fewer zones than the replication factor.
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
		return "no ingesters are in the ring, so writes and queries fail with status 503"
	case len(zones) > 0 && without != "":
		return fmt.Sprintf("some ingesters have a zone (%s), but %s has none; set -ring.instance-zone on all "+
			"ingesters or on none", names, without)
	case len(zones) > 0 && len(zones) < r.RF():
		return fmt.Sprintf("ingesters are in only %d zones (%s), but replication factor %d requires that many zones, "+
			"so one zone failure stops writes; add zones, or unset -ring.instance-zone on all ingesters",
			len(zones), names, r.RF())
	default:
		return ""
	}
}

// Forget removes a dead member from the ring by gossiping a tombstone. It refuses to remove a live
// member. A removed member that comes back later joins the ring again.
//
// If the member may hold acknowledged samples that are not yet in the bucket, Forget returns an
// error that explains why. Set acceptLoss to remove the member anyway.
func (n *Node) Forget(_ context.Context, id string, acceptLoss bool) error {
	now := n.now()
	n.mtx.Lock()
	defer n.mtx.Unlock()
	n.publish()
	r := n.Ring()
	m, ok := r.Get(id)
	switch {
	case !ok:
		return errkind.New(errkind.NotFound, "member %q not found in the ring", id)
	case m.State == ring.Left && m.LostBefore == 0:
		return errkind.New(errkind.Unprocessable,
			"member %q does not need to be removed: it has uploaded all samples and left, and its ring entry expires "+
				"after a week", id)
	case id == n.instance.ID || r.Alive(m, now):
		return errkind.New(errkind.Unprocessable, "member %q is alive; stop it first, then remove it from the ring", id)
	}

	tombstone, reasons := r.Forget(id, now)
	if len(reasons) > 0 && !acceptLoss {
		return errkind.New(errkind.Unprocessable,
			"member %q may hold samples that are not in the bucket: %s. To remove it from the ring anyway, set "+
				"data-loss=accept", id, strings.Join(reasons, "; "))
	}
	if len(reasons) > 0 {
		tombstone = r.AcceptLoss(tombstone)
	}
	n.log.Warn("member forgotten (removed from the ring) on operator request", "member", id, "epoch", tombstone.Epoch,
		"loss_accepted", tombstone.LossAccepted, "reasons", reasons)
	n.merge(ring.ForgetEntry(tombstone))
	return nil
}

// forgetProven removes dead ingesters from the ring once all of their samples are known to be in
// the bucket. It does nothing while clock skew is detected. Every ring member runs it
// independently, which is safe because they all gossip equivalent removal records.
func (n *Node) forgetProven(now time.Time) {
	if n.instance.Clock != nil && n.instance.Clock.Check(now) != nil {
		return
	}
	n.mtx.Lock()
	defer n.mtx.Unlock()
	r := n.Ring()
	for _, t := range r.ClearedTombstones() {
		n.log.Info("other zones have uploaded the samples of a forgotten ingester", "member", t.ID, "zone", t.Zone)
		n.merge(ring.ForgetEntry(t))
	}
	for _, e := range r.Entries() {
		if e.Forgotten != nil || e.ID() == n.instance.ID || !e.Member.Has(ring.RoleIngester) ||
			e.Member.State == ring.Left ||
			r.Alive(e.Member, now) {
			continue
		}

		tombstone, reasons := r.Forget(e.ID(), now)
		if len(reasons) > 0 {
			continue
		}
		n.log.Warn("unreachable ingester removed from the ring; all of its samples are in the bucket", "member", e.ID(),
			"epoch", tombstone.Epoch, "last_heartbeat", time.UnixMilli(e.Member.Heartbeat).UTC())
		n.merge(ring.ForgetEntry(tombstone))
	}
}

// Clock is the subset of wallclock.Clock that the node uses to detect clock skew.
type Clock interface {
	Check(now time.Time) error
	Observe(name string, theirs, now time.Time, sample bool)
}

// maxSkew is the clock difference above which a member is reported as skewed. It allows for a
// heartbeat that takes 30 seconds to arrive.
const maxSkew = time.Minute

// skew returns how far the clock of m is ahead of the local clock, or a negative duration if it is
// behind. It returns 0 if the difference is within tolerance. It also returns 0 for an unreachable
// member, whose last heartbeat may have been relayed late.
func (n *Node) skew(m *ring.Member) time.Duration {
	ahead := time.Duration(m.Heartbeat-m.Seen) * time.Millisecond
	late := 3 * time.Duration(m.Interval) * time.Millisecond // A full exchange can deliver a lost heartbeat this late.
	if (ahead > maxSkew || ahead < -maxSkew-late) && n.nodes.live(m) {
		return ahead
	}
	return 0
}
