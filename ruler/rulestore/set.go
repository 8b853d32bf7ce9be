package rulestore

import (
	"cmp"
	"encoding/json"
	"maps"
	"reflect"
	"slices"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/rulefmt"
)

// Set holds all rule groups of a tenant at one version. A Set is immutable, so callers must copy it
// to make changes.
type Set struct {
	Tenant string `json:"tenant"`
	// Version starts at 1 and increases with each change. Zero means that the tenant has never
	// stored rules.
	Version uint64 `json:"version"`
	// Groups are sorted by namespace. Within a namespace, they are in the order in which they were
	// first stored.
	Groups []Group `json:"groups"`

	writeID, after string // WriteID and After of the bucket object that holds this version
}

// Group is a Prometheus rule group together with its namespace. The pair of namespace and name is
// unique within a tenant.
type Group struct {
	// Namespace corresponds to the name of the rule file in Prometheus.
	Namespace string `json:"namespace"`
	// ChangedAt is when this definition was stored, in milliseconds since the Unix epoch, or 0 if
	// that is unknown. The definition is not evaluated for earlier times.
	ChangedAt int64 `json:"changed_at,omitempty"`
	// SourceTenants lists the tenants that the rules read, as the client has sent them. If it is empty,
	// the rules read their own tenant.
	SourceTenants []string `json:"source_tenants,omitempty"`
	// BuiltIn is true for a group that is part of the program. It is not charged to a memory account.
	BuiltIn bool `json:"-"`
	// OmittedBytes is the size of a stored group that does not fit into the tenant's memory account, and
	// otherwise 0. Such a Group has only its names and ChangedAt.
	OmittedBytes int64 `json:"-"`

	rulefmt.RuleGroup

	// storedText lets an omitted group be copied to the next version.
	storedText []byte
}

// groupID identifies a group within its tenant.
type groupID struct{ namespace, name string }

func (g *Group) id() groupID { return groupID{g.Namespace, g.Name} }

// Spec is the part of a Group that a client defines, in the YAML format of the rule configuration API.
type Spec struct {
	rulefmt.RuleGroup `yaml:",inline"`

	SourceTenants []string `yaml:"source_tenants,omitempty"`
}

// Spec returns the part of g that a client defines.
func (g Group) Spec() Spec { return Spec{g.RuleGroup, g.SourceTenants} }

// Sources returns the source tenants, sorted and without duplicates.
func (g Group) Sources() []string {
	return slices.Compact(slices.Sorted(slices.Values(g.SourceTenants)))
}

// In returns the Group that s defines in a namespace.
func (s Spec) In(namespace string) Group {
	g := Group{Namespace: namespace, RuleGroup: s.RuleGroup}
	if len(s.SourceTenants) > 0 { // An empty list must compare equal to a missing list.
		g.SourceTenants = s.SourceTenants
	}
	return g
}

// storedGroup is the JSON format of a rule group in the bucket. It is separate from Prometheus'
// types, so that a Prometheus upgrade cannot change the format unnoticed. If Prometheus adds a
// field, the conversions in this file stop compiling. Add the field here and increment
// formatVersion.
type storedGroup struct {
	Namespace     string   `json:"namespace"`
	ChangedAt     int64    `json:"changed_at,omitempty"`
	SourceTenants []string `json:"source_tenants,omitempty"` // since format 2
	groupFields
	Rules []storedRule `json:"rules"`
}

type groupFields struct {
	Name        string            `json:"name"`
	Interval    model.Duration    `json:"interval,omitempty"`
	QueryOffset *model.Duration   `json:"query_offset,omitempty"`
	Limit       int               `json:"limit,omitempty"`
	Rules       []rulefmt.Rule    `json:"-"`
	Labels      map[string]string `json:"labels,omitempty"`
}

type storedRule struct {
	Record        string            `json:"record,omitempty"`
	Alert         string            `json:"alert,omitempty"`
	Expr          string            `json:"expr"`
	For           model.Duration    `json:"for,omitempty"`
	KeepFiringFor model.Duration    `json:"keep_firing_for,omitempty"`
	Labels        map[string]string `json:"labels,omitempty"`
	Annotations   map[string]string `json:"annotations,omitempty"`
}

// MarshalJSON implements json.Marshaler.
func (g Group) MarshalJSON() ([]byte, error) {
	if g.storedText != nil {
		return g.storedText, nil
	}
	if err := g.OmittedError(); err != nil {
		return nil, err
	}
	s := storedGroup{
		Namespace: g.Namespace, ChangedAt: g.ChangedAt, SourceTenants: g.SourceTenants,
		groupFields: groupFields(g.RuleGroup), Rules: []storedRule{},
	}
	for _, r := range g.RuleGroup.Rules {
		s.Rules = append(s.Rules, storedRule(r))
	}
	return json.Marshal(s)
}

// UnmarshalJSON implements json.Unmarshaler.
func (g *Group) UnmarshalJSON(data []byte) error {
	var s storedGroup
	if err := json.Unmarshal(data, &s); err != nil {
		return err
	}
	*g = Group{
		Namespace: s.Namespace, ChangedAt: s.ChangedAt, SourceTenants: s.SourceTenants,
		RuleGroup: rulefmt.RuleGroup(s.groupFields),
	}
	// Stays nil if there are no rules, as in the original group.
	g.RuleGroup.Rules = slices.Grow(g.RuleGroup.Rules, len(s.Rules))
	var last map[string]string
	for _, r := range s.Rules {
		if maps.Equal(r.Labels, last) {
			r.Labels = last // Share equal maps. Most rules have the same severity, and a map uses 300 bytes.
		} else if len(r.Labels) > 0 {
			last = r.Labels
		}
		g.RuleGroup.Rules = append(g.RuleGroup.Rules, rulefmt.Rule(r))
	}
	return nil
}

// find returns the index of the rule group with the given namespace and name, or -1.
func find(groups []Group, namespace, name string) int {
	return slices.IndexFunc(groups, func(g Group) bool { return g.Namespace == namespace && g.Name == name })
}

// revise prepares an updated list of rule groups ("next") to replace the previous list ("old"). It
// returns a copy of the updated list, sorted by namespace. New and modified groups get changedAt as
// their modification time, and unchanged groups keep their previous time.
func revise(old, next []Group, changedAt int64) []Group {
	before := make(map[groupID]*Group, len(old))
	for i := range old {
		before[old[i].id()] = &old[i]
	}

	next = slices.Clone(next)
	for i := range next {
		g := &next[i]
		if previous := before[g.id()]; previous != nil &&
			reflect.DeepEqual(previous.Spec(), g.Spec()) {
			g.ChangedAt = previous.ChangedAt
		} else {
			g.ChangedAt = changedAt
		}
	}
	slices.SortStableFunc(next, func(a, b Group) int { return cmp.Compare(a.Namespace, b.Namespace) })
	return next
}
