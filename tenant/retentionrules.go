package tenant

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	"github.com/prometheus/prometheus/model/labels"
)

// RetentionRules assigns a retention period to each series of a tenant. It is immutable.
type RetentionRules struct {
	rules   []RetentionRule // The last rule matches every series.
	stages  []*RetentionStage
	longest int64
}

func newRetentionRules(rules []RetentionRule) *RetentionRules {
	var keeps []int64
	for i := range rules {
		keeps = append(keeps, rules[i].KeepMillis)
	}
	slices.Sort(keeps)
	if keeps = slices.Compact(keeps); keeps[0] == 0 {
		keeps = append(keeps[1:], 0)
	}

	r := &RetentionRules{rules: rules, longest: keeps[len(keeps)-1]}
	for _, keep := range keeps[:len(keeps)-1] {
		r.stages = append(r.stages, newRetentionStage(rules, keep))
	}
	return r
}

// List returns the rules in order, or nil if r is nil. The last rule stands for retention_period. The
// caller must not modify the result.
func (r *RetentionRules) List() []RetentionRule {
	if r == nil {
		return nil
	}
	return r.rules
}

// Longest returns the longest retention period, or 0 if some series are kept forever.
func (r *RetentionRules) Longest() time.Duration { return time.Duration(r.longest) * time.Millisecond }

// Find returns the index in List of the first rule that matches a series.
func (r *RetentionRules) Find(lset labels.Labels) int { return findRule(r.rules, lset) }

func findRule(rules []RetentionRule, lset labels.Labels) int {
	rejects := func(m *labels.Matcher) bool { return !m.Matches(lset.Get(m.Name)) }
	return slices.IndexFunc(rules, func(r RetentionRule) bool { return !slices.ContainsFunc(r.matchers, rejects) })
}

// Stages returns one stage for each retention period except the longest, shortest first. It returns nil
// if r is nil. The caller must not modify the result.
func (r *RetentionRules) Stages() []*RetentionStage {
	if r == nil {
		return nil
	}
	return r.stages
}

// StageAt returns the stage that a sample with timestamp t has reached at the time now, or nil if the
// sample is too recent or r is nil. Times are in milliseconds since the Unix epoch.
func (r *RetentionRules) StageAt(t, now int64) *RetentionStage {
	for _, s := range slices.Backward(r.Stages()) {
		if t < now-s.AgeMillis {
			return s
		}
	}
	return nil
}

// RetentionStage is the set of series whose samples have expired once they are older than a certain age.
// It is immutable.
type RetentionStage struct {
	AgeMillis int64
	// ID is a fingerprint of the set, and is never 0. Stages with the same ID expire the same series, even
	// if their ages or other rules differ. Manifests store the ID, so a change to its computation restarts
	// all grace periods.
	ID uint64
	// Retained are selectors whose union contains every series that has not expired. For complex rules,
	// the union also contains some expired series. See maxRetainedSelectors.
	Retained [][]*labels.Matcher

	rules []RetentionRule
}

// maxRetainedSelectors bounds the growth of RetentionStage.Retained. Excluding a selector with n matchers
// multiplies the number of selectors by n, and each selector costs a label request one pass over an index.
const maxRetainedSelectors = 16

func newRetentionStage(rules []RetentionRule, age int64) *RetentionStage {
	s := &RetentionStage{AgeMillis: age, rules: slices.Clone(rules)}
	// A rule is irrelevant if all later rules have the same outcome.
	for n := len(s.rules); n > 1 && s.expiresRule(n-2) == s.expiresRule(n-1); n-- {
		s.rules = slices.Delete(s.rules, n-2, n-1)
	}

	var text []byte
	for i, rule := range slices.Backward(s.rules) {
		text = fmt.Appendf(text, "%q %t\n", rule.Match, s.expiresRule(i))
		switch n := len(rule.inverses); {
		case !s.expiresRule(i):
			s.Retained = append(s.Retained, rule.matchers)
			if len(s.Retained) > maxRetainedSelectors || len(s.Retained[0]) == 0 {
				s.Retained = [][]*labels.Matcher{nil} // all series
			}
		case n == 1 || n*len(s.Retained) <= maxRetainedSelectors:
			s.Retained = withAnyOf(s.Retained, rule.inverses)
		}
	}
	sum := sha256.Sum256(text)
	s.ID = binary.BigEndian.Uint64(sum[:]) | 1
	return s
}

// withAnyOf returns selectors for the series that match one of the selectors and one of the matchers.
func withAnyOf(selectors [][]*labels.Matcher, matchers []*labels.Matcher) (out [][]*labels.Matcher) {
	for _, selector := range selectors {
		for _, m := range matchers {
			out = append(out, append(slices.Clip(selector), m))
		}
	}
	return out
}

// Expires reports whether a series is in the set.
func (s *RetentionStage) Expires(lset labels.Labels) bool {
	return s.expiresRule(findRule(s.rules, lset))
}

func (s *RetentionStage) expiresRule(i int) bool {
	keep := s.rules[i].KeepMillis
	return keep != 0 && keep <= s.AgeMillis
}
