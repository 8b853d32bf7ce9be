package tsdbquery

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/index"

	"github.com/duramendb/duramen/tenant/inputcost/matchfilter"
)

// seriesPerValue is the number of series whose labels cost as much to read as the postings of one label value.
const seriesPerValue = 4

// Matches holds the series of the head or of one block that satisfy a selector. It is not safe for concurrent use.
type Matches struct {
	source *source
	refs   []storage.SeriesRef // ascending; shared with the cache
}

// MatchHead returns the matching series of the head of db, which must stay open while they are used.
func (o *Opener) MatchHead(ctx context.Context, db *tsdb.DB, matchers []*labels.Matcher) (Matches, error) {
	return o.wholeHead(db.Head()).match(ctx, matchers)
}

func (s *source) match(ctx context.Context, matchers []*labels.Matcher) (Matches, error) {
	rows, err := (&selector{sources: []*source{s}, matchers: matchers}).rows(ctx)
	if err != nil {
		return Matches{}, err
	}
	refs, err := rows.all()
	return Matches{s, refs}, err
}

// Each calls fn with the labels of each series.
func (m Matches) Each(ctx context.Context, fn func(labels.Labels)) error {
	return m.source.eachSeries(ctx, index.NewListPostings(m.refs), func(lset labels.Labels) error {
		fn(lset)
		return nil
	})
}

// CountValues returns the number of series per value of a label. A count stops at limit, unless that is 0.
func (m Matches) CountValues(ctx context.Context, name string, limit uint64) (_ map[string]uint64, err error) {
	var values []string
	if len(m.refs) > fewSeries {
		if values, err = m.source.LabelValues(ctx, name, nil); err != nil {
			return nil, err
		}
	}
	counts := map[string]uint64{}
	if len(m.refs) <= max(fewSeries, seriesPerValue*len(values)) {
		err = m.Each(ctx, func(lset labels.Labels) {
			if value := lset.Get(name); value != "" && (limit == 0 || counts[value] < limit) {
				counts[value]++
			}
		})
		return counts, err
	}

	for _, value := range values {
		p, err := m.source.Postings(ctx, name, value)
		if err != nil {
			return nil, err
		}
		var n uint64
		for p = index.Intersect(p, index.NewListPostings(m.refs)); (limit == 0 || n < limit) && p.Next(); {
			n++
		}
		if err := cmp.Or(p.Err(), ctx.Err()); err != nil {
			return nil, err
		}
		if n > 0 {
			counts[value] = n
		}
	}
	return counts, nil
}

// names returns the sorted label names of the series.
func (m Matches) names(ctx context.Context) ([]string, error) {
	if m.source.files != nil {
		return m.source.LabelNamesFor(ctx, index.NewListPostings(m.refs))
	}
	found := map[string]struct{}{}
	var previous []string // Neighbors usually have the same names, which saves the lookups.
	err := m.Each(ctx, func(lset labels.Labels) {
		i := 0
		lset.Range(func(l labels.Label) {
			if i == len(previous) || previous[i] != l.Name {
				found[l.Name], previous = struct{}{}, append(previous[:i], l.Name)
			}
			i++
		})
	})
	return slices.Sorted(maps.Keys(found)), err
}

// LabelNames implements tsdb.IndexReader.
func (s *source) LabelNames(ctx context.Context, matchers ...*labels.Matcher) ([]string, error) {
	// The list is empty if the head is outside of the query's time range.
	all, err := s.IndexReader.LabelNames(ctx)
	if err != nil || len(all) == 0 || len(matchers) == 0 {
		return all, err
	}
	matches, err := s.match(ctx, matchers)
	if err != nil {
		return nil, err
	}
	return matches.names(ctx)
}

// SortedLabelValues implements tsdb.IndexReader.
func (s *source) SortedLabelValues(
	ctx context.Context, name string, hints *storage.LabelHints, matchers ...*labels.Matcher,
) ([]string, error) {
	if !slices.ContainsFunc(matchers, func(m *labels.Matcher) bool { return m.Name != name }) {
		if _, filter := matchfilter.SplitCheap(matchers); len(filter) == 0 { // The values alone decide.
			return s.IndexReader.SortedLabelValues(ctx, name, hints, matchers...)
		}
	}

	// The list is empty if the head is outside of the query's time range.
	if names, err := s.IndexReader.LabelNames(ctx); err != nil || len(names) == 0 {
		return nil, err
	}
	matches, err := s.match(ctx, matchers)
	if err != nil {
		return nil, err
	}
	counts, err := matches.CountValues(ctx, name, 1)
	values := slices.Sorted(maps.Keys(counts))
	if hints != nil && hints.Limit > 0 {
		values = values[:min(len(values), hints.Limit)]
	}
	return values, err
}
