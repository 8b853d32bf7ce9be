package rulestore

import (
	"context"
	"reflect"
	"slices"
	"strings"

	"github.com/prometheus/prometheus/model/rulefmt"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
	"github.com/duramendb/duramen/tenant/budget/rulememory"
)

// These sizes are in bytes, and exclude the text.
const (
	// groupOverhead includes the scheduling state that a ruler keeps even if it cannot load the rules.
	groupOverhead = 3000
	ruleOverhead  = 110
	mapOverhead   = 340 // a map of up to mapSlots entries
	mapSlots      = 8
	entryOverhead = 112 // an entry of a larger map, or a source tenant

	loadedRuleOverhead     = 1500
	loadedTemplateOverhead = 300
)

// Bytes estimates the memory of the definition.
func (g *Group) Bytes() int64 {
	n := groupOverhead + mapBytes(g.Labels)
	// A ruler has copies of the names in its keys.
	text := textBytes(&g.RuleGroup) + 3*(len(g.Namespace)+len(g.Name))
	for _, id := range g.SourceTenants {
		text += entryOverhead + len(id)
	}
	for i := range g.Rules {
		n += ruleOverhead + mapBytes(g.Rules[i].Labels) + mapBytes(g.Rules[i].Annotations)
	}
	return int64(n) + rulememory.HeapBytes(text)
}

func mapBytes(m map[string]string) int {
	switch {
	case m == nil:
		return 0
	case len(m) <= mapSlots:
		return mapOverhead
	default:
		return entryOverhead * len(m)
	}
}

// LoadedBytes estimates the additional memory that a ruler needs to load the rules, without their results.
func (g *Group) LoadedBytes() int64 {
	n, shared := 0, loadedTextBytes(g.Labels)
	for i := range g.Rules {
		r := &g.Rules[i]
		n += loadedRuleOverhead + 2*len(r.Alert) + len(r.Expr) + shared + loadedTextBytes(r.Labels) +
			loadedTextBytes(r.Annotations)
	}
	return rulememory.HeapBytes(n)
}

func loadedTextBytes(texts map[string]string) (n int) {
	for name, text := range texts {
		n += 2 * (len(name) + len(text) + 2)
		if len(text) > labelOverhead || strings.Contains(text, "{{") { // Long plain texts can be metered too.
			n += loadedTemplateOverhead
		}
	}
	return n
}

// OmittedError returns an error that wraps memaccount.ErrExhausted if the rules of g are omitted.
func (g *Group) OmittedError() error {
	if g.OmittedBytes == 0 {
		return nil
	}
	return errkind.New(errkind.Unprocessable, "%w: no memory for the definition of rule group %.200q in %.200q; %s",
		memaccount.ErrExhausted, g.Name, g.Namespace, memoryHint)
}

const memoryHint = "delete rule groups, or ask the operator to raise max_memory_bytes or memory.tenant_state_bytes"

// definitionBytes returns the memory of the complete groups, and the memory that the omitted groups would need.
func definitionBytes(groups []Group) (held, omitted int64) {
	for i := range groups {
		if g := &groups[i]; g.OmittedBytes > 0 {
			omitted += g.OmittedBytes
		} else {
			held += g.Bytes()
		}
	}
	return held, omitted
}

// ChargeTo makes the Store charge definitions and requests to accounts. It must be called before any other
// method. From then on, a Set can have omitted groups.
func (s *Store) ChargeTo(accounts *memaccount.Accounts) { s.accounts = accounts }

// maxDefinitionBytes returns the limit for a tenant's definitions. The other half is for running the rules.
func (s *Store) maxDefinitionBytes(tenantID string) int64 {
	return s.accounts.Capacity(tenantID, memaccount.Rules) / 2
}

// setCharge records the size of the rules that the Store keeps for a tenant. The caller must hold s.mu.
func (s *Store) setCharge(tenantID string, n int64) {
	charge, ok := s.charges[tenantID]
	if !ok {
		charge = s.accounts.NewCharge(tenantID, memaccount.Rules)
	}
	charge.Force(n)
	s.charges[tenantID] = charge
}

