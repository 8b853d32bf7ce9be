package tenant

import (
	"fmt"
	"slices"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/internal/settings/duration"
)

// Validate returns the errors of Parse. It also rejects well-formed rules that are probably mistakes,
// because such rules erase series that the operator wants to keep.
func (l RetentionList) Validate() error {
	parsed, err := l.Parse(0)
	if parsed == nil {
		return err
	}

	rules := parsed.rules[:len(parsed.rules)-1]
	for i, rule := range rules {
		earlier := slices.IndexFunc(rules[:i], rule.shadowedBy)
		switch {
		case earlier >= 0:
			return fmt.Errorf("rule %d has no effect, because rule %d matches all of its series; "+
				"put the more specific rule first", i+1, earlier+1)
		case slices.ContainsFunc(rule.matchers, func(m *labels.Matcher) bool { return m.Name == Label }):
			return fmt.Errorf("rule %d must not match the label %s; set the rules of a tenant in the overrides file",
				i+1, Label)
		case rule.KeepMillis == 0:
		case duration.LooksLikeMonths(rule.keepText):
			return fmt.Errorf("rule %d: keep is %q, but m means minutes; use h, d, w or y, such as 180d for 6 months",
				i+1, rule.keepText)
		case rule.KeepMillis < time.Hour.Milliseconds():
			return fmt.Errorf("rule %d: keep is %q; must be at least 1h, or 0s to keep samples forever",
				i+1, rule.keepText)
		}
	}
	return nil
}

// shadowedBy reports whether earlier provably matches every series that r matches.
func (r RetentionRule) shadowedBy(earlier RetentionRule) bool {
	// Every series has a metric name.
	known := append(slices.Clip(r.matchers), &labels.Matcher{Type: labels.MatchNotEqual, Name: model.MetricNameLabel})
	for _, wide := range earlier.matchers {
		if !slices.ContainsFunc(known, func(narrow *labels.Matcher) bool { return implies(narrow, wide) }) {
			return false
		}
	}
	return true
}

// implies reports whether wide provably matches every series that narrow matches. It does not compare
// arbitrary regular expressions.
func implies(narrow, wide *labels.Matcher) bool {
	wideIs := func(t labels.MatchType, value string) bool { return wide.Type == t && wide.Value == value }
	switch {
	case wideIs(labels.MatchRegexp, ".*"):
		return true
	case narrow.Name != wide.Name:
		return false
	case wideIs(labels.MatchRegexp, ".+"), wideIs(labels.MatchNotEqual, ""):
		return !narrow.Matches("")
	case narrow.Type == labels.MatchEqual:
		return wide.Matches(narrow.Value)
	case narrow.Type == labels.MatchRegexp && len(narrow.SetMatches()) > 0:
		return !slices.ContainsFunc(narrow.SetMatches(), func(v string) bool { return !wide.Matches(v) })
	default:
		return wideIs(narrow.Type, narrow.Value)
	}
}
