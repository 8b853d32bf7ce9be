package tenant

import (
	"errors"
	"fmt"
	"slices"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"
	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/internal/settings"
)

// SelectorList is a setting that holds a YAML list of series selectors. It is stored as text, so that
// Values stays comparable.
type SelectorList string

// Set implements flag.Value.
func (l *SelectorList) Set(text string) error {
	*l = SelectorList(text)
	return nil
}

// String implements flag.Value.
func (l *SelectorList) String() string { return string(*l) }

// Expected describes the accepted syntax, for error messages and the configuration reference.
func (*SelectorList) Expected() string { return "a YAML list" }

// AcceptsYAML implements settings.Structured.
func (*SelectorList) AcceptsYAML() {}

// MarshalYAML implements yaml.Marshaler.
func (l SelectorList) MarshalYAML() (any, error) {
	list := []any{}
	err := yaml.Unmarshal([]byte(l), &list)
	return list, err
}

func (l SelectorList) parse() (*DropList, error) {
	var selectors []string
	if err := settings.Decode([]byte(l), &selectors); err != nil {
		return nil, fmt.Errorf("%w; put each selector in single quotes", err)
	}
	return NewDropList(selectors...)
}

// DropList holds the parsed selectors of the limit drop_series. It is immutable. The nil DropList
// drops nothing.
type DropList struct {
	texts []string
	// byName holds the selectors that name one metric. The web UI generates one selector per metric,
	// so a list can have thousands of them.
	byName map[string][][]*labels.Matcher
	others [][]*labels.Matcher
}

// NewDropList parses series selectors. It returns nil if there are none.
func NewDropList(selectors ...string) (*DropList, error) {
	if len(selectors) == 0 {
		return nil, nil
	}

	l := &DropList{texts: selectors, byName: map[string][][]*labels.Matcher{}}
	promQL := parser.NewParser(parser.Options{})
	for _, text := range selectors {
		matchers, err := promQL.ParseMetricSelector(text)
		if err == nil {
			err = checkDropSelector(matchers)
		}
		if err != nil {
			return nil, fmt.Errorf("selector %#q: %w", text, err)
		}
		if name, ok := requiredValue(matchers, model.MetricNameLabel); ok {
			l.byName[name] = append(l.byName[name], matchers)
		} else {
			l.others = append(l.others, matchers)
		}
	}
	return l, nil
}

// checkDropSelector rejects a selector that would silently drop all data of a tenant. It also applies
// the rule of PromQL for empty matchers, so that the operator can try each selector as a query.
func checkDropSelector(matchers []*labels.Matcher) error {
	excludesSeries := func(m *labels.Matcher) bool {
		return !MatchesAnyName(m) || m.Name != model.MetricNameLabel && !m.Matches("")
	}
	switch {
	case !slices.ContainsFunc(matchers, excludesSeries):
		return errors.New("it matches every series")
	case !slices.ContainsFunc(matchers, func(m *labels.Matcher) bool { return !m.Matches("") }):
		return errors.New("it needs at least one matcher that does not match the empty string")
	default:
		return nil
	}
}

// MatchesAnyName reports whether m accepts practically every metric name, as =~".+" and !="" do. A
// regular expression is judged by a few unrelated names.
func MatchesAnyName(m *labels.Matcher) bool {
	if m.Type == labels.MatchRegexp {
		return m.Matches("q") && m.Matches("jx_7:vz") && m.Matches("wk_any_other_name")
	}
	return m.Type != labels.MatchEqual && m.Value == ""
}

// Selectors returns the selectors as the operator wrote them. The caller must not modify them.
func (l *DropList) Selectors() []string {
	if l == nil {
		return nil
	}
	return l.texts
}

// DropsSeries reports whether a selector matches the series. The labels do not have to be sorted.
func (l *DropList) DropsSeries(series []labels.Label) bool {
	value := func(name string) string {
		if i := slices.IndexFunc(series, func(l labels.Label) bool { return l.Name == name }); i >= 0 {
			return series[i].Value
		}
		return ""
	}
	return l.anySelector(value(model.MetricNameLabel), func(m *labels.Matcher) bool { return m.Matches(value(m.Name)) })
}

