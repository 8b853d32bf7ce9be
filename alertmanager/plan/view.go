package plan

import (
	"slices"
	"time"

	"github.com/prometheus/alertmanager/dispatch"
	"github.com/prometheus/common/model"

	"github.com/duramendb/duramen/alertmanager/state"
)

// View reads a finished index at one time. It is valid until the store changes.
type View struct {
	*Planner

	now, hold     time.Time
	sourcePeriods map[sourceID][]alertPeriod
	mutedRoutes   map[routeMinute][]string
}

// At returns a View. A missing resend does not resolve an alert before hold, which may be zero.
func (p *Planner) At(now, hold time.Time) *View {
	return &View{p, now, hold, map[sourceID][]alertPeriod{}, map[routeMinute][]string{}}
}

// Group describes a group. It is immutable.
type Group struct {
	Route  *dispatch.Route
	Labels model.LabelSet
	// MutedBy holds the names of the time intervals that mute the route.
	MutedBy []string
}

// Status describes where an alert is routed, and what mutes it. It stays valid after the state has changed.
type Status struct {
	Fingerprint model.Fingerprint
	Alert       *state.Alert
	// Groups has one element per matching route. The alerts of a group share the pointer.
	Groups []*Group
	// SilencedBy holds IDs of silences, and InhibitedBy at most one fingerprint. Neither is nil.
	SilencedBy, InhibitedBy []string
}

// Firing returns the alerts that fire, in no particular order.
func (v *View) Firing() (firing []Status) {
	groups := map[*group]*Group{}
	for fp, record := range v.store.Alerts.All() {
		if !record.End(v.hold).After(v.now) {
			continue
		}
		a := v.alerts[fp]
		if a == nil {
			a = &indexedAlert{} // See Planner.Err.
		}
		s := v.status(a)
		s.Fingerprint, s.Alert = fp, record
		for _, g := range a.groups {
			if groups[g] == nil {
				groups[g] = &Group{g.id.route, g.labels, v.mutedBy(g.id.route, v.now)}
			}
			s.Groups = append(s.Groups, groups[g])
		}
		firing = append(firing, s)
	}
	return firing
}

// Preview returns the status that an alert with the given labels would have.
func (v *View) Preview(lset model.LabelSet) Status {
	s := v.status(&indexedAlert{inhibitions: v.inhibitionsOf(lset), silences: v.silencesOf(lset, 0)})
	for _, route := range v.config.Root.Match(lset) {
		s.Groups = append(s.Groups, &Group{route, groupLabels(route, lset), v.mutedBy(route, v.now)})
	}
	return s
}

func (v *View) status(a *indexedAlert) Status {
	status := Status{SilencedBy: []string{}, InhibitedBy: []string{}}
	for _, s := range a.silences {
		if s.activeAt(v.now) {
			status.SilencedBy = append(status.SilencedBy, s.id)
		}
	}
	slices.Sort(status.SilencedBy)
	if source := v.inhibitor(a, v.now); source != nil {
		status.InhibitedBy = append(status.InhibitedBy, source.fp.String())
	}
	return status
}
