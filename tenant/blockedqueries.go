package tenant

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/grafana/regexp"
	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"
	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/internal/settings"
)

// substringPrefix marks a pattern that matches any part of a query, as all patterns did in release 0.2.0. That
// release rejects the key regex, and reads the prefix as an empty group, so one file can serve both releases.
const substringPrefix = "(?:)"

// BlockedQuery is one entry of the setting blocked_queries.
type BlockedQuery struct {
	// Pattern is the configured query or regular expression.
	Pattern string
	// Reason is the operator's explanation for the user. It may be empty.
	Reason string

	canonical string
	regex     *regexp.Regexp // nil for a literal pattern
}

// Matches reports whether the entry blocks a query. canonical must be CanonicalQuery(text). As in Mimir, a query
// that equals the pattern is blocked even if the pattern is a regular expression.
func (b *BlockedQuery) Matches(text, canonical string) bool {
	return canonical == b.canonical || b.regex != nil && (b.regex.MatchString(text) || b.regex.MatchString(canonical))
}

// compile prepares b for Matches. isRegex is nil if the entry lacks the key regex.
func (b *BlockedQuery) compile(isRegex *bool) (err error) {
	b.canonical = CanonicalQuery(b.Pattern)
	switch {
	case isRegex == nil && !isClearlyLiteral(b.Pattern): // See CheckAmbiguous.
		b.regex, err = regexp.Compile(b.Pattern)
	case isRegex != nil && *isRegex:
		if _, err = regexp.Compile(b.Pattern); err == nil { // The group could hide unbalanced parentheses.
			b.regex, err = regexp.Compile("^(?s:" + b.Pattern + ")$")
		}
	}
	return err
}

// isClearlyLiteral reports whether pattern is a query with a function, an aggregation or a subquery. A regular
// expression for such a query would have to escape its brackets.
func isClearlyLiteral(pattern string) (found bool) {
	expr, err := parseQuery(pattern)
	if err != nil {
		return false
	}
	parser.Inspect(expr, func(node parser.Node, _ []parser.Node) error {
		switch node.(type) {
		case *parser.Call, *parser.AggregateExpr, *parser.SubqueryExpr:
			found = true
		}
		return nil
	})
	return found
}

// parseQuery accepts all syntax that a querier can enable.
func parseQuery(text string) (parser.Expr, error) {
	return parser.NewParser(parser.Options{
		EnableExperimentalFunctions: true, EnableExtendedRangeSelectors: true, EnableBinopFillModifiers: true,
		ExperimentalDurationExpr: true,
	}).ParseExpr(text)
}

// CanonicalQuery returns a PromQL expression on one line, without comments, and with standard
// spacing and quotes. Matchers are sorted, and metric names precede the braces. An invalid
// expression is returned unchanged.
func CanonicalQuery(text string) string {
	expr, err := parseQuery(text)
	if err != nil {
		return text
	}
	parser.Inspect(expr, func(node parser.Node, _ []parser.Node) error {
		if selector, ok := node.(*parser.VectorSelector); ok && selector.Name == "" {
			for _, m := range selector.LabelMatchers {
				isName := m.Name == model.MetricNameLabel && m.Type == labels.MatchEqual
				if isName && model.LegacyValidation.IsValidMetricName(m.Value) {
					selector.Name = m.Value
				}
			}
		}
		return nil
	})
	return expr.String()
}

// BlockedQueries is a setting that holds a YAML list of patterns and reasons. It is stored as text,
// so that Values stays comparable.
type BlockedQueries string

// Set implements flag.Value.
func (q *BlockedQueries) Set(text string) error {
	*q = BlockedQueries(text)
	return nil
}

// String implements flag.Value.
func (q *BlockedQueries) String() string { return string(*q) }

// Expected describes the accepted syntax, for error messages and the configuration reference.
func (*BlockedQueries) Expected() string { return "a YAML list" }

// AcceptsYAML implements settings.Structured.
func (*BlockedQueries) AcceptsYAML() {}

// MarshalYAML implements yaml.Marshaler.
func (q BlockedQueries) MarshalYAML() (any, error) {
	list := []any{}
	err := yaml.Unmarshal([]byte(q), &list)
	return list, err
}

func (q BlockedQueries) parse() ([]BlockedQuery, error) {
	var entries []struct {
		Pattern string         `yaml:"pattern"`
		Regex   *bool          `yaml:"regex"`
		Reason  string         `yaml:"reason"`
		Unknown map[string]any `yaml:",inline"`
	}
	err := settings.Decode([]byte(q), &entries)
	if errors.As(err, new(*yaml.TypeError)) {
		// The decoder's message has Go types, and line numbers that do not refer to the user's file.
		return nil, errors.New("must be a list of mappings, each with one pattern, and optionally regex and reason")
	}
	if err != nil {
		return nil, err
	}

	blocked := make([]BlockedQuery, len(entries))
	for i, entry := range entries {
		if keys := slices.Sorted(maps.Keys(entry.Unknown)); len(keys) > 0 {
			return nil, fmt.Errorf("entry %d has the unknown key %q; use pattern, regex and reason", i+1, keys[0])
		}
		if entry.Pattern == "" { // An empty pattern would block every query.
			return nil, fmt.Errorf("entry %d has no pattern", i+1)
		}
		blocked[i] = BlockedQuery{Pattern: entry.Pattern, Reason: entry.Reason}
		if err := blocked[i].compile(entry.Regex); err != nil {
			return nil, fmt.Errorf("pattern of entry %d: %w", i+1, err)
		}
	}
	return blocked, nil
}

// CheckAmbiguous implements settings.Ambiguous. Without the key regex, Mimir compares a pattern literally.
func (*BlockedQueries) CheckAmbiguous(list *yaml.Node) error {
	for i, entry := range list.Content {
		pattern := settings.Lookup(entry, "pattern")
		if settings.IsNull(pattern) || !settings.IsNull(settings.Lookup(entry, "regex")) {
			continue
		}
		if !strings.HasPrefix(pattern.Value, substringPrefix) && !isClearlyLiteral(pattern.Value) {
			return fmt.Errorf("pattern of entry %d: add regex: false to block exactly this query, or regex: true for "+
				"a regular expression that matches the whole query; to match any part as in release 0.2.0, start it "+
				"with %s", i+1, substringPrefix)
		}
	}
	return nil
}
