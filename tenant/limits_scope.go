package tenant

import (
	"fmt"
	"strings"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/settings"
)

// PatternList is a setting that holds Patterns. It accepts a YAML list, or entries that are
// separated by commas. It is stored as text, so that Values stays comparable.
type PatternList string

// Set implements flag.Value.
func (l *PatternList) Set(text string) error {
	*l = PatternList(text)
	return nil
}

// String implements flag.Value.
func (l *PatternList) String() string { return string(*l) }

// Expected describes the accepted syntax, for error messages and the configuration reference.
func (*PatternList) Expected() string { return "a list" }

// AcceptsYAML implements settings.Structured.
func (*PatternList) AcceptsYAML() {}

// MarshalYAML implements yaml.Marshaler.
func (l PatternList) MarshalYAML() (any, error) {
	patterns, err := l.parse()
	return append([]string{}, patterns...), err
}

func (l PatternList) parse() (patterns Patterns, _ error) {
	text := strings.TrimSpace(string(l))
	if !strings.HasPrefix(text, "[") {
		patterns = strings.Fields(strings.ReplaceAll(text, ",", " "))
	} else if err := settings.Decode([]byte(text), &patterns); err != nil {
		return nil, fmt.Errorf("cannot be parsed: %w", err)
	}
	return patterns, patterns.Validate()
}

// CheckTenantsPerQuery returns an errkind.Unprocessable error if the scope has more tenants than
// max_tenants_per_query allows for one of them.
func (l *limitsByTenant) CheckTenantsPerQuery(scope Scope) error {
	limit, id := scope.SmallestLimit(func(id string) int { return l.forTenant(id).MaxTenantsPerQuery })
	if limit > 0 && len(scope.Tenants) > limit {
		return errkind.New(errkind.Unprocessable,
			"tenant %s: the query reads %d tenants, which exceeds the limit of %d (max_tenants_per_query); %s",
			id, len(scope.Tenants), limit, RaiseHint)
	}
	return nil
}

// CheckRuleSources returns an error unless the rules of the tenant "owner" may read the tenants in
// sources, which must be sorted and distinct. Rules may always read their owner. The error is
// errkind.Forbidden if rule_source_tenants lacks a tenant.
func (l *limitsByTenant) CheckRuleSources(owner string, sources []string) error {
	allowed := l.forTenant(owner).ruleSourceTenants
	for _, id := range sources {
		if id != owner && !allowed.Match(id) {
			return errkind.New(errkind.Forbidden, "source_tenants lists tenant %s, which the rules of tenant %s may "+
				"not read; the operator can add it to the limit rule_source_tenants", id, owner)
		}
	}
	return l.CheckTenantsPerQuery(Scope{Tenants: sources})
}
