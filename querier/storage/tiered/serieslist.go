package tiered

import (
	"context"
	"slices"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/util/annotations"

	"github.com/duramendb/duramen/internal/slab"
)

// ListsSeries reports whether hints, which may be nil, request only the labels of series.
func ListsSeries(hints *storage.SelectHints) bool { return hints != nil && hints.Func == "series" }

// list returns the label sets of the matching series. It omits a series if deletion requests cover
// all of its samples, or if they have expired.
func (q *Querier) list(
	ctx context.Context, sortSeries bool, hints *storage.SelectHints, matchers []*labels.Matcher,
) storage.SeriesSet {
	wanted := *hints
	for {
		restore := q.accountant.Checkpoint()
		found, warnings, err := q.listIndexed(ctx, sortSeries, &wanted, matchers)
		if err != nil {
			return storage.ErrSeriesSet(err)
		}
		if q.tiers.deletions.Empty() {
			return &seriesList{remaining: found, warnings: warnings}
		}
		shown, err := q.withoutDeleted(ctx, found, &wanted, matchers)
		switch {
		case err != nil:
			return storage.ErrSeriesSet(err)
		case hints.Limit > 0 && len(shown) >= hints.Limit:
			return &seriesList{remaining: shown[:hints.Limit], warnings: warnings}
		case hints.Limit <= 0 || len(found) < wanted.Limit:
			return &seriesList{remaining: shown, warnings: warnings}
		}

		// Hidden series counted towards the limit. Discard this list, and request twice as many series.
		restore()
		wanted.Limit = 2 * len(found)
		sortSeries = true
	}
}

// listIndexed returns the labels of the matching series as the indexes report them, including
// deleted series.
func (q *Querier) listIndexed(
	ctx context.Context, sortSeries bool, hints *storage.SelectHints, matchers []*labels.Matcher,
) (found []storage.Series, _ annotations.Annotations, _ error) {
	set := q.selectBoth(ctx, sortSeries, hints, nil, matchers, q.accountant.HoldSeries)
	var series slab.Of[listedSeries]
	for set.Next() {
		found = append(found, series.New(listedSeries{set.At().Labels()}))
	}
	return found, set.Warnings(), set.Err()
}

// listedSeries is a series without samples.
type listedSeries struct{ labels labels.Labels }

func (s *listedSeries) Labels() labels.Labels                      { return s.labels }
func (*listedSeries) Iterator(chunkenc.Iterator) chunkenc.Iterator { return chunkenc.NewNopIterator() }

// maxDeletionSelectors limits the number of extra Select calls for one series API request. To hide
// deleted series, the querier normally makes one extra call per selector in the tenant's deletion
// requests. If there are more selectors than this limit, it instead reads the samples of all
// matching series in a single call.
const maxDeletionSelectors = 8

// withoutDeleted filters out the series whose samples in the queried time range have all been
// deleted. Indexes still contain such series, so it must read the samples of each series that a
// deletion request matches. It also filters out expired series.
func (q *Querier) withoutDeleted(
	ctx context.Context, listed []storage.Series, hints *storage.SelectHints, matchers []*labels.Matcher,
) ([]storage.Series, error) {
	listed, err := q.withoutExpired(ctx, listed, hints, matchers)
	if err != nil {
		return nil, err
	}

	deletions := q.tiers.deletions.WithRetention(nil, 0)
	var affected []labels.Labels
	hidden := map[string]bool{} // keyed by the labels of the affected series
	for _, s := range listed {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		if len(deletions.Intervals(s.Labels())) > 0 {
			hidden[string(s.Labels().Bytes(nil))] = true
			affected = append(affected, s.Labels())
		}
	}
	if len(affected) == 0 {
		return listed, nil
	}

	selectors, err := deletions.SelectorsOf(ctx, affected)
	if err != nil {
		return nil, err
	}
	// With too many selectors, read all listed series in one selection instead.
	if len(selectors) > maxDeletionSelectors {
		selectors = [][]*labels.Matcher{nil}
	}
	read := *hints
	read.Func, read.Limit = "", 0
	for _, selector := range selectors {
		restore := q.accountant.Checkpoint() // These series were already counted when they were listed.
		set := q.selectSamples(ctx, false, &read, slices.Concat(matchers, selector))
		var it chunkenc.Iterator
		for set.Next() {
			it = set.At().Iterator(it)
			if it.Next() != chunkenc.ValNone {
				delete(hidden, string(set.At().Labels().Bytes(nil)))
			} else if err := it.Err(); err != nil {
				return nil, err
			}
		}
		if err := set.Err(); err != nil {
			return nil, err
		}
		restore()
	}

	return slices.DeleteFunc(slices.Clone(listed), func(s storage.Series) bool {
		return hidden[string(s.Labels().Bytes(nil))]
	}), nil
}
