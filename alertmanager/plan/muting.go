package plan

import (
	"slices"
	"sort"
	"time"

	"github.com/prometheus/alertmanager/dispatch"
	"github.com/prometheus/alertmanager/notify"
	"github.com/prometheus/alertmanager/pkg/labels"
	"github.com/prometheus/common/model"

	"github.com/duramendb/duramen/alertmanager/state"
)

type indexedSilence struct {
	id       string
	number   int
	record   *state.Silence // nil after the silence has been removed
	matchers labels.Matchers
}

func (s *indexedSilence) activeAt(t time.Time) bool {
	return s.record != nil && s.record.StateAt(t) == state.Active
}

// indexSilences compiles the new silences, and reports whether it has finished.
func (p *Planner) indexSilences(now time.Time, interrupt func() bool) bool {
	for id, s := range p.silences {
		if !s.record.Matters(now) {
			p.pendingSilences[id] = struct{}{}
		}
	}
	before := p.silenceCount
	for id := range p.pendingSilences {
		delete(p.pendingSilences, id)
		s, record := p.silences[id], p.store.Silences.Get(id)
		switch exists := record != nil && record.Matters(now); {
		case exists && s != nil:
			s.record = record
		case exists:
			// The matchers compiled when the silence was accepted.
			if matchers, err := record.Compile(); err == nil {
				p.silenceCount++
				p.silences[id] = &indexedSilence{id, p.silenceCount, record, matchers}
			}
		case s != nil:
			*s = indexedSilence{}
			delete(p.silences, id)
		}
		if interrupt() {
			break
		}
	}
	if p.silenceCount > before {
		for fp := range p.alerts {
			p.pending[fp] = struct{}{}
		}
	}
	return len(p.pendingSilences) == 0
}

// matchSilences links an alert to the matching silences that are new to it.
func (p *Planner) matchSilences(a *indexedAlert, lset model.LabelSet) error {
	if a.silenceCount == p.silenceCount {
		return nil
	}
	matching := slices.DeleteFunc(slices.Clone(a.silences), func(s *indexedSilence) bool { return s.record == nil })
	matching = append(matching, p.silencesOf(lset, a.silenceCount)...)
	if growth := silenceLinkBytes(matching) - silenceLinkBytes(a.silences); growth <= 0 {
		p.bytes += growth
	} else if err := p.grow(growth); err != nil {
		return err
	}
	a.silences, a.silenceCount = matching, p.silenceCount
	return nil
}

// prepaidSilences is the number of links that the memory of each alert includes. A silence thus takes effect even if
// the account is full.
const prepaidSilences = 2

func silenceLinkBytes(silences []*indexedSilence) int64 {
	return linkBytes * int64(max(0, len(silences)-prepaidSilences))
}

// silencesOf returns the matching silences whose number exceeds after, whether they are active or not.
func (p *Planner) silencesOf(lset model.LabelSet, after int) (matching []*indexedSilence) {
	for _, s := range p.silences {
		if s.number > after && s.matchers.Matches(lset) {
			matching = append(matching, s)
		}
	}
	return matching
}

// sourceID identifies the source alerts of an inhibition rule that have the same values of its equal labels.
type sourceID struct {
	rule  int
	equal model.Fingerprint
	// bothSides is true for sources that are also targets of the rule. They do not inhibit each other.
	bothSides bool
}

// inhibitions lists the sets of source alerts that an alert belongs to, and the sets that inhibit it.
type inhibitions struct{ sourceOf, targetOf []sourceID }

func (p *Planner) inhibitionsOf(lset model.LabelSet) (in inhibitions) {
	for i, rule := range p.config.Inhibitions {
		source, target := rule.SourceMatchers.Matches(lset), rule.TargetMatchers.Matches(lset)
		if !source && !target {
			continue
		}
		equal := subset(lset, rule.Equal).Fingerprint()
		if source {
			in.sourceOf = append(in.sourceOf, sourceID{i, equal, target})
		} else {
			in.targetOf = append(in.targetOf, sourceID{i, equal, true})
		}
		if target {
			in.targetOf = append(in.targetOf, sourceID{i, equal, false})
		}
	}
	return in
}

// alertPeriod is a period in which one alert fired.
type alertPeriod struct {
	state.Period

	alert *indexedAlert
}

// periodsOf returns the periods of some alerts, sorted by their start.
func (p *Planner) periodsOf(alerts map[*indexedAlert]struct{}, hold time.Time) []alertPeriod {
	periods := make([]alertPeriod, 0, len(alerts))
	for a := range alerts {
		for _, period := range p.store.Alerts.Get(a.fp).Periods(hold) {
			periods = append(periods, alertPeriod{period, a})
		}
	}
	slices.SortFunc(periods, func(a, b alertPeriod) int { return a.Start.Compare(b.Start) })
	return periods
}

// inhibitor returns an alert that inhibits a at the time t, or nil.
func (v *View) inhibitor(a *indexedAlert, t time.Time) *indexedAlert {
	for _, id := range a.targetOf {
		periods, ok := v.sourcePeriods[id]
		if !ok && v.sources[id] != nil {
			// Without the periods that lie within another one, the ends are sorted too.
			for _, p := range v.periodsOf(v.sources[id], v.hold) {
				if len(periods) == 0 || p.End.After(periods[len(periods)-1].End) {
					periods = append(periods, p)
				}
			}
			v.sourcePeriods[id] = periods
		}
		i := sort.Search(len(periods), func(i int) bool { return periods[i].End.After(t) })
		if i < len(periods) && !periods[i].Start.After(t) {
			return periods[i].alert
		}
	}
	return nil
}

// suppressed reports whether an alert is silenced or inhibited at the time t.
func (v *View) suppressed(a *indexedAlert, t time.Time) bool {
	return slices.ContainsFunc(a.silences, func(s *indexedSilence) bool { return s.activeAt(t) }) ||
		v.inhibitor(a, t) != nil
}

// routeMinute identifies a route in one minute, which is the resolution of time intervals.
type routeMinute struct {
	route  *dispatch.Route
	minute int64
}

// mutedBy returns the names of the time intervals that mute a route at the time t. The result is not nil.
func (v *View) mutedBy(route *dispatch.Route, t time.Time) []string {
	key, opts := routeMinute{route, t.Unix() / 60}, &route.RouteOpts
	if v.mutedRoutes[key] == nil {
		// The only error is an unknown name, which the parser of the configuration rejects.
		inactive, muted, _ := notify.MutedByTimeIntervals(
			v.config.Intervals, opts.ActiveTimeIntervals, opts.MuteTimeIntervals, t)
		v.mutedRoutes[key] = append(append([]string{}, inactive...), muted...)
	}
	return v.mutedRoutes[key]
}

func (v *View) muted(g *group, a *indexedAlert, t time.Time) bool {
	return len(v.mutedBy(g.id.route, t)) > 0 || v.suppressed(a, t)
}
