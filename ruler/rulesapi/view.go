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

// view is all that is known of a tenant's rules.
type view struct {
	groups   []group // by namespace and name
	silent   []string
	warnings []string
}

// group is a rule group with its state, either of which may be missing.
type group struct {
	namespace, name string
	definition      *rulestore.Group
	version         uint64 // of the definition
	state           *ruler.GroupState
}

// rule is a rule of a group, with the same two sides.
type rule struct {
	definition *rulefmt.Rule
	state      *ruler.RuleState
	same       bool // the state is of this definition
}

// view joins definitions and states. It fails only when there are neither.
func (a *API) view(ctx context.Context, tenantID string) (v view, err error) {
	set, err := a.definitions.Get(ctx, tenantID)
	if err == nil && (set == nil || len(set.Groups) == 0) {
		return v, nil
	}
	states, silent := a.ask(ctx, tenantID)
	v.silent = silent
	switch {
	case err != nil && set == nil && len(states) == 0:
		return v, errkind.Transient(fmt.Errorf("read the rules of tenant %s: %w", tenantID, err))
	case err != nil && set == nil:
		v.warnings = append(v.warnings, "the rules cannot be read; these are the ones that are evaluated: "+err.Error())
	case err != nil:
		v.warnings = append(v.warnings, "the rules may be older than those that are stored: "+err.Error())
	}
	v.groups = join(set, states)
	switch alone := unevaluated(v.groups); {
	case len(silent) > 0 && slices.ContainsFunc(v.groups, func(g group) bool { return set == nil || g.state == nil }):
		v.warnings = append(v.warnings, "the state of some rules is unknown, as these rulers do not answer: "+strings.Join(silent, ", "))
	case len(alone) > 0:
		v.warnings = append(v.warnings, fmt.Sprintf("no ruler evaluates %d of %d rule groups, such as %q in %q: where one has stopped, others "+
			"take over within some minutes; does any process have the role ruler?", len(alone), len(v.groups), alone[0].name, alone[0].namespace))
	}
	return v, nil
}

// startTime is how long it may take until a new group is evaluated.
const startTime = 15 * time.Second

// unevaluated returns the groups of which no ruler says anything, though they are not new.
func unevaluated(groups []group) (alone []group) {
	for _, g := range groups {
		if g.state == nil && time.Since(time.UnixMilli(g.definition.ChangedAt)) > startTime {
			alone = append(alone, g)
		}
	}
	return alone
}

// join returns the groups of a set with their states, or without a set those that have a state.
func join(set *rulestore.Set, states []ruler.GroupState) []group {
	type key struct{ namespace, name string }
	newest := make(map[key]*ruler.GroupState, len(states))
	for i := range states {
		s := &states[i]
		// While a group moves, two may say something of it.
		if other := newest[key{s.Namespace, s.Name}]; other == nil || s.EvaluatedUpTo.After(other.EvaluatedUpTo) {
			newest[key{s.Namespace, s.Name}] = s
		}
	}
	var groups []group
	if set != nil {
		for i := range set.Groups {
			g := &set.Groups[i]
			groups = append(groups, group{g.Namespace, g.Name, g, set.Version, newest[key{g.Namespace, g.Name}]})
		}
	} else {
		for _, s := range newest {
			groups = append(groups, group{namespace: s.Namespace, name: s.Name, state: s})
		}
	}
	slices.SortFunc(groups, func(a, b group) int {
		return cmp.Or(cmp.Compare(a.namespace, b.namespace), cmp.Compare(a.name, b.name))
	})
	return groups
}

// rules returns the rules of a group in order. The states of another version belong to the rules with the same names, in their order.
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
	same, taken := g.state != nil && g.state.Version == g.version && len(states) == len(all), make([]bool, len(states))
	for i := range all {
		r := &all[i]
		r.definition = &g.definition.Rules[i]
		for n := range states {
			s := &states[n]
			if same && n == i || !same && !taken[n] && s.Name == r.name() && (s.State != "") == r.alerting() {
				r.state, r.same, taken[n] = s, same, true
				break
			}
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

// told is what a ruler says of the rule; without one everything is unknown.
func (r rule) told() *ruler.RuleState {
	return cmp.Or(r.state, &ruler.RuleState{Health: string(rules.HealthUnknown), State: rules.StateUnknown.String()})
}

// alerts returns the active ones, never nil.
func (r rule) alerts() []*v1.Alert { return append([]*v1.Alert{}, r.told().Alerts...) }

// labels are those that the rule adds to its results.
func (g *group) labels(r rule) labels.Labels {
	if r.definition == nil {
		return labels.EmptyLabels()
	}
	return rules.FromMaps(g.definition.Labels, r.definition.Labels)
}

// progress says how far a group is, whose interval may be the default.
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
			p.EvaluatedUpTo = &s.EvaluatedUpTo
		}
	}
	return p
}
