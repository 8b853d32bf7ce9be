package tenant

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"
	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/internal/settings"
	"github.com/duramendb/duramen/internal/settings/duration"
)

// maxRetentionRules bounds the cost of queries, which compare each series of each old block with the rules.
const maxRetentionRules = 100

// RetentionList is a setting that holds a YAML list of selectors and retention periods. It is stored as
// text, so that Values stays comparable.
type RetentionList string

// Set implements flag.Value.
func (l *RetentionList) Set(text string) error {
	*l = RetentionList(text)
	return nil
}

// String implements flag.Value.
func (l *RetentionList) String() string { return string(*l) }

// Expected describes the accepted syntax, for error messages and the configuration reference.
func (*RetentionList) Expected() string { return "a YAML list" }

// AcceptsYAML implements settings.Structured.
func (*RetentionList) AcceptsYAML() {}

// DeletesData implements settings.Irreversible.
func (*RetentionList) DeletesData() {}

// MarshalYAML implements yaml.Marshaler.
func (l RetentionList) MarshalYAML() (any, error) { return SelectorList(l).MarshalYAML() }

// Parse returns the rules of the list, followed by a rule that keeps all other series for period. It
// returns nil if the list is empty. A list from an operator must also pass Validate.
func (l RetentionList) Parse(period time.Duration) (*RetentionRules, error) {
	var entries []*retentionEntry
	err := settings.Decode([]byte(l), &entries)
	switch {
	case errors.As(err, new(*yaml.TypeError)):
		return nil, errors.New("must be a list of mappings with match and keep; put each selector in single quotes")
	case err != nil || len(entries) == 0:
		return nil, err
	case len(entries) > maxRetentionRules:
		return nil, fmt.Errorf("has %d rules, the limit is %d; combine selectors with regular expressions",
			len(entries), maxRetentionRules)
	}

	var rules []RetentionRule
	for i, entry := range entries {
		if entry == nil {
			return nil, fmt.Errorf("rule %d is empty", i+1)
		}
		rule, err := entry.parse()
		if err != nil {
			return nil, fmt.Errorf("rule %d: %w", i+1, err)
		}
		rules = append(rules, rule)
	}
	return newRetentionRules(append(rules, RetentionRule{KeepMillis: toMillis(period)})), nil
}

// toMillis rounds up, because 0 means forever.
func toMillis(keep time.Duration) int64 {
	if keep <= 0 {
		return 0
	}
	return (keep - 1).Milliseconds() + 1
}

type retentionEntry struct {
	Match   string         `yaml:"match"`
	Keep    string         `yaml:"keep"`
	Unknown map[string]any `yaml:",inline"`
}

func (e retentionEntry) parse() (rule RetentionRule, _ error) {
	if keys := slices.Sorted(maps.Keys(e.Unknown)); len(keys) > 0 {
		return rule, fmt.Errorf("unknown key %q; the keys are match and keep", keys[0])
	}
	keep, err := duration.Parse(e.Keep)
	if err != nil || keep < 0 {
		return rule, fmt.Errorf("keep is %q; must be a duration such as 14d, or 0s to keep samples forever", e.Keep)
	}
	matchers, err := parser.NewParser(parser.Options{}).ParseMetricSelector(e.Match)
	if err == nil {
		err = checkDropSelector(matchers)
	}
	if err != nil {
		return rule, fmt.Errorf("selector %#q: %w", e.Match, err)
	}

	rule = RetentionRule{KeepMillis: toMillis(keep), keepText: e.Keep, matchers: matchers}
	var texts []string
	for _, m := range matchers {
		inverse, err := m.Inverse()
		if err != nil {
			return rule, fmt.Errorf("selector %#q: %w", e.Match, err)
		}
		rule.inverses = append(rule.inverses, inverse)
		texts = append(texts, m.String())
	}
	slices.Sort(texts)
	rule.Match = "{" + strings.Join(texts, ", ") + "}"
	return rule, nil
}

// RetentionRule gives the series that match a selector a retention period.
type RetentionRule struct {
	// Match is the selector in a canonical form. It is empty in the rule for all other series.
	Match string `json:"match"`
	// KeepMillis is the retention period. 0 means forever.
	KeepMillis int64 `json:"keep_ms"`

	keepText           string
	matchers, inverses []*labels.Matcher
}
