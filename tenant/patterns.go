package tenant

import (
	"fmt"
	"slices"
	"strings"
)

// Patterns selects tenants. An entry is a tenant ID, or a prefix that is followed by "*".
type Patterns []string

// Validate returns an error for the first invalid entry. The error continues a sentence that starts
// with the name of the setting.
func (p Patterns) Validate() error {
	for _, pattern := range p {
		if err := ValidateID(pattern); err != nil || strings.Contains(strings.TrimSuffix(pattern, "*"), "*") {
			return fmt.Errorf(`has the invalid entry %.150q; must be a tenant ID, a prefix that is followed by *, `+
				`or "*"`, pattern)
		}
	}
	return nil
}

// Match reports whether an entry selects the tenant.
func (p Patterns) Match(tenantID string) bool {
	return slices.ContainsFunc(p, func(pattern string) bool {
		if prefix, ok := strings.CutSuffix(pattern, "*"); ok {
			return strings.HasPrefix(tenantID, prefix)
		}
		return pattern == tenantID
	})
}
