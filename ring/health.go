package ring

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Condition is the health of a ring member as other members observe it. In contrast, State is what
// the member reports about itself.
type Condition uint8

// The conditions of a member.
const (
	// Healthy means that the member responds and works normally.
	Healthy Condition = iota
	// RejectsWrites means that the member serves queries but has no capacity for new samples.
	RejectsWrites
	// Unreachable means that the member does not respond.
	Unreachable
	// Starting is a JOINING member that does not serve queries yet, for example while it replays its WAL.
	Starting
)

// Level is the severity of the cluster's health status.
type Level string

// These constants are the levels of cluster health. The HTTP API returns these strings.
const (
	LevelOK   Level = "ok"
	LevelWarn Level = "warn" // Requests succeed, but fault tolerance is reduced.
	LevelBad  Level = "bad"  // Some writes or queries fail.
)

// FailureDomain is the largest unit of infrastructure that is known to hold at most one zone.
type FailureDomain string

// The failure domains.
const (
	// ZoneDomain means that each zone is a separate site, such as an availability zone.
	ZoneDomain FailureDomain = "zone"
	// NodeDomain means that the zones use different machines, which may be at one site.
	NodeDomain FailureDomain = "node"
)

// Health summarizes the availability of the cluster and its remaining fault tolerance.
type Health struct {
	Level Level `json:"level"`
	// Summary is a summary for operators. It lists the available zones and states whether a zone
	// can be restarted now, and if not, why.
	Summary string `json:"summary"`
	// SpareZones is the number of additional zones, in any combination, that can fail before a write or
	// a query fails.
	SpareZones int `json:"spare_zones"`
	// Reasons lists all detected problems.
	Reasons []string `json:"reasons"`
}

// Health reports whether writes and queries currently succeed, and how many more zones may fail
// (SpareZones). The "condition" callback returns the observed condition of a member.
//
// Health checks these requirements:
//   - Writes need a quorum of the replicas of each series.
//   - Queries need enough complete zones to find every acknowledged sample. A zone is complete if
//     all of its ingesters respond and none has lost samples.
//   - A distributor and a querier must be available. So must a ruler and a store-gateway, if the
//     cluster depends on them.
func (r *Ring) Health(condition func(Member) Condition) Health {
	return r.HealthIn(ZoneDomain, condition)
}

// HealthIn is like Health, but its summary promises to survive only failures of the given domain.
func (r *Ring) HealthIn(domain FailureDomain, condition func(Member) Condition) Health {
	v := healthEvaluator{ring: r, domain: domain, condition: condition}
	v.checkReads()
	v.checkWrites()
	v.checkRoles()

	spare := min(v.spareReads-v.lossy, v.spareWrites, v.spareRoles)
	h := Health{
		Level:      LevelOK,
		SpareZones: max(0, spare),
		Reasons:    append(append([]string{}, v.reasons...), v.otherProblems...),
	}
	switch {
	case len(v.failing) > 0:
		h.Level, h.SpareZones = LevelBad, 0
	case len(h.Reasons) > 0:
		h.Level = LevelWarn
	}
	// No zone is spare if a zone with ingesters is the only one that runs a required role.
	if v.needsZone {
		h.SpareZones = 0
	}

	h.Summary = v.describeZones() + " " + v.describeTolerance(spare)
	return h
}

// healthEvaluator collects the intermediate results of Ring.Health.
type healthEvaluator struct {
	ring      *Ring
	domain    FailureDomain
	condition func(Member) Condition

	zones         []string // zones that a query must consider
	available     []string // zones in which every member serves queries
	lossy         int      // number of available zones that may have lost samples
	spareReads    int      // additional zone failures that queries tolerate
	spareWrites   int      // additional zone failures that writes tolerate
	spareRoles    int      // additional zone failures that the roles running in several zones tolerate
	failing       []string // operations that currently fail, such as "writes"
	reasons       []string // problems that reduce fault tolerance or cause failures
	otherProblems []string // other problems
	singlePoints  []string // descriptions of the zones and members that have the only instance of a role
	needsZone     bool     // true if singlePoints includes a zone with ingesters
}

