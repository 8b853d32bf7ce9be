package ring

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
)

// Condition is what is known of a member beside its own words.
type Condition uint8

// The conditions of a member.
const (
	// Answers is one that is well.
	Answers Condition = iota
	// RefusesWrites is one that answers queries, and has no room for samples.
	RefusesWrites
	// Silent is one that does not answer.
	Silent
	// Starting is a JOINING member that does not serve queries yet, for example while it replays its WAL.
	Starting
)

// Level says how bad something is.
type Level string

// The levels, as the API spells them.
const (
	LevelOK   Level = "ok"
	LevelWarn Level = "warn" // all is served, and less may fail than could
	LevelBad  Level = "bad"  // some writes or queries fail
)

// Health says what of a cluster answers, and what may fail beside.
type Health struct {
	Level Level `json:"level"`
	// Sentence names the zones that answer, says whether another one may fail or be restarted now, and if not, why.
	Sentence string `json:"sentence"`
	// Spare is how many zones may fail, whichever they are and beside those that have, until a write or a query fails.
	Spare int `json:"zones_to_spare"`
	// Reasons are all that is wrong.
	Reasons []string `json:"reasons"`
}

// Health judges the cluster by the rules of reads and writes: a query needs all members of as many zones as meet every quorum of
// copies, and no disk among them that lacks samples; a write needs a quorum of the replicas of each series. Without a distributor, a
// querier or a store-gateway these rules are of no use, and without a ruler nobody is told of alerts, so a zone that has the only one is
// named, and is none to spare.
func (r *Ring) Health(condition func(Member) Condition) Health {
	v := view{ring: r, condition: condition}
	v.readZones()
	v.writeZones()
	v.otherRoles()
	spare := min(v.spareReads-v.lossy, v.spareWrites, v.spareRoles)
	h := Health{Level: LevelOK, Spare: max(0, spare), Reasons: append(append([]string{}, v.reasons...), v.beside...)}
	switch {
	case len(v.failing) > 0:
		h.Level, h.Spare = LevelBad, 0
	case len(h.Reasons) > 0:
		h.Level = LevelWarn
	}
	if v.needsZone {
		h.Spare = 0
	}
	h.Sentence = v.answering() + " " + v.verdict(spare)
	return h
}

// view is a ring with what follows from the condition of its members.
type view struct {
	ring      *Ring
	condition func(Member) Condition

	zones       []string // that a reader has to know
	whole       []string // those of which every member answers
	lossy       int      // those of them with a disk that may lack samples
	spareReads  int      // zones that readers can do without, beside those that do not answer
	spareWrites int      // the same of writers
	spareRoles  int      // the same of roles that several zones have
	failing     []string // what fails now
	reasons     []string // why no more may fail, or why something does
	beside      []string // what else is wrong
	only        []string // places without which a role is missing
	needsZone   bool     // one of them is a zone with ingesters
}

func (v *view) readZones() {
	zones := v.ring.ReadZones()
	v.spareReads = v.ring.MaxUnavailableZones()
	var lost []int64 // before when a query cannot use a zone, be it with a warning
	for _, z := range zones {
		v.zones = append(v.zones, z.Name)
		var away []string
		for _, m := range z.Members {
			// A new ingester serves queries while it is still JOINING: it must introduce itself to all
			// members before it accepts writes. During a scale-up, every zone has such an ingester.
			if m.State == Joining && v.condition(m) != Silent && v.condition(m) != Starting {
				v.beside = append(v.beside, m.ID+" "+v.away(m))
			} else if why := v.away(m); why != "" {
				away = append(away, m.ID+" "+why)
			}
		}
		if len(away) > 0 {
			v.spareReads--
			v.reasons = append(v.reasons, away...)
			continue
		}
		if len(z.Members) > 0 {
			v.whole = append(v.whole, z.Name)
		}
		if z.CompleteFrom > math.MinInt64 {
			v.lossy++
			if z.TailLossFrom > math.MinInt64 {
				lost = append(lost, z.TailLossFrom)
			}
			v.reasons = append(v.reasons, fmt.Sprintf("a disk in zone %s may lack samples before %s, which the other zones have not yet "+
				"brought to the bucket", z.Name, formatTime(z.CompleteFrom)))
		}
	}
	if known := v.ring.RF(); len(v.zones) < known {
		v.reasons = append(v.reasons, fmt.Sprintf("%d copies are to be in as many zones, and ingesters are known in %d", known, len(v.zones)))
	}
	slices.SortFunc(lost, func(a, b int64) int { return cmp.Compare(b, a) })
	switch {
	case v.spareReads < 0:
		v.failing = append(v.failing, "queries")
	case v.spareReads < len(lost):
		v.failing = append(v.failing, "queries over times before "+formatTime(lost[v.spareReads]))
	}
}

// away says why a member does not do its work, "" when it does.
func (v *view) away(m Member) string {
	switch {
	case v.condition(m) == Silent:
		return "is silent"
	case m.State == Joining:
		return "is starting"
	case m.State == Unknown:
		return "is in a state that only a newer version knows"
	default:
		return ""
	}
}

