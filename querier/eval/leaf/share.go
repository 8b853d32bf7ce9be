package leaf

import (
	"slices"

	"github.com/prometheus/prometheus/model/labels"
)

// ShareReads lets similar subexpressions of a query share one read from storage. For example, if
// a query contains both rate(x[5m]) and rate(x{job="a"}[5m]), the second is computed by filtering
// the results of the first. Both must have the same function, window and steps, and the second must
// include every matcher of the first.
//
// ShareReads must be called once with all leaves of a query, before any is evaluated. It reorders all.
func ShareReads(all []*Leaf) {
	slices.SortStableFunc(all, func(a, b *Leaf) int {
		return len(a.selector.LabelMatchers) - len(b.selector.LabelMatchers)
	})
	var readers []*Leaf
	for _, l := range all {
		i := slices.IndexFunc(readers, func(r *Leaf) bool {
			return r.reading == l.reading && !slices.ContainsFunc(r.selector.LabelMatchers, l.lacks)
		})
		if i < 0 {
			i, readers = len(readers), append(readers, l)
		}
		l.reader = readers[i]
		l.reader.shared = append(l.reader.shared, l)
	}
}

// lacks reports whether the matcher m is missing from the series selector of this PromQL
// subexpression.
func (l *Leaf) lacks(m *labels.Matcher) bool {
	for _, o := range l.selector.LabelMatchers {
		if m.Value == o.Value && m.Name == o.Name && m.Type == o.Type {
			return false
		}
	}
	return true
}
