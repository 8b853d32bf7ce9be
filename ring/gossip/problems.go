package gossip

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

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

// problemSet holds the current problems. It is safe for concurrent use.
type problemSet struct {
	*process

	problemsMtx sync.Mutex // No other lock of the Node is acquired while it is held.
	byKind      map[string]problem
}

// problemText returns the description of a problem, or "" if there is none of that kind.
func (s *problemSet) problemText(kind string) string {
	s.problemsMtx.Lock()
	defer s.problemsMtx.Unlock()
	return s.byKind[kind].text
}

// setProblem records a problem of the given kind, or clears it if text is "". It logs a new problem
// once it has lasted for logDelay.
func (s *problemSet) setProblem(kind, text string, logDelay time.Duration) {
	s.problemsMtx.Lock()
	defer s.problemsMtx.Unlock()
	p, known := s.byKind[kind]
	if text == "" {
		delete(s.byKind, kind)
		s.metrics.problems.WithLabelValues(kind).Set(0)
		return
	}

	now := s.now()
	if !known {
		p.due = now.Add(logDelay)
	}
	p.text = text
	if p.logged != text && !now.Before(p.due) {
		p.logged, p.due = text, now.Add(problemLogInterval)
		s.log.Error("ring member needs operator action", "kind", kind, "problem", text)
	}
	s.byKind[kind] = p
	s.metrics.problems.WithLabelValues(kind).Set(1)
}

// SetProblem reports err as a problem of the given kind in the health check, the log and the metrics of
// the ring. A nil error ends the problem.
func (s *problemSet) SetProblem(kind string, err error) {
	text := ""
	if err != nil {
		text = err.Error()
	}
	s.setProblem(kind, text, logAfter)
}

// Problems returns descriptions of the member's current problems that need operator action, for
// status pages.
func (s *problemSet) Problems() []string {
	s.problemsMtx.Lock()
	defer s.problemsMtx.Unlock()
	var texts []string
	for _, kind := range slices.Sorted(maps.Keys(s.byKind)) {
		if text := s.byKind[kind].text; !slices.Contains(texts, text) {
			texts = append(texts, text)
		}
	}
	return texts
}

// checkProblems looks for cluster-wide faults, such as a wrong replication factor or zone setup,
// and updates the problems that this member reports. The caller must hold t.mtx.
func (t *memberTable) checkProblems(now time.Time) {
	t.problems.setProblem(problemReplicationFactor, t.replicationFactorProblem(), 0)
	t.problems.setProblem(problemZones, zonesProblem(t.Ring()), zonesGracePeriod)

	problem := ""
	switch {
	case t.record == nil || !t.record.Pending():
		t.pendingSince = time.Time{}
	case t.pendingSince.IsZero():
		t.pendingSince = now
	case now.Sub(t.pendingSince) > pendingGracePeriod:
		problem = strings.Join(t.Ring().Waits(), ". ")
	}
	t.problems.setProblem(problemPending, problem, 0)
}

// replicationFactorProblem returns an error message if the configured factor is not in effect, and ""
// otherwise. The caller must hold t.mtx.
func (t *memberTable) replicationFactorProblem() string {
	if t.record == nil || t.record.Phase != record.Open || t.record.Factor == t.factor {
		return ""
	}
	return fmt.Sprintf("-ring.replication-factor is %d, but the cluster has replication factor %d; correct the "+
		"setting, or POST /ring/replication-factor?factor=%[1]d", t.factor, t.record.Factor)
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
