package rulesapi

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/rules"
	v1 "github.com/prometheus/prometheus/web/api/v1"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/ruler"
	"github.com/duramendb/duramen/ruler/rulestore"
)

// view combines the definitions and the evaluation state of all rule groups of a tenant.
type view struct {
	groups      []group // sorted by namespace and name
	unreachable []string
	warnings    []string
}

// group pairs the definition of a rule group with its evaluation state. Either may be nil.
type group struct {
	namespace, name string
	definition      *rulestore.Group
	version         uint64 // version of the rule set that contains the definition
	state           *ruler.GroupState
	omitted         error // if non-nil, this process has no memory for the definition
}

// rule pairs the definition of a recording or alerting rule with its evaluation state. Either field
// may be nil.
type rule struct {
	definition   *rulefmt.Rule
	state        *ruler.RuleState
	stateCurrent bool   // true if the state belongs to this version of the definition
	loadError    string // why the ruler has not loaded the definition, or empty
}

// view fetches the tenant's rule definitions and evaluation states, and joins them. It returns an
// error only if neither is available. Partial failures become warnings.
func (a *API) view(ctx context.Context, tenantID string) (v view, err error) {
	now := time.Now() // A slow ruler must not make the states of the other rulers look old.

	// Fetch the state first, so that the definitions are not older than the state, unless they are lost.
	state := a.fetchStates(ctx, tenantID)
	set, err := a.definitions.Get(ctx, tenantID)
	v.unreachable = state.Unreachable
	switch {
	case err != nil && set == nil && len(state.Groups) == 0:
		return v, errkind.Transient(fmt.Errorf("read rules of tenant %s: %w", tenantID, err))
	case err != nil && set == nil:
		v.warnings = append(v.warnings,
			"cannot read the stored rules, so rules that no ruler evaluates may be missing: "+err.Error())
	case err != nil:
		v.warnings = append(v.warnings, "rules may be missing or outdated: "+err.Error())
	}

	v.groups = join(set, state.Groups, err != nil || state.RulesLost)
	const impact = ", so rules and alerts may be missing, and listed rules may lack their labels, annotations and " +
		"durations; see docs/operations/troubleshooting-storage.md#lost-rules"
	undefined := slices.IndexFunc(v.groups, func(g group) bool { return g.definition == nil && g.omitted == nil })
	if state.RulesLost {
		v.warnings = append(v.warnings, "the bucket has lost stored rules"+impact)
	} else if err == nil && undefined >= 0 {
		// Rulers detect a loss only at their next poll of the bucket.
		v.warnings = append(v.warnings, fmt.Sprintf(
			"a ruler evaluates the rule group %q in %q, which is missing from the bucket and from the configuration "+
				"of this process%s", v.groups[undefined].name, v.groups[undefined].namespace, impact))
	}
	for _, g := range v.groups {
		if g.omitted != nil {
			v.warnings = append(v.warnings, "rules may be missing: "+g.omitted.Error())
			break
		}
	}

	// A tenant without any version of its rules may have lost them, and an unreachable ruler may have the only copy.
	allDefined := set != nil && set.Version > 0 && undefined < 0 && !state.RulesLost
	if len(v.unreachable) > 0 && !allDefined {
		v.warnings = append(v.warnings, "rules and alerts may be missing because "+v.missingStateCause())
	}
	v.warnings = append(v.warnings, v.alertWarnings(now)...)
	return v, nil
}

// maxAlertWarnings limits the result of alertWarnings, because each group can have its own cause.
const maxAlertWarnings = 5

// alertWarnings returns warnings about the groups whose alerts are not current at now, one for each
// cause. Only the time decides whether a group is affected, so an unknown cause also leads to a warning.
func (v *view) alertWarnings(now time.Time) (warnings []string) {
	var causes []string
	affected, missingState := map[string][]*group{}, v.missingStateCause()
	for i := range v.groups {
		g := &v.groups[i]
		until := g.alertsCurrentUntil()
		if !now.After(until) {
			continue
		}

		cause := "the evaluation is late; see /api/v1/rule_groups"
		switch {
		case g.state == nil:
			cause = missingState
		case g.state.AlertsCause != "":
			cause = g.state.AlertsCause
		case until.IsZero():
			cause = cmp.Or(g.state.LoadError, "a rule has not been evaluated, or its alerts have not been restored yet")
		}
		if affected[cause] == nil {
			causes = append(causes, cause)
		}
		affected[cause] = append(affected[cause], g)
	}

	for _, cause := range causes[:min(len(causes), maxAlertWarnings)] {
		groups := affected[cause]
		warnings = append(warnings, fmt.Sprintf(
			"alerts may be missing or outdated in %d of %d rule groups, such as %q in %q, because %s",
			len(groups), len(v.groups), groups[0].name, groups[0].namespace, cause))
	}
	return warnings
}

// missingStateCause returns the likely reason why no ruler has reported a group.
func (v *view) missingStateCause() string {
	if len(v.unreachable) > 0 {
		return "these rulers did not respond: " + strings.Join(v.unreachable, ", ")
	}
	return "no ruler evaluates them; rulers load a new group within a minute, and take over from a stopped ruler " +
		"within a few minutes; otherwise check that at least one process runs the ruler target"
}

