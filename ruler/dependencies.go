package ruler

import (
	"context"
	"iter"
	"maps"
	"slices"
	"strings"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/duramendb/duramen/tenant/inputcost/matchfilter"
)

// maxInputs limits the number of dependencies that are stored for one rule. Without a limit, memory
// usage would be quadratic in the number of rules.
const maxInputs = 256

// producers indexes rules by the metric names that they write.
type producers map[string][]producer

// producer is a rule that writes a metric.
type producer struct {
	group     *rulefmt.RuleGroup
	groupKey  string
	ruleIndex int
}

// add indexes the rules of a group by the metric names that they write. The key argument identifies
// the group (see groupKey).
func (p producers) add(group *rulefmt.RuleGroup, key string) {
	for i := range group.Rules {
		names := []string{group.Rules[i].Record}
		if group.Rules[i].Alert != "" {
			names = []string{"ALERTS", "ALERTS_FOR_STATE"}
		}
		for _, name := range names {
			p[name] = append(p[name], producer{group, key, i})
		}
	}
}

// readBy yields the rules whose output series the expression expr may select. A rule may be yielded
// more than once. The sequence ends early if ctx is done.
func (p producers) readBy(ctx context.Context, expr parser.Expr) iter.Seq[producer] {
	return func(yield func(producer) bool) {
		for _, selector := range parser.ExtractSelectors(expr) {
			// A single match cannot be canceled. Fewer matchers can only add dependencies.
			selector, _ = matchfilter.SplitCheap(selector)
			names := maps.Keys(p)
			isName := func(m *labels.Matcher) bool { return m.Name == labels.MetricName && m.Type == labels.MatchEqual }
			if i := slices.IndexFunc(selector, isName); i >= 0 {
				names = slices.Values([]string{selector[i].Value})
			}
			for name := range names {
				for _, rule := range p[name] {
					if ctx.Err() != nil || rule.mayMatch(name, selector) && !yield(rule) {
						return
					}
				}
			}
		}
	}
}

// maxComparedBytes limits the values that mayMatch compares, because the cost of a regular expression grows
// with their length.
const maxComparedBytes = 256

// mayMatch reports whether a PromQL selector could match the series that rule p writes under the
// given metric name. It compares only the name and the labels that the rule sets to a constant,
// because the other labels are not known before evaluation.
func (p producer) mayMatch(name string, selector []*labels.Matcher) bool {
	rule := &p.group.Rules[p.ruleIndex]
	for _, m := range selector {
		value, known := rule.Labels[m.Name]
		switch {
		case m.Name == labels.MetricName:
			value, known = name, true
		case rule.Alert != "" && m.Name == labels.AlertName:
			value, known = rule.Alert, true
		case rule.Alert != "" && m.Name == "alertstate":
			known = false
		case !known:
			value, known = p.group.Labels[m.Name]
		}
		if known && len(value) <= maxComparedBytes && !strings.Contains(value, "{{") && !m.Matches(value) {
			return false
		}
	}
	return true
}

// inputRules returns the positions, within a rule group, of the rules whose output expr reads. The
// receiver must contain the rules of that group only.
//
// If there are more than maxInputs such rules, or if ctx is done, "indexes" is nil and "all" is true.
// The caller must then assume that expr depends on every rule.
func (p producers) inputRules(ctx context.Context, expr parser.Expr) (indexes []int32, all bool) {
	for rule := range p.readBy(ctx, expr) {
		if i := int32(rule.ruleIndex); !slices.Contains(indexes, i) {
			if len(indexes) == maxInputs {
				return nil, true
			}
			indexes = append(indexes, i)
		}
	}
	if ctx.Err() != nil {
		return nil, true
	}
	return indexes, false
}

// inputGroups returns the keys of the rule groups whose results expr reads, excluding ownKey. It
// returns at most maxInputs keys.
func (p producers) inputGroups(ctx context.Context, expr parser.Expr, ownKey string) (keys []string) {
	for rule := range p.readBy(ctx, expr) {
		if rule.groupKey != ownKey && !slices.Contains(keys, rule.groupKey) {
			if keys = append(keys, rule.groupKey); len(keys) == maxInputs {
				break
			}
		}
	}
	return keys
}
