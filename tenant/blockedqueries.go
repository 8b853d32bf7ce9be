package tenant

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/grafana/regexp"
	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/internal/settings"
)

// BlockedQuery is one entry of the setting blocked_queries.
type BlockedQuery struct {
	// Pattern matches any part of a blocked query.
	Pattern *regexp.Regexp
	// Reason is the operator's explanation for the user. It may be empty.
	Reason string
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
		Reason  string         `yaml:"reason"`
		Unknown map[string]any `yaml:",inline"`
	}
	err := settings.Decode([]byte(q), &entries)
	if errors.As(err, new(*yaml.TypeError)) {
		// The decoder's message has Go types, and line numbers that do not refer to the user's file.
		return nil, errors.New("must be a list of mappings, each with one pattern and an optional reason")
	}
	if err != nil {
		return nil, err
	}

	blocked := make([]BlockedQuery, len(entries))
	for i, entry := range entries {
		if keys := slices.Sorted(maps.Keys(entry.Unknown)); len(keys) > 0 {
			return nil, fmt.Errorf("entry %d has the unknown key %q; the keys are pattern and reason", i+1, keys[0])
		}
		if entry.Pattern == "" { // An empty pattern would block every query.
			return nil, fmt.Errorf("entry %d has no pattern", i+1)
		}
		pattern, err := regexp.Compile(entry.Pattern)
		if err != nil {
			return nil, fmt.Errorf("pattern of entry %d: %w", i+1, err)
		}
		blocked[i] = BlockedQuery{pattern, entry.Reason}
	}
	return blocked, nil
}

// BlockedQueries returns the patterns of the queries that the tenant may not run. The caller must
// not modify them.
func (l *limitsByTenant) BlockedQueries(id string) []BlockedQuery {
	return l.forTenant(id).blockedQueries
}