// join pairs each rule group definition in the "set" argument with the evaluation state that the
// rulers have reported for it. The result is sorted by namespace and name.
//
// The result also has the groups that set lacks, unless set is a later version and has therefore deleted them. If
// unreliable is true, the version of set is ignored. set may be nil.
func join(set *rulestore.Set, states []ruler.GroupState, unreliable bool) []group {
	type key struct{ namespace, name string }
	newest := make(map[key]*ruler.GroupState, len(states))
	for i := range states {
		s := &states[i]
		// While a group moves between rulers, both may report it.
		if other := newest[key{s.Namespace, s.Name}]; other == nil || s.EvaluatedUpTo.After(other.EvaluatedUpTo) {
			newest[key{s.Namespace, s.Name}] = s
		}
	}

	var groups []group
	if set != nil {
		for i := range set.Groups {
			g := &set.Groups[i]
			joined := group{g.Namespace, g.Name, g, set.Version, newest[key{g.Namespace, g.Name}], g.OmittedError()}
			if joined.omitted != nil {
				joined.definition = nil
			}
			groups = append(groups, joined)
			delete(newest, key{g.Namespace, g.Name})
		}
	}
	for _, s := range newest {
		if unreliable || set == nil || s.Version >= set.Version {
			groups = append(groups, group{namespace: s.Namespace, name: s.Name, state: s})
		}
	}
	slices.SortFunc(groups, func(a, b group) int {
		return cmp.Or(cmp.Compare(a.namespace, b.namespace), cmp.Compare(a.name, b.name))
	})
	return groups
}

// rules returns the group's rules in their defined order, each paired with the evaluation state
// that a ruler reported for it. If the group was edited after that report, rules and states are
// paired by rule name and type instead of by position.
func (g *group) rules() []rule {
	var states []ruler.RuleState
	if g.state != nil {
		states = g.state.Rules
	}
	if g.definition == nil {
		all := make([]rule, len(states))
		for i := range states {
			all[i].state = &states[i]
		}
		return all
	}

	all := make([]rule, len(g.definition.Rules))
	same := g.state != nil && g.state.Version == g.version && len(states) == len(all)
	type key struct {
		name     string
		alerting bool
	}
	unmatched := map[key][]*ruler.RuleState{}
	for i := 0; i < len(states) && !same; i++ {
		k := key{states[i].Name, states[i].State != ""}
		unmatched[k] = append(unmatched[k], &states[i])
	}
	for i := range all {
		r := &all[i]
		r.definition = &g.definition.Rules[i]
		if same {
			r.state, r.stateCurrent = &states[i], true
		} else if k := (key{r.name(), r.alerting()}); len(unmatched[k]) > 0 {
			r.state, unmatched[k] = unmatched[k][0], unmatched[k][1:]
		}
		if g.state != nil {
			r.loadError = g.state.LoadError
		}
	}
	return all
}

func (r rule) name() string {
	if r.definition == nil {
		return r.state.Name
	}
	return cmp.Or(r.definition.Record, r.definition.Alert)
}

func (r rule) alerting() bool {
	if r.definition == nil {
		return r.state.State != ""
	}
	return r.definition.Alert != ""
}

// stateOrUnknown returns the rule's evaluation state. If no ruler reported the rule, it returns a
// state with unknown health. A load error replaces the health.
func (r rule) stateOrUnknown() *ruler.RuleState {
	state := cmp.Or(r.state, &ruler.RuleState{Health: string(rules.HealthUnknown), State: rules.StateUnknown.String()})
	if r.loadError != "" {
		state = new(*state)
		state.Health, state.LastError = string(rules.HealthBad), r.loadError
	}
	return state
}

// alertsCurrentUntil returns the time up to which the group's alerts are current. It returns the zero
// time unless a ruler has reported the group with all alerting rules of its definition.
func (g *group) alertsCurrentUntil() time.Time {
	if g.state == nil || slices.ContainsFunc(g.rules(), func(r rule) bool { return r.state == nil && r.alerting() }) {
		return time.Time{}
	}
	return g.state.AlertsCurrentUntil
}

// alerts returns the rule's active alerts. The result is never nil.
func (r rule) alerts() []*v1.Alert { return append([]*v1.Alert{}, r.stateOrUnknown().Alerts...) }

// labels returns the labels that the rule r adds to its results, including the group's labels.
func (g *group) labels(r rule) labels.Labels {
	if r.definition == nil {
		return labels.EmptyLabels()
	}
	return rules.FromMaps(g.definition.Labels, r.definition.Labels)
}

// progress summarizes the state of a rule group, such as how far its evaluation lags and how many
// rules fail. The "interval" argument is used if the group sets no evaluation interval.
func (g *group) progress(interval time.Duration) groupProgress {
	p := groupProgress{Namespace: g.namespace, Name: g.name, AlertsCurrentUntil: g.alertsCurrentUntil()}
	for _, r := range g.rules() {
		p.Rules++
		if r.stateOrUnknown().Health == string(rules.HealthBad) {
			p.Failing++
		}
	}
	if g.definition != nil {
		p.IntervalSeconds = cmp.Or(time.Duration(g.definition.Interval), interval).Seconds()
	}
	if s := g.state; s != nil {
		p.Ruler, p.BehindSeconds, p.Missed, p.EvaluationSeconds = s.Ruler, s.BehindSeconds, s.Missed, s.EvaluationTime
		p.Waiting = s.Waiting
		if !s.EvaluatedUpTo.IsZero() {
			p.EvaluatedUpTo = new(s.EvaluatedUpTo) // A pointer into s would keep all alerts in memory.
		}
	}
	return p
}