// checkReads determines which zones can serve queries and how many more may fail.
func (v *healthEvaluator) checkReads() {
	zones := v.ring.ReadZones()
	v.spareReads = v.ring.MaxUnavailableZones()
	for _, z := range zones {
		v.zones = append(v.zones, z.Name)
		var unavailable []string
		for _, m := range z.Members {
			// A new ingester serves queries while it is still JOINING: it must introduce itself before it
			// accepts writes. During a scale-up, every zone has such an ingester.
			isNew := m.State == Joining && m.Report.Stored > 0 && !m.Report.Active
			if isNew && v.condition(m) != Unreachable && v.condition(m) != Starting {
				v.otherProblems = append(v.otherProblems, m.ID+" "+v.unavailableReason(m))
			} else if why := v.unavailableReason(m); why != "" {
				unavailable = append(unavailable, m.ID+" "+why)
			}
		}
		if len(unavailable) > 0 {
			v.spareReads--
			v.reasons = append(v.reasons, unavailable...)
			continue
		}
		if len(z.Members) > 0 {
			v.available = append(v.available, z.Name)
		}

		if z.Gap != "" {
			v.lossy++
			v.reasons = append(v.reasons, fmt.Sprintf("zone %s may be missing samples, because %s", z.Name, z.Gap))
		}
	}

	v.reasons = append(v.reasons, v.ring.Waits()...)
	if lost := v.ring.record.Lost; lost.Start == math.MinInt64 {
		v.otherProblems = append(v.otherProblems, fmt.Sprintf("queries before %s warn of lost samples; see "+
			"DELETE /ring/lost-range", time.UnixMilli(lost.End).UTC().Format(time.RFC3339)))
	}
	if known := v.ring.RF(); len(v.zones) < known {
		v.reasons = append(v.reasons,
			fmt.Sprintf("the replication factor of %d requires that many zones, but ingesters are known in only %d",
				known, len(v.zones)))
	}

	if degraded, _ := v.ring.ReadQuorum(); len(v.available) < degraded {
		v.failing = append(v.failing, "queries")
	}
}

// unavailableReason returns why m cannot serve requests, as a phrase that follows the member's ID.
// It returns "" if m is available.
func (v *healthEvaluator) unavailableReason(m Member) string {
	switch {
	case v.condition(m) == Unreachable || m.Has(RoleIngester) && m.Address == "":
		return "is unreachable"
	case m.State == Joining:
		return "is starting"
	case m.State == Unknown:
		return "is in a state that this version does not know"
	default:
		return ""
	}
}

// checkWrites determines whether enough ingesters are healthy for the cluster to accept writes. It
// also computes how many more zones can fail before writes start to fail.
func (v *healthEvaluator) checkWrites() {
	l := v.ring.layout
	accepting := make([]bool, len(l.ingesters))
	v.spareWrites = min(l.rf, len(l.zones)) - l.quorum
	for _, z := range l.zones {
		allAccept := true
		for _, m := range z.members {
			c := v.condition(l.ingesters[m.slot])
			accepting[m.slot] = c == Healthy
			allAccept = allAccept && c == Healthy
			if c == RejectsWrites {
				v.reasons = append(v.reasons, l.ingesters[m.slot].ID+" rejects writes")
			}
		}
		if !allAccept {
			v.spareWrites--
		}
	}

	if v.spareWrites < 0 && !v.ring.everySeriesHasQuorum(accepting) {
		v.failing = append(v.failing, "writes")
	}
	if len(l.zones) < len(v.zones) && len(l.zones) < l.rf {
		v.reasons = append(v.reasons,
			fmt.Sprintf("ingesters accept writes in only %d of %d zones", len(l.zones), len(v.zones)))
	}
}

// everySeriesHasQuorum reports whether every series has a quorum of replicas that accept writes.
// accepting[i] is true if ingester i of Ring.Ingesters accepts writes. Failures in several zones
// break a quorum only if the failed ingesters store the same series.
func (r *Ring) everySeriesHasQuorum(accepting []bool) bool {
	p := r.Placement("", 0)
	for partition := range Partitions {
		replicas, count := p.Replicas(uint16(partition)), 0 //nolint:gosec // below 1<<16
		for _, slot := range replicas.Members {
			if accepting[slot] {
				count++
			}
		}
		if replicas.Err != nil || count < r.Quorum() {
			return false
		}
	}
	return true
}

// checkRoles checks the availability of the roles other than ingester, such as distributor and
// querier. It records the roles that have no available instance, and the roles that run in only one
// zone. An instance without a zone counts as a zone of its own.
func (v *healthEvaluator) checkRoles() {
	alone := map[string][]string{}
	v.spareRoles = math.MaxInt
	for _, role := range []Role{RoleDistributor, RoleQuerier, RoleStoreGateway, RoleRuler, RoleCompactor} {
		known, places := v.locationsOf(role)
		if role == RoleCompactor || role == RoleRuler && !known ||
			role == RoleStoreGateway && (!known || v.queriersReadBlocks()) {
			continue // No request depends on this role, or queriers use store-gateways outside the ring.
		}
		switch len(places) {
		case 0:
			fails := cmp.Or(map[Role]string{RoleDistributor: "writes", RoleRuler: "rule evaluations"}[role], "queries")
			if !slices.Contains(v.failing, fails) {
				v.failing = append(v.failing, fails)
			}
			v.reasons = slices.Insert(v.reasons, 0, "no "+string(role)+" is available")
		case 1:
			for place, ingests := range places {
				alone[place] = append(alone[place], string(role))
				v.needsZone = v.needsZone || ingests
			}
		default:
			v.spareRoles = min(v.spareRoles, len(places)-1)
		}
	}
	for _, place := range slices.Sorted(maps.Keys(alone)) {
		v.singlePoints = append(v.singlePoints, place+" the only "+joinWithAnd(alone[place]))
	}
}