// reserveGrowth adds the growth of a tenant's definitions to charge. A change that shrinks them always succeeds.
func (s *Store) reserveGrowth(tenantID string, old, next []Group, charge *memaccount.Charge) error {
	before, _ := definitionBytes(old)
	after, omitted := definitionBytes(next)
	if after <= before {
		return nil
	}
	if limit := s.maxDefinitionBytes(tenantID); after+omitted > limit {
		return errkind.New(errkind.Unprocessable, "the tenant's rule definitions would need %d bytes of memory, "+
			"which exceeds the limit of %d; %s", after+omitted, limit, memoryHint)
	}
	return charge.Grow(after - before)
}

// checkLoadable returns an error if a ruler with the same budget could never load g.
func (s *Store) checkLoadable(tenantID string, g *Group) error {
	if n, limit := g.Bytes()+g.LoadedBytes(), s.accounts.Capacity(tenantID, memaccount.Rules); n > limit {
		return errkind.New(errkind.Unprocessable, "rule group would need %d bytes of memory, which exceeds the limit "+
			"of %d; the operator can raise max_memory_bytes or memory.tenant_state_bytes", n, limit)
	}
	return nil
}

// canComplete reports whether an omitted group of set would fit now.
func (s *Store) canComplete(set *Set) bool {
	if !set.partial() {
		return false
	}
	held, _ := definitionBytes(set.Groups)
	room := min(s.maxDefinitionBytes(set.Tenant)-held, s.accounts.Available(set.Tenant, memaccount.Rules))
	return slices.ContainsFunc(set.Groups, func(g Group) bool { return g.OmittedBytes > 0 && g.OmittedBytes <= room })
}

func (s *Set) partial() bool {
	return slices.ContainsFunc(s.Groups, func(g Group) bool { return g.OmittedBytes > 0 })
}

// omit is a groupFilter that keeps only the identity of each group.
func omit(g Group, _ []byte) Group {
	return Group{
		Namespace: g.Namespace, ChangedAt: g.ChangedAt, OmittedBytes: g.Bytes(),
		RuleGroup: rulefmt.RuleGroup{Name: g.Name},
	}
}

// keepFitting returns a groupFilter that omits the groups that do not fit, and adds the others to charge.
// The groups of known, which may be nil, are already charged. A new group never displaces them.
func (s *Store) keepFitting(tenantID string, known *Set, charge *memaccount.Charge) groupFilter {
	previous, room := map[groupID]*Group{}, s.maxDefinitionBytes(tenantID)
	if known != nil {
		for i := range known.Groups {
			if g := &known.Groups[i]; g.OmittedBytes == 0 {
				previous[g.id()] = g
				room -= g.Bytes()
			}
		}
	}
	return func(g Group, _ []byte) Group {
		growth := g.Bytes()
		if old := previous[g.id()]; old != nil {
			if reflect.DeepEqual(*old, g) {
				return *old // The versions share the memory of an unchanged group.
			}
			growth -= old.Bytes()
		}
		if growth > 0 && (charge.Bytes()+growth > room || charge.Grow(growth) != nil) {
			return omit(g, nil)
		}
		return g
	}
}

// withStoredText returns a copy of groups in which each omitted group has its JSON text from old. The text
// is charged even if it does not fit, because a tenant must be able to delete the other groups.
func (s *Store) withStoredText(
	ctx context.Context, old *Set, groups []Group, charge *memaccount.Charge,
) ([]Group, error) {
	groups, omitted := slices.Clone(groups), map[groupID]*Group{}
	for i := range groups {
		if groups[i].OmittedBytes > 0 {
			omitted[groups[i].id()] = &groups[i]
		}
	}
	if len(omitted) == 0 {
		return groups, nil
	}
	_, err := s.readObject(ctx, old.Tenant, old.Version, func(g Group, text []byte) Group {
		if target := omitted[g.id()]; target != nil {
			charge.Force(charge.Bytes() + int64(len(text)))
			target.storedText = text
		}
		return Group{}
	})
	return groups, errkind.Wrap(errkind.Unavailable, err) // The version may have been pruned.
}