// DropsMetric reports whether a selector matches all series of a metric.
func (l *DropList) DropsMetric(name string) bool { return l.DropsSelection(name, nil) }

// DropsSelection reports whether a selector matches all series of a metric that the query selects.
func (l *DropList) DropsSelection(name string, query []*labels.Matcher) bool {
	return l.anySelector(name, func(m *labels.Matcher) bool {
		if m.Name == model.MetricNameLabel {
			return m.Matches(name)
		}
		return slices.ContainsFunc(query, func(q *labels.Matcher) bool {
			same := q.Type == m.Type && q.Value == m.Value
			return q.Name == m.Name && (same || q.Type == labels.MatchEqual && m.Matches(q.Value))
		})
	})
}

// AffectedMetric returns a metric that the selector of a query names, and of which the query may miss
// dropped series. It returns "" if there is none.
//
// A drop selector without a metric name, such as {env="dev"}, overlaps almost every query. It counts
// only if the query requests exactly these label values.
func (l *DropList) AffectedMetric(query []*labels.Matcher) string {
	if l == nil {
		return ""
	}
	name, ok := requiredValue(query, model.MetricNameLabel)
	if !ok {
		return l.affectedByPattern(query)
	}

	affects := func(drop []*labels.Matcher) bool { return overlaps(drop, query) }
	if slices.ContainsFunc(l.byName[name], affects) || slices.ContainsFunc(l.others, affects) {
		return name
	}
	return ""
}

// affectedByPattern implements AffectedMetric for a query with a regular expression over names. It
// returns the first affected metric in alphabetical order.
func (l *DropList) affectedByPattern(query []*labels.Matcher) (first string) {
	hasPattern := slices.ContainsFunc(query, func(m *labels.Matcher) bool {
		return m.Name == model.MetricNameLabel && m.Type == labels.MatchRegexp && !MatchesAnyName(m)
	})
	if !hasPattern {
		return ""
	}

	affects := func(drop []*labels.Matcher) bool { return overlaps(drop, query) }
	for name, selectors := range l.byName {
		if (first == "" || name < first) && slices.ContainsFunc(selectors, affects) {
			first = name
		}
	}
	return first
}

// anySelector reports whether a selector that can apply to the metric has only accepted matchers.
func (l *DropList) anySelector(metric string, accept func(*labels.Matcher) bool) bool {
	acceptAll := func(matchers []*labels.Matcher) bool {
		return !slices.ContainsFunc(matchers, func(m *labels.Matcher) bool { return !accept(m) })
	}
	return l != nil && (slices.ContainsFunc(l.byName[metric], acceptAll) || slices.ContainsFunc(l.others, acceptAll))
}

// overlaps reports whether a drop selector affects a query, as defined by AffectedMetric.
func overlaps(drop, query []*labels.Matcher) bool {
	if contradicts(drop, query) || contradicts(query, drop) {
		return false
	}
	named, requested := false, true
	for _, m := range drop {
		_, required := requiredValue(query, m.Name)
		named = named || m.Name == model.MetricNameLabel && !MatchesAnyName(m)
		requested = requested && required
	}
	return named || requested
}

// contradicts reports whether a matcher of a rejects a label value that b requires.
func contradicts(a, b []*labels.Matcher) bool {
	return slices.ContainsFunc(a, func(m *labels.Matcher) bool {
		value, required := requiredValue(b, m.Name)
		return required && !m.Matches(value)
	})
}

// requiredValue returns the value of the first equality matcher for a label.
func requiredValue(matchers []*labels.Matcher, label string) (value string, ok bool) {
	for _, m := range matchers {
		if m.Name == label && m.Type == labels.MatchEqual {
			return m.Value, true
		}
	}
	return "", false
}