// locationsOf finds where instances of a role, such as querier, are available, in order to detect
// single points of failure. It adds unavailable instances to v.otherProblems.
//
// The "known" result is true if any ring member has the role. The "places" result has one key per
// zone found, and one per available instance that has no zone. A value is true if its key is a zone
// that also has ingesters.
func (v *healthEvaluator) locationsOf(role Role) (known bool, places map[string]bool) {
	// Each key is worded as the start of a health message, such as "zone a has".
	places = map[string]bool{}
	for i := range v.ring.members {
		m := &v.ring.members[i]
		if !m.Has(role) {
			continue
		}
		known = true
		if m.State == Left || m.State == Leaving {
			continue
		}
		zone, why := v.ring.ZoneOf(*m), v.unavailableReason(*m)
		switch reason := m.ID + " " + why; {
		case why == "" && zone != "":
			places["zone "+zone+" has"] = slices.Contains(v.zones, zone)
		case why == "":
			places[m.ID+" is"] = false
		case !slices.Contains(v.reasons, reason) && !slices.Contains(v.otherProblems, reason):
			v.otherProblems = append(v.otherProblems, reason)
		}
	}
	return known, places
}

// queriersReadBlocks reports whether every querier also has the store-gateway role and so reads
// blocks itself.
func (v *healthEvaluator) queriersReadBlocks() bool {
	return !slices.ContainsFunc(v.ring.members, func(m Member) bool {
		return m.Has(RoleQuerier) && !m.Has(RoleStoreGateway)
	})
}

// describeZones returns a sentence that lists the fully available zones.
func (v *healthEvaluator) describeZones() string {
	switch {
	case len(v.zones) == 0:
		return "No ingesters are in the ring."
	case len(v.available) == 0:
		return "Degraded: no zone is fully available."
	case len(v.available) == 1 && len(v.zones) > 1:
		return "Degraded: only zone " + v.available[0] + " is fully available."
	case len(v.available) < len(v.zones):
		return "Degraded: only zones " + joinWithAnd(v.available) + " are fully available."
	case len(v.available) == 1:
		return "Zone " + v.available[0] + " is available."
	default:
		return "Zones " + joinWithAnd(v.available) + " are available."
	}
}

// describeTolerance returns a sentence for the cluster health summary. If operations such as writes
// are failing, the sentence names them. Otherwise it states whether a zone can be restarted safely.
// spare is the number of zones that can still fail without an outage.
func (v *healthEvaluator) describeTolerance(spare int) string {
	reasons := v.reasons
	if len(reasons) == 0 {
		reasons = v.otherProblems
	}
	shown := reasons[:min(2, len(reasons))]
	why, but := strings.Join(shown, ", "), ""
	if more := len(reasons) - len(shown); more > 0 {
		why += fmt.Sprintf(", and %d more", more)
	}
	if why != "" {
		why += "."
	}
	if len(v.singlePoints) > 0 {
		but = ", but " + joinWithAnd(v.singlePoints)
	}

	switch {
	case len(v.failing) > 0:
		text := joinWithAnd(v.failing) + " are failing: " + why
		return strings.ToUpper(text[:1]) + text[1:]
	case spare > 0:
		how := cmp.Or(map[int]string{1: "one zone"}[spare], strconv.Itoa(spare)+" zones")
		if v.domain == NodeDomain {
			return strings.TrimSpace(fmt.Sprintf("Any %s can be restarted, or any %s can fail%s. The zones may share "+
				"an availability zone. %s", how, strings.Replace(how, "zone", "node", 1), but, why))
		}
		return strings.TrimSpace(fmt.Sprintf("Any %s can fail or be restarted%s. %s", how, but, why))
	case len(v.reasons) > 0 && len(v.available) < len(v.zones):
		return "Do not restart another zone: " + why
	case len(v.reasons) > 0:
		return "Do not restart any zone: " + why
	case v.ring.RF() > 1 && len(v.singlePoints) > 0:
		return strings.TrimSpace("Writes need all replicas and are delayed while a zone restarts" + but + ". " + why)
	case v.ring.RF() > 1:
		return strings.TrimSpace("Writes need all replicas and are delayed while a zone restarts. " + why)
	default:
		return strings.TrimSpace(
			"The replication factor is 1, so writes are delayed and queries fail while an ingester restarts. " + why)
	}
}

// joinWithAnd joins names in the form "a, b and c".
func joinWithAnd(names []string) string {
	last := len(names) - 1
	if last < 1 {
		return strings.Join(names, "")
	}
	return strings.Join(names[:last], ", ") + " and " + names[last]
}
