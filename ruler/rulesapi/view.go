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
	stateCurrent bool // true if the state belongs to this version of the definition
}

// view fetches the tenant's rule definitions and evaluation states, and joins them. It returns an
// error only if neither is available. Partial failures become warnings.
func (a *API) view(ctx context.Context, tenantID string) (v view, err error) {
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
	if slices.ContainsFunc(state.Groups, func(s ruler.GroupState) bool { return s.AlertsOmitted }) {
		v.warnings = append(v.warnings, "some alerts are missing because they are too large to list; query ALERTS")
	}
	if i := slices.IndexFunc(v.groups, func(g group) bool { return g.state != nil && g.state.Outdated }); i >= 0 {
		v.warnings = append(v.warnings, fmt.Sprintf(
			"the alerts of the rule group %q in %q may be outdated, because a write outage, a slow or failing "+
				"rule, a restart or a takeover has delayed it; other groups can be affected too; see "+
				"/api/v1/rule_groups",
			v.groups[i].name, v.groups[i].namespace))
	}

	// An unreachable ruler is harmless only if the definitions list all groups and other rulers have reported them.
	// A tenant without any version of its rules may have lost them, and that ruler may have the only copy.
	allReported := set != nil && set.Version > 0 && undefined < 0 && !state.RulesLost &&
		!slices.ContainsFunc(v.groups, func(g group) bool { return g.state == nil })
	switch unowned := unevaluated(v.groups); {
	case len(v.unreachable) > 0 && !allReported:
		v.warnings = append(v.warnings,
			"the state and alerts of some rules may be missing because these rulers did not respond: "+
				strings.Join(v.unreachable, ", "))
	case len(unowned) > 0:
		v.warnings = append(v.warnings,
			fmt.Sprintf("no ruler evaluates %d of %d rule groups, such as %q in %q, so alerts may be missing; if a "+
				"ruler has stopped, the remaining rulers take over within a few minutes; otherwise check that at "+
				"least one process runs the ruler target",
				len(unowned), len(v.groups), unowned[0].name, unowned[0].namespace))
	}
	return v, nil
}

// startGracePeriod is how long the API waits for a ruler to pick up a new rule group.
// After that, the API warns that no ruler is evaluating the group.
const startGracePeriod = 15 * time.Second

// unevaluated returns the rule groups that no ruler claims to be evaluating. It omits groups that were
// created within the last startGracePeriod, because a ruler may not have started them yet.
func unevaluated(groups []group) (unowned []group) {
	for _, g := range groups {
		recent := g.definition != nil && g.definition.FirstVersion &&
			time.Since(time.UnixMilli(g.definition.ChangedAt)) <= startGracePeriod
		if g.state == nil && !recent {
			unowned = append(unowned, g)
		}
	}
	return unowned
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
		if g.state != nil && g.state.LoadError != "" {
			r.state = new(*r.stateOrUnknown())
			r.state.Health, r.state.LastError = string(rules.HealthBad), g.state.LoadError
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
// state with unknown health.
func (r rule) stateOrUnknown() *ruler.RuleState {
	return cmp.Or(r.state, &ruler.RuleState{Health: string(rules.HealthUnknown), State: rules.StateUnknown.String()})
}

// unrestored reports whether the ruler omits the alerts of r because their restore has failed or is pending. The
// "interval" argument is used if the group sets no evaluation interval.
func (g *group) unrestored(r rule, interval time.Duration) bool {
	loading := g.state != nil && r.state == nil && r.alerting()
	if !loading && (r.state == nil || r.state.State != rules.StateUnknown.String()) {
		return false
	}
	if r.stateOrUnknown().Health == string(rules.HealthBad) || g.definition == nil || g.state.Restoring {
		return true
	}
	// A new rule also has an unknown state until its first evaluation, but it has no alerts to restore.
	firstEvaluation := startGracePeriod + cmp.Or(time.Duration(g.definition.Interval), interval)
	return time.Since(time.UnixMilli(g.definition.ChangedAt)) > firstEvaluation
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
	p := groupProgress{Namespace: g.namespace, Name: g.name}
	for _, r := range g.rules() {
		p.Rules++
		if r.state != nil && r.state.Health == string(rules.HealthBad) {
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
