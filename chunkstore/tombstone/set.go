// Package tombstone hides deleted samples in the data that is read from blocks and ingesters.
// Requests to delete series are stored in the tenant's manifest (its list of blocks).
//
// New parses the selectors of these requests into a Set. Set.ForBlock and Set.InRange narrow a Set
// to the relevant requests. Set.Intervals returns the deleted time ranges of one series, and
// Set.FilterChunks removes the deleted samples from a series set. A selector that cannot be parsed
// is an error, because ignoring it would expose deleted samples.
//
// Set.WithRetention adds retention by selector. A rule acts like a deletion whose end moves with the clock.
package tombstone

import (
	"context"
	"iter"
	"math"
	"slices"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/tsdb/tombstones"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
)

// Set is a collection of series deletions, indexed for matching against label sets. It is immutable
// and safe for concurrent use. A nil *Set is the empty set.
type Set struct {
	retention

	deletions []manifest.Deletion
	selectors []selector // The selectors of the deletions in the set, in deletion order.
	// byValue indexes the selectors that require a label to have one of a few values. It maps each
	// such label pair to indexes into selectors. A series is thus compared only with the selectors
	// that it can match, even if many metrics were deleted.
	byValue map[labels.Label][]int
	names   []string // The label names in byValue.
	// unindexed holds the indexes of the selectors that are not in byValue.
	unindexed []int
	stored    labels.Labels // See WithStoredLabels.
}

// selector is a parsed series selector from a request to delete series.
type selector struct {
	// deletion is an index into Set.deletions.
	deletion int
	matchers []*labels.Matcher
}

// New returns a Set of the given series deletion requests, or nil if there are none. It returns an
// errkind.Corrupt error if a selector cannot be parsed, because only valid selectors are ever
// stored.
func New(deletions []manifest.Deletion) (*Set, error) {
	if len(deletions) == 0 {
		return nil, nil
	}
	p := parser.NewParser(parser.Options{})
	var selectors []selector
	for i := range deletions {
		for _, text := range deletions[i].Selectors {
			matchers, err := p.ParseMetricSelector(text)
			if err != nil {
				return nil, errkind.New(errkind.Corrupt, "parse selector %q of deletion request %d: %w",
					text, deletions[i].ID, err)
			}
			selectors = append(selectors, selector{i, matchers})
		}
	}
	return newSet(deletions, selectors), nil
}

func newSet(deletions []manifest.Deletion, selectors []selector) *Set {
	s := &Set{deletions: deletions, selectors: selectors, byValue: map[labels.Label][]int{}}
	for i := range selectors {
		name, values := requiredLabel(selectors[i].matchers)
		if len(values) == 0 {
			s.unindexed = append(s.unindexed, i)
			continue
		}
		for _, value := range values {
			l := labels.Label{Name: name, Value: value}
			s.byValue[l] = append(s.byValue[l], i)
		}
		if !slices.Contains(s.names, name) {
			s.names = append(s.names, name)
		}
	}
	return s
}

// maxValues limits the size of Set.byValue, the index that finds deletion selectors by label value.
// One selector is indexed under at most this many values.
const maxValues = 1000

// requiredLabel finds a label that the matchers restrict to a fixed list of values, and returns its
// name and the distinct values. For job=~"a|b", these are "job" and [a b]. If there are several
// such labels, it prefers the metric name. If there is none, values is empty.
func requiredLabel(matchers []*labels.Matcher) (name string, values []string) {
	for _, m := range matchers {
		var allowed []string
		switch m.Type {
		case labels.MatchEqual:
			allowed = []string{m.Value}
		case labels.MatchRegexp:
			allowed = slices.Compact(slices.Sorted(slices.Values(m.SetMatches())))
		}
		// The empty value also matches series without the label.
		if len(allowed) == 0 || len(allowed) > maxValues || slices.Contains(allowed, "") {
			continue
		}
		firstMetricName := m.Name == labels.MetricName && name != labels.MetricName
		narrower := m.Name == name && len(allowed) < len(values)
		if len(values) == 0 || firstMetricName || narrower {
			name, values = m.Name, allowed
		}
	}
	return name, values
}

// ForBlock returns the series deletion requests in s that affect block b, or nil if there are none.
func (s *Set) ForBlock(b *manifest.Block) *Set {
	return s.since(b.MinTime).Only(func(d *manifest.Deletion) bool { return d.Affects(b) })
}

// InRange returns the subset of deletions that overlap the closed interval [mint, maxt], or nil if
// there are none. Times are in milliseconds since the Unix epoch.
func (s *Set) InRange(mint, maxt int64) *Set {
	return s.since(mint).Only(func(d *manifest.Deletion) bool { return d.MinTime <= maxt && mint <= d.MaxTime })
}

