package gossip

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/record"
)

// Kinds of problems that need operator action. They are the values of the kind label of
// duramen_ring_problem.
const (
	problemIdentity          = "identity"
	problemZones             = "zones"
	problemDisk              = "disk"
	problemReplicationFactor = "replication-factor"
	problemIsolated          = "isolated"
	problemCluster           = "cluster"
	problemPending           = "pending-change"

	// ProblemInactive is the reason why an ingester cannot become ACTIVE.
	ProblemInactive = "inactive"
	// ProblemState means that an ingester cannot save its membership state.
	ProblemState = "state"
	// ProblemRecord means that an ingester cannot read or change the membership record.
	ProblemRecord = "record"
	// ProblemReceipts means that an ingester cannot check whether its bucket is an outdated copy.
	ProblemReceipts = "receipts"
	// ProblemMarker means that an ingester cannot write the marker that proves its disk after a crash.
	ProblemMarker = "marker"
	// ProblemUpload means that an ingester fails to upload its samples for a change of the record.
	ProblemUpload = "upload"
)

const (
	// zonesGracePeriod is how long the number of zones may mismatch the replication factor before
	// that is logged as a problem. The delay avoids false alarms while a cluster starts one zone at
	// a time.
	zonesGracePeriod = 30 * time.Second
	// pendingGracePeriod is how long changes of the membership record may be pending. It allows for uploads.
	pendingGracePeriod = 5 * time.Minute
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

// SetProblem reports err as a problem of the given kind in the health check, the log and the metrics of
// the ring. A nil error ends the problem.
func (n *Node) SetProblem(kind string, err error) {
	text := ""
	if err != nil {
		text = err.Error()
	}
	n.mtx.Lock()
	defer n.mtx.Unlock()
	n.setProblem(kind, text, logAfter)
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
	n.setProblem(problemReplicationFactor, n.replicationFactorProblem(), 0)
	n.setProblem(problemZones, zonesProblem(n.Ring()), zonesGracePeriod)

	problem := ""
	switch {
	case n.record == nil || !n.record.Pending():
		n.pendingSince = time.Time{}
	case n.pendingSince.IsZero():
		n.pendingSince = now
	case now.Sub(n.pendingSince) > pendingGracePeriod:
		problem = strings.Join(n.Ring().Waits(), ". ")
	}
	n.setProblem(problemPending, problem, 0)
}

// replicationFactorProblem returns an error message if the configured factor is not in effect, and ""
// otherwise. The caller must hold n.mtx.
func (n *Node) replicationFactorProblem() string {
	if n.record == nil || n.record.Phase != record.Open || n.record.Factor == n.factor {
		return ""
	}
	return fmt.Sprintf("-ring.replication-factor is %d, but the cluster has replication factor %d; correct the "+
		"setting, or POST /ring/replication-factor?factor=%[1]d", n.factor, n.record.Factor)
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

// Forget marks the entry of a dead member as LEFT. It rejects an ingester, which only the membership record
// can remove. If the member still runs, it announces itself again.
func (n *Node) Forget(id string) error {
	n.mtx.Lock()
	defer n.mtx.Unlock()
	n.publish()
	switch m, ok := n.Ring().Get(id); {
	case !ok || m.State == ring.Left:
		return errkind.New(errkind.NotFound, "member %q not found in the ring", id)
	case id == n.instance.ID || n.Ring().Alive(m, n.now()) || m.Has(ring.RoleIngester):
		return errkind.New(errkind.Unprocessable, "member %q is alive; stop it first, then remove it from the ring", id)
	default:
		n.log.Warn("member forgotten (removed from the ring) on operator request", "member", id)
		m.State = ring.Left
		m.Counter++
		n.merge(ring.MemberEntry(m))
		return nil
	}
}

// Clock is the subset of wallclock.Clock that the node uses to detect clock skew.
type Clock interface {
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
