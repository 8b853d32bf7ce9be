package scoped

import (
	"slices"
	"strings"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/inputcost/matchfilter"
)

// renamePrefix is added to a stored label that would collide with tenant.Label.
const renamePrefix = "original_"

// View translates between the stored series of one tenant and the series that a client sees.
//
// With several tenants, each series gets tenant.Label. A stored label of that name gets
// renamePrefix, and so does a stored label that already has the resulting name, and so on. Two
// labels therefore never get the same name, and each visible name maps to one stored name.
type View struct {
	Tenant string

	only    []*labels.Matcher
	labeled bool // true if the scope has several tenants
}

// Views returns one View for each tenant of a scope.
func Views(scope tenant.Scope) []View {
	views := make([]View, len(scope.Tenants))
	for i, id := range scope.Tenants {
		views[i] = View{Tenant: id, only: scope.Only, labeled: scope.Several()}
	}
	return views
}

// Matchers converts a client's matchers to matchers for the stored labels, and adds the matchers of
// the credential. selected is false if a matcher on tenant.Label excludes the tenant. The caller must
// keep the order of the result.
func (v View) Matchers(visible []*labels.Matcher) (stored []*labels.Matcher, selected bool) {
	for _, m := range visible {
		if v.labeled && m.Name == tenant.Label {
			if !m.Matches(v.Tenant) {
				return nil, false
			}
			continue
		}
		if name := v.storedName(m.Name); name != m.Name {
			m = new(*m) // The copy shares the compiled regular expression.
			m.Name = name
		}
		stored = append(stored, m)
	}

	if len(v.only) > 0 {
		return v.restrict(stored), true
	}

	// A selector with only tenant.Label selects all series of the tenant, but a TSDB returns no series
	// for an empty list of matchers.
	if len(stored) == 0 && len(visible) > 0 {
		stored = append(stored, labels.MustNewMatcher(labels.MatchRegexp, model.MetricNameLabel, ".*"))
	}
	return stored, true
}

// restrict puts the client's matchers behind those of the credential and a barrier, so that they never run
// against hidden series. Their errors and their running time would otherwise reveal hidden label values.
//
// One exact metric name stays before the barrier, because each query would otherwise read the index entries
// of all visible series.
func (v View) restrict(client []*labels.Matcher) []*labels.Matcher {
	stored := slices.Clone(v.only)
	if i := slices.IndexFunc(client, matchfilter.IsExactName); i >= 0 {
		stored = append(stored, client[i])
		client = slices.Delete(client, i, i+1)
	}
	if len(client) == 0 {
		return stored
	}
	return append(append(stored, matchfilter.Barrier()), client...)
}

// Labels returns the labels that a client sees for a stored series.
func (v View) Labels(stored labels.Labels) labels.Labels {
	if !v.labeled {
		return stored
	}
	b := labels.NewScratchBuilder(stored.Len() + 1)
	b.Add(tenant.Label, v.Tenant)
	stored.Range(func(l labels.Label) { b.Add(v.visibleName(l.Name), l.Value) })
	b.Sort()
	return b.Labels()
}

func (v View) visibleName(stored string) string {
	if v.labeled && isRenamed(stored) {
		return renamePrefix + stored
	}
	return stored
}

// storedName is the inverse of visibleName. With several tenants, the name must not be tenant.Label.
func (v View) storedName(visible string) string {
	if v.labeled && isRenamed(visible) {
		return strings.TrimPrefix(visible, renamePrefix)
	}
	return visible
}

// isRenamed reports whether name is tenant.Label, preceded by any number of renamePrefix.
func isRenamed(name string) bool {
	prefix, ok := strings.CutSuffix(name, tenant.Label)
	for ok && prefix != "" {
		prefix, ok = strings.CutPrefix(prefix, renamePrefix)
	}
	return ok
}