// Only returns the wanted deletions of s, and all its retention rules.
func (s *Set) Only(wanted func(*manifest.Deletion) bool) *Set {
	if s == nil {
		return nil
	}
	var selectors []selector
	for _, each := range s.selectors {
		if wanted(&s.deletions[each.deletion]) {
			selectors = append(selectors, each)
		}
	}
	switch len(selectors) {
	case len(s.selectors):
		return s
	case 0:
		return (*Set)(nil).WithRetention(s.rules, s.now)
	default:
		return newSet(s.deletions, selectors).WithRetention(s.rules, s.now)
	}
}

// OnlyRetention returns the retention rules of s without its deletions.
func (s *Set) OnlyRetention() *Set { return s.Only(func(*manifest.Deletion) bool { return false }) }

// Selectors yields each selector of s with its deletion, in deletion order. The caller must modify neither.
func (s *Set) Selectors() iter.Seq2[*manifest.Deletion, []*labels.Matcher] {
	return func(yield func(*manifest.Deletion, []*labels.Matcher) bool) {
		if s == nil {
			return
		}
		for _, each := range s.selectors {
			if !yield(&s.deletions[each.deletion], each.matchers) {
				return
			}
		}
	}
}

// Empty reports whether the set contains no series deletion requests and no retention rules.
func (s *Set) Empty() bool { return s == nil }

// SelectorsOf finds the series deletion requests that apply to any of the given series. It returns
// the matching selectors of these requests, each as a list of matchers, without duplicates. The
// caller must not modify the matchers. The only error is that of ctx.
func (s *Set) SelectorsOf(ctx context.Context, series []labels.Labels) (out [][]*labels.Matcher, _ error) {
	seen := map[int]bool{}
	for _, lset := range series {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		s.forEachMatch(lset, func(i int) {
			matchers := s.selectors[i].matchers
			if !seen[i] && !slices.ContainsFunc(out,
				func(other []*labels.Matcher) bool { return equal(matchers, other) }) {
				out = append(out, matchers)
			}
			seen[i] = true
		})
	}
	return out, nil
}

func equal(a, b []*labels.Matcher) bool {
	return slices.EqualFunc(a, b, func(m, n *labels.Matcher) bool {
		return m.Type == n.Type && m.Name == n.Name && m.Value == n.Value
	})
}

// WithStoredLabels returns a set for series from which a query has removed the given labels. Its methods Intervals
// and FilterChunks match the series with these labels. Sets that are derived from the result may not.
func (s *Set) WithStoredLabels(stored labels.Labels) *Set {
	if s == nil {
		return nil
	}
	out := *s
	out.stored = stored
	return &out
}

// Intervals returns the hidden time ranges of the series lset. The intervals are inclusive, sorted
// and disjoint.
func (s *Set) Intervals(lset labels.Labels) (out tombstones.Intervals) {
	if s != nil && !s.stored.IsEmpty() {
		b := labels.NewBuilder(lset)
		s.stored.Range(func(l labels.Label) { b.Set(l.Name, l.Value) })
		lset = b.Labels()
	}
	if start := s.RetentionStart(lset); start != math.MinInt64 {
		out = tombstones.Intervals{{Mint: math.MinInt64, Maxt: start - 1}}
	}
	s.forEachMatch(lset, func(i int) {
		d := &s.deletions[s.selectors[i].deletion]
		// Intervals.Add cannot handle a Maxt of math.MaxInt64.
		out = out.Add(tombstones.Interval{Mint: d.MinTime, Maxt: min(d.MaxTime, math.MaxInt64-1)})
	})
	return out
}

// Matching finds the series deletion requests whose selectors match lset, regardless of their time
// ranges. It appends the index of each such request to dst, in ascending order and without
// duplicates. The indexes refer to the slice that was passed to New.
func (s *Set) Matching(lset labels.Labels, dst []int) []int {
	first := len(dst)
	s.forEachMatch(lset, func(i int) { dst = append(dst, s.selectors[i].deletion) })
	found := dst[first:]
	if len(found) > 1 {
		slices.Sort(found)
		found = slices.Compact(found)
	}
	return dst[:first+len(found)]
}

// forEachMatch calls fn with the index of each selector that matches lset.
func (s *Set) forEachMatch(lset labels.Labels, fn func(int)) {
	if s == nil {
		return
	}
	visit := func(selectors []int) {
		for _, i := range selectors {
			if matches(s.selectors[i].matchers, lset) {
				fn(i)
			}
		}
	}
	for _, name := range s.names {
		if value := lset.Get(name); value != "" {
			visit(s.byValue[labels.Label{Name: name, Value: value}])
		}
	}
	visit(s.unindexed)
}

func matches(matchers []*labels.Matcher, lset labels.Labels) bool {
	for _, m := range matchers {
		if !m.Matches(lset.Get(m.Name)) {
			return false
		}
	}
	return true
}
