package tenant

import "github.com/duramendb/duramen/internal/errkind"

// CheckTenantsPerQuery returns an errkind.Unprocessable error if the scope has more tenants than
// max_tenants_per_query allows for one of them.
func CheckTenantsPerQuery(l LimitsSource, scope Scope) error {
	limit, id := scope.SmallestLimit(func(id string) int { return l.For(id).MaxTenantsPerQuery })
	if limit > 0 && len(scope.Tenants) > limit {
		return errkind.New(errkind.Unprocessable,
			"tenant %s: the query reads %d tenants, which exceeds the limit of %d (max_tenants_per_query); %s",
			id, len(scope.Tenants), limit, RaiseHint)
	}
	return nil
}

// CheckRuleSources returns an error unless the rules of the tenant "owner" may read the tenants in
// sources, which must be sorted and distinct. Rules may always read their owner, and its usage. The
// error is errkind.Forbidden if rule_source_tenants lacks a tenant.
func CheckRuleSources(l LimitsSource, owner string, sources []string) error {
	if readsOwnUsage(l, owner, sources) {
		return nil
	}
	allowed := l.For(owner).RuleSourceTenants
	for _, id := range sources {
		if id != owner && !allowed.Match(id) {
			return errkind.New(errkind.Forbidden, "source_tenants lists tenant %s, which the rules of tenant %s may "+
				"not read; the operator can add it to the limit rule_source_tenants", id, owner)
		}
	}
	return CheckTenantsPerQuery(l, Scope{Tenants: sources})
}

// RuleScope returns the series that a rule of the tenant "owner" reads. CheckRuleSources must have accepted sources.
func RuleScope(l LimitsSource, owner string, sources []string) Scope {
	switch {
	case len(sources) == 0:
		return Scope{Tenants: []string{owner}}
	case readsOwnUsage(l, owner, sources):
		return UsageScope(owner)
	default:
		return Scope{Tenants: sources}
	}
}

// readsOwnUsage reports whether the only source is the system tenant, and the owner may not read all of it.
func readsOwnUsage(l LimitsSource, owner string, sources []string) bool {
	onlySystem := len(sources) == 1 && sources[0] == System
	return onlySystem && owner != System && !l.For(owner).RuleSourceTenants.Match(System)
}
