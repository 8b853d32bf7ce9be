package tsdbquery

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/index"

	"github.com/duramendb/duramen/tenant/inputcost/matchfilter"
)

// Postings is like tsdb.PostingsForMatchers. It follows the rules of package matchfilter, it can be canceled
// between any two label values, and it does not reorder the matchers.
func Postings(ctx context.Context, ix tsdb.IndexReader, matchers []*labels.Matcher) (index.Postings, error) {
	indexed, filter := matchfilter.Split(matchers)
	p, err := tsdb.PostingsForMatchers(ctx, matchingIndex{ix}, slices.Clone(indexed)...)
	if err != nil || len(filter) == 0 {
		return p, err
	}

	var refs []storage.SeriesRef
	cached := matchfilter.Cached{Filter: filter}
	err = eachSeries(ctx, ix, p, func(lset labels.Labels) error {
		ok, err := cached.Matches(ctx, lset.Get)
		if ok {
			refs = append(refs, p.At())
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	return index.NewListPostings(refs), nil
}

// eachSeries calls fn with the labels of each series in p, and stops at the first error.
func eachSeries(ctx context.Context, ix tsdb.IndexReader, p index.Postings, fn func(labels.Labels) error) error {
	var builder labels.ScratchBuilder
	for ctx.Err() == nil && p.Next() {
		err := ix.Series(p.At(), &builder, nil)
		if errors.Is(err, storage.ErrNotFound) {
			continue // The series was removed from the head in the meantime.
		}
		if err != nil {
			return err
		}
		if err := fn(builder.Labels()); err != nil {
			return err
		}
	}
	return errors.Join(p.Err(), ctx.Err())
}

// matchingQuerier marks a querier that reads a matchingBlock. If a query overlaps out-of-order samples, the TSDB
// replaces the querier of the head with a querier that has its own index.
type matchingQuerier struct{ storage.ChunkQuerier }

// matchingBlock is a block or a head whose index is a matchingIndex.
type matchingBlock struct{ tsdb.BlockReader }

func (b matchingBlock) Index() (tsdb.IndexReader, error) {
	ix, err := b.BlockReader.Index()
	return matchingIndex{ix}, err
}

// matchingIndex replaces the methods through which Prometheus' querier runs matchers.
type matchingIndex struct{ tsdb.IndexReader }

func (ix matchingIndex) PostingsForLabelMatching(
	ctx context.Context, name string, match func(string) bool,
) index.Postings {
	done := ctx.Done()
	p := ix.IndexReader.PostingsForLabelMatching(ctx, name, func(value string) bool {
		select {
		case <-done:
			return false
		default:
			return match(value)
		}
	})
	if err := ctx.Err(); err != nil { // Matching values may have been skipped.
		return index.ErrPostings(err)
	}
	return p
}

func (ix matchingIndex) LabelNames(ctx context.Context, matchers ...*labels.Matcher) ([]string, error) {
	// The list is empty if the head is outside of the query's time range.
	all, err := ix.IndexReader.LabelNames(ctx)
	if err != nil || len(all) == 0 || len(matchers) == 0 {
		return all, err
	}
	p, err := Postings(ctx, ix.IndexReader, matchers)
	if err != nil {
		return nil, err
	}
	return ix.LabelNamesFor(ctx, p)
}

func (ix matchingIndex) SortedLabelValues(
	ctx context.Context, name string, hints *storage.LabelHints, matchers ...*labels.Matcher,
) ([]string, error) {
	if indexed, filter := matchfilter.SplitCheap(matchers); len(filter) == 0 {
		return ix.IndexReader.SortedLabelValues(ctx, name, hints, indexed...)
	}

	// The list is empty if the head is outside of the query's time range.
	if names, err := ix.IndexReader.LabelNames(ctx); err != nil || len(names) == 0 {
		return nil, err
	}
	p, err := Postings(ctx, ix.IndexReader, matchers)
	if err != nil {
		return nil, err
	}
	found := map[string]struct{}{}
	err = eachSeries(ctx, ix, p, func(lset labels.Labels) error {
		if value := lset.Get(name); value != "" {
			found[value] = struct{}{}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}

	values := slices.Sorted(maps.Keys(found))
	if hints != nil && hints.Limit > 0 {
		values = values[:min(len(values), hints.Limit)]
	}
	return values, nil
}

// selectFiltered calls the Select method of a Prometheus querier under the rules of package matchfilter.
func selectFiltered(
	ctx context.Context, q storage.ChunkQuerier, sorted bool, hints storage.SelectHints, matchers []*labels.Matcher,
) storage.ChunkSeriesSet {
	split := matchfilter.SplitCheap
	if _, ok := q.(matchingQuerier); ok {
		split = matchfilter.Split
	}
	indexed, filter := split(matchers)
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
