package leaf

import (
	"slices"

	"github.com/prometheus/prometheus/model/labels"
)

// assignReaders lets similar subexpressions of a query share one read from storage. For example,
// rate(x{job="a"}[5m]) is computed by filtering the results of rate(x[5m]). This requires the same
// function, window and steps. The narrower selector must also include every matcher of the wider
// one.
func assignReaders(all []*Leaf) {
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
