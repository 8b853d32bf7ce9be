package rulestore

import (
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/prometheus/prometheus/model/rulefmt"
)

// Source provides the rule definitions of tenants, for example from the bucket or from rule files.
type Source interface {
	// Get returns the rules of one tenant. If the tenant has no rules, the Set has no groups. If
	// the error is non-nil, the Set holds the last known rules or is nil.
	Get(ctx context.Context, tenantID string) (*Set, error)
	// Sets returns the rules of all tenants that have rules, keyed by tenant ID. See ruler.Source
	// for the contract.
	Sets(ctx context.Context) (map[string]*Set, error)
}

// Static is a Source with a fixed set of rules for one tenant.
type Static struct{ set *Set }

// NewStatic returns a Source that provides built-in groups to one tenant, all in the given namespace.
func NewStatic(tenantID, namespace string, groups []rulefmt.RuleGroup) Static {
	set := &Set{Tenant: tenantID, Version: 1}
	for _, g := range groups {
		set.Groups = append(set.Groups, Group{Namespace: namespace, BuiltIn: true, RuleGroup: g})
	}
	return Static{set}
}

// Get implements Source.
func (s Static) Get(_ context.Context, tenantID string) (*Set, error) {
	return setForTenant(s.set, tenantID), nil
}

// Sets implements Source.
func (s Static) Sets(context.Context) (map[string]*Set, error) {
	return map[string]*Set{s.set.Tenant: s.set}, nil
}

// setForTenant returns set if it belongs to the tenant, and an empty Set otherwise.
func setForTenant(set *Set, tenantID string) *Set {
	if set.Tenant != tenantID {
		return &Set{Tenant: tenantID}
	}
	return set
}

// Joined is a Source that merges the rules of several sources. It is safe for concurrent use.
type Joined struct {
	sources []Source

	mu    sync.Mutex
	cache map[string]*joinedSet
}

// joinedSet caches the result of merging a tenant's rule groups from several sources, together with
// the inputs of that merge.
type joinedSet struct {
	parts []*Set
	set   *Set
}

// Join returns a Source that merges the rules of all sources. If two rule groups have the same
// namespace and name, the group from the earlier source is used. A built-in group moves to another
// namespace instead, because an accidental match must not remove its alerts.
func Join(sources ...Source) *Joined {
	return &Joined{sources: sources, cache: map[string]*joinedSet{}}
}

// Get implements Source.
func (j *Joined) Get(ctx context.Context, tenantID string) (*Set, error) {
	var parts []*Set
	var errs []error
	for _, source := range j.sources {
		set, err := source.Get(ctx, tenantID)
		if errs = append(errs, err); set != nil {
			parts = append(parts, set)
		}
	}
	set := j.join(tenantID, parts)
	if set.Version == 0 && len(parts) < len(j.sources) {
		set = nil // The unread source may have rules.
	}
	return set, errors.Join(errs...)
}

// Sets implements Source. A failing source contributes its last known rules, so that its groups are
// not treated as deleted.
func (j *Joined) Sets(ctx context.Context) (map[string]*Set, error) {
	parts := map[string][]*Set{}
	var errs []error
	for _, source := range j.sources {
		sets, err := source.Sets(ctx)
		errs = append(errs, err)
		for id, set := range sets {
			parts[id] = append(parts[id], set)
		}
	}
	joined := make(map[string]*Set, len(parts))
	for id := range parts {
		joined[id] = j.join(id, parts[id])
	}
	return joined, errors.Join(errs...)
}

// join merges a tenant's rule groups from several sources into one Set. If no input has changed
// since the previous call, it returns the same Set again. The version number of the result is the
// sum of the inputs' version numbers, so it increases with any of them.
func (j *Joined) join(tenantID string, parts []*Set) *Set {
	parts = slices.DeleteFunc(parts, func(s *Set) bool { return s.Version == 0 })
	switch len(parts) {
	case 0:
		return &Set{Tenant: tenantID}
	case 1:
		return parts[0]
	}

	j.mu.Lock()
	defer j.mu.Unlock()
	if cached := j.cache[tenantID]; cached != nil && slices.Equal(cached.parts, parts) {
		return cached.set
	}

	set := &Set{Tenant: tenantID}
	for _, part := range parts {
		set.Version += part.Version
		earlier := set.Groups
		for _, g := range part.Groups {
			for g.BuiltIn && find(earlier, g.Namespace, g.Name) >= 0 {
				g.Namespace += "-built-in"
			}
			if find(earlier, g.Namespace, g.Name) < 0 {
				set.Groups = append(set.Groups, g)
			}
		}
	}
	j.cache[tenantID] = &joinedSet{parts, set}
	return set
}