func (v *view) writeZones() {
	l := v.ring.layout
	takes := make([]bool, len(l.ingesters))
	v.spareWrites = min(l.rf, len(l.zones)) - l.quorum
	for _, z := range l.zones {
		whole := true
		for _, m := range z.members {
			c := v.condition(l.ingesters[m.slot])
			takes[m.slot], whole = c == Answers, whole && c == Answers
			if c == RefusesWrites {
				v.reasons = append(v.reasons, l.ingesters[m.slot].ID+" refuses writes")
			}
		}
		if !whole {
			v.spareWrites--
		}
	}
	if v.spareWrites < 0 && !v.ring.everySeriesHasQuorum(takes) {
		v.failing = append(v.failing, "writes")
	}
	if len(l.zones) < len(v.zones) && len(l.zones) < l.rf {
		v.reasons = append(v.reasons, fmt.Sprintf("ingesters take writes in %d of %d zones", len(l.zones), len(v.zones)))
	}
}

// everySeriesHasQuorum reports whether every series has a quorum of replicas that take writes, by slot: members that are away in several
// zones may be replicas of different series.
func (r *Ring) everySeriesHasQuorum(takes []bool) bool {
	p := r.Placement("", 0)
	for partition := range Partitions {
		replicas, count := p.Replicas(uint16(partition)), 0 //nolint:gosec // below 1<<16
		for _, slot := range replicas.Members {
			if takes[slot] {
				count++
			}
		}
		if replicas.Err != nil || count < r.Quorum() {
			return false
		}
	}
	return true
}

// otherRoles looks for roles that no member plays any more, and for those that would be gone with one zone. A member without a zone
// counts for itself.
func (v *view) otherRoles() {
	alone := map[string][]string{}
	v.spareRoles = math.MaxInt
	for _, role := range []Role{RoleDistributor, RoleQuerier, RoleStoreGateway, RoleRuler, RoleCompactor} {
		known, places := v.placesOf(role)
		if role == RoleCompactor || role == RoleRuler && !known || role == RoleStoreGateway && (!known || v.readersHaveBlocks()) {
			continue // nobody waits for it, or queriers are told of gateways that are no members
		}
		switch len(places) {
		case 0:
			fails := cmp.Or(map[Role]string{RoleDistributor: "writes", RoleRuler: "rules"}[role], "queries")
			if !slices.Contains(v.failing, fails) {
				v.failing = append(v.failing, fails)
			}
			v.reasons = slices.Insert(v.reasons, 0, "no "+string(role)+" answers")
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
		v.only = append(v.only, place+" the only "+list(alone[place]))
	}
}

// placesOf returns where a role is played, and whether there are ingesters, too; known says that somebody has played it lately. Who
// ought to and does not is noted.
func (v *view) placesOf(role Role) (known bool, places map[string]bool) {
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
		zone, why := v.ring.ZoneOf(*m), v.away(*m)
		switch reason := m.ID + " " + why; {
		case why == "" && zone != "":
			places["zone "+zone+" has"] = slices.Contains(v.zones, zone)
		case why == "":
			places[m.ID+" is"] = false
		case !slices.Contains(v.reasons, reason) && !slices.Contains(v.beside, reason):
			v.beside = append(v.beside, reason)
		}
	}
	return known, places
}

// readersHaveBlocks reports whether each querier reads blocks itself.
func (v *view) readersHaveBlocks() bool {
	return !slices.ContainsFunc(v.ring.members, func(m Member) bool { return m.Has(RoleQuerier) && !m.Has(RoleStoreGateway) })
}

// answering names the zones that answer in full.
func (v *view) answering() string {
	switch {
	case len(v.zones) == 0:
		return "No ingester is known."
	case len(v.whole) == 0:
		return "No zone answers in full."
	case len(v.whole) == 1 && len(v.zones) > 1:
		return "Only zone " + v.whole[0] + " answers in full."
	case len(v.whole) == 1:
		return "Zone " + v.whole[0] + " answers."
	default:
		return "Zones " + list(v.whole) + " answer."
	}
}

// verdict says whether further zones may fail.
func (v *view) verdict(spare int) string {
	reasons := v.reasons
	if len(reasons) == 0 {
		reasons = v.beside
	}
	shown := reasons[:min(2, len(reasons))]
	why, but := strings.Join(shown, ", "), ""
	if more := len(reasons) - len(shown); more > 0 {
		why += fmt.Sprintf(", and %d more", more)
	}
	if why != "" {
		why += "."
	}
	if len(v.only) > 0 {
		but = ", but " + list(v.only)
	}
	switch {
	case len(v.failing) > 0:
		text := list(v.failing) + " fail: " + why
		return strings.ToUpper(text[:1]) + text[1:]
	case spare > 0:
		how := cmp.Or(map[int]string{1: "one"}[spare], strconv.Itoa(spare))
		return strings.TrimSpace(fmt.Sprintf("Any %s of them may fail or be restarted%s. %s", how, but, why))
	case len(v.reasons) > 0 && len(v.whole) < len(v.zones):
		return "No further one may fail or be restarted: " + why
	case len(v.reasons) > 0:
		return "None may fail or be restarted now: " + why
	case v.spareReads > 0 && len(v.only) > 0:
		return strings.TrimSpace("While one of them restarts, writes wait, for each needs all copies" + but + ". " + why)
	case v.spareReads > 0:
		return strings.TrimSpace("While one of them restarts, writes wait: each needs all copies. " + why)
	default:
		return strings.TrimSpace("There is one copy of each series: while an ingester restarts, writes wait and queries fail. " + why)
	}
}

// list joins names as in a sentence.
func list(names []string) string {
	last := len(names) - 1
	if last < 1 {
		return strings.Join(names, "")
	}
	return strings.Join(names[:last], ", ") + " and " + names[last]
}
