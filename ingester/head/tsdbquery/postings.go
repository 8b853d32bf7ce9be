package tsdbquery

import (
	"context"
	"errors"
	"slices"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/index"

	"github.com/duramendb/duramen/tenant/inputcost/matchfilter"
)

// fewSeries is the number of series up to which reading their labels is cheaper than visiting the values of a label.
const fewSeries = 256

// postings is like tsdb.PostingsForMatchers, for the series whose references exceed after. It follows the rules of
// package matchfilter, it can be canceled between any two label values, and it does not reorder the matchers.
func (s *source) postings(
	ctx context.Context, matchers []*labels.Matcher, after storage.SeriesRef,
) (index.Postings, error) {
	indexed, filter := matchfilter.Split(matchers)
	p, err := s.fewCandidates(ctx, indexed, after)
	if p != nil {
		filter = slices.Concat(indexed, filter)
	} else if err == nil {
		p, err = tsdb.PostingsForMatchers(ctx, s, slices.Clone(indexed)...)
		p = &postingsFrom{p, after + 1}
	}
	if err != nil || len(filter) == 0 {
		return p, err
	}

	var refs []storage.SeriesRef
	cached := matchfilter.Cached{Filter: filter}
	err = s.eachSeries(ctx, p, func(lset labels.Labels) error {
		ok, err := cached.Matches(ctx, lset.Get)
		if ok {
			refs = append(refs, p.At())
		}
		return err
	})
	return index.NewListPostings(refs), err
}

// fewCandidates looks up only the matchers that name their values. It returns the resulting series after a reference
// if they are few, and if that saves a search among the values of a label. Otherwise it returns nil.
func (s *source) fewCandidates(
	ctx context.Context, matchers []*labels.Matcher, after storage.SeriesRef,
) (index.Postings, error) {
	var lookups []*labels.Matcher
	searches := false
	for _, m := range matchers {
		listsValues := m.Type == labels.MatchEqual || m.Type == labels.MatchNotEqual || len(m.SetMatches()) > 0
		switch {
		case m.Name == "": // It has a special meaning in the index.
			return nil, nil
		case !listsValues || m.Value == "":
			searches = true
		case !m.Matches("") && (m.Type == labels.MatchEqual || m.Type == labels.MatchRegexp):
			lookups = append(lookups, m)
		}
	}
	if !searches || len(lookups) == 0 && after == 0 {
		return nil, nil
	}
	if len(lookups) == 0 {
		lookups = []*labels.Matcher{{}} // It selects all series.
	}

	p, err := tsdb.PostingsForMatchers(ctx, s, lookups...)
	if err != nil {
		return nil, err
	}
	var refs []storage.SeriesRef
	for p = (&postingsFrom{p, after + 1}); p.Next(); refs = append(refs, p.At()) {
		if len(refs) == fewSeries {
			return nil, nil
		}
	}
	return index.NewListPostings(refs), p.Err()
}

// postingsFrom skips the references before first. Callers use only Next.
type postingsFrom struct {
	index.Postings
	first storage.SeriesRef // 0 once it is reached
}

func (p *postingsFrom) Next() bool {
	if first := p.first; first > 0 {
		p.first = 0
		return p.Seek(first)
	}
	return p.Postings.Next()
}

// postingsUpTo omits the references after last. Callers use only Next.
type postingsUpTo struct {
	index.Postings
	last storage.SeriesRef
}

func (p postingsUpTo) Next() bool { return p.Postings.Next() && p.At() <= p.last }

// eachSeries calls fn with the labels of each series in p, and stops at the first error.
func (s *source) eachSeries(ctx context.Context, p index.Postings, fn func(labels.Labels) error) error {
	for ctx.Err() == nil && p.Next() {
		lset, err := s.labels(p.At())
		if errors.Is(err, storage.ErrNotFound) {
			continue
		}
		if err != nil {
			return err
		}
		if err := fn(lset); err != nil {
			return err
		}
	}
	return errors.Join(p.Err(), ctx.Err())
}

// selectFiltered calls the Select method of a Prometheus querier under the rules of package matchfilter.
func selectFiltered(
	ctx context.Context, q storage.ChunkQuerier, sorted bool, hints storage.SelectHints, matchers []*labels.Matcher,
) storage.ChunkSeriesSet {
	indexed, filter := matchfilter.SplitCheap(matchers)
	indexed = slices.Clone(indexed) // Prometheus sorts the matchers.
	if len(filter) == 0 {
		return q.Select(ctx, sorted, &hints, indexed...)
	}
	hints.Limit = 0 // The caller applies the limit to the filtered series.
	cached := matchfilter.Cached{Filter: filter}
	return &filteredSet{
		ChunkSeriesSet: q.Select(ctx, sorted, &hints, indexed...),
		matches:        func(lset labels.Labels) (bool, error) { return cached.Matches(ctx, lset.Get) },
	}
}

// filteredSet skips the series that do not match.
type filteredSet struct {
	storage.ChunkSeriesSet

	matches func(labels.Labels) (bool, error)
	current storage.ChunkSeries
	err     error
}

func (s *filteredSet) Next() (ok bool) {
	for !ok && s.err == nil && s.ChunkSeriesSet.Next() {
		s.current = s.ChunkSeriesSet.At()
		ok, s.err = s.matches(s.current.Labels())
	}
	return ok
}

func (s *filteredSet) At() storage.ChunkSeries { return s.current }
func (s *filteredSet) Err() error              { return errors.Join(s.err, s.ChunkSeriesSet.Err()) }
