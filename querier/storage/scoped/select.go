package scoped

import (
	"context"
	"math"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/chunkstore/codec/samplemerge"
	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/querier/storage/tiered"
)

// Select is like tiered.Querier.Select. With several tenants, the limit in hints applies to each
// tenant.
func (q *Querier) Select(
	ctx context.Context, sorted bool, hints *storage.SelectHints, matchers ...*labels.Matcher,
) storage.SeriesSet {
	set := concatenate(ctx, q, matchers, selection.series,
		func(ctx context.Context, s selection) seriesSet[storage.Series] {
			return s.tiers.Select(ctx, sorted, hints, s.matchers...)
		})
	// Sorting reads all series, so a list of series reports its error at once, as the caller expects.
	if sorted && q.several() || tiered.ListsSeries(hints) {
		return sortSeries(set)
	}
	return set
}

// SelectChunks is like tiered.Querier.SelectChunks. To sort the series of several tenants, it keeps
// all of them in memory, and charges them to the accountant.
func (q *Querier) SelectChunks(
	ctx context.Context, sorted bool, hints *storage.SelectHints, matchers ...*labels.Matcher,
) storage.ChunkSeriesSet {
	mustSort := sorted && q.several()
	set := concatenate(ctx, q, matchers, selection.chunkSeries,
		func(ctx context.Context, s selection) seriesSet[storage.ChunkSeries] {
			s.accountant.holdAll = mustSort
			return s.tiers.SelectChunks(ctx, sorted, hints, s.matchers...)
		})
	if mustSort {
		return sortSeries(set)
	}
	return set
}

// SelectWindows is like tiered.Querier.SelectWindows, but it removes the samples that are older
// than the retention period of their tenant.
func (q *Querier) SelectWindows(
	ctx context.Context, w *rollup.Windows, matchers []*labels.Matcher,
) storage.ChunkSeriesSet {
	mint, _ := w.Times()
	convert := func(s selection, series storage.ChunkSeries) storage.ChunkSeries {
		if from := s.tiers.RetentionStart(); from > mint {
			series = samplemerge.Trim(series, from, math.MaxInt64)
		}
		return s.chunkSeries(series)
	}
	read := func(ctx context.Context, s selection) seriesSet[storage.ChunkSeries] {
		return s.tiers.SelectWindows(ctx, w, s.matchers)
	}
	return concatenate(ctx, q, matchers, convert, read)
}

// RetentionStart returns math.MinInt64, because SelectWindows applies the retention periods.
func (*Querier) RetentionStart() int64 { return math.MinInt64 }

// chunkSeries returns a stored series with the labels that the client sees.
func (v View) chunkSeries(stored storage.ChunkSeries) storage.ChunkSeries {
	if !v.labeled {
		return stored
	}
	return samplemerge.WithLabels(stored, v.Labels(stored.Labels()))
}

// series is like chunkSeries, for a series of samples.
func (v View) series(stored storage.Series) storage.Series {
	if !v.labeled {
		return stored
	}
	return &labeledSeries{stored, v.Labels(stored.Labels())}
}

// labeledSeries is a series with other labels.
type labeledSeries struct {
	storage.Series

	labels labels.Labels
}

func (s *labeledSeries) Labels() labels.Labels { return s.labels }

// accountant passes the series of one tenant to the query's accountant. It adds the tenant's label
// first, because the memory estimate of topk by (__tenant_id__) depends on that label.
type accountant struct {
	tiered.Accountant

	view    View
	holdAll bool // true if the series that a tiered.Querier only counts are kept in memory
}

func (a *accountant) CountSeries(s storage.ChunkSeries) error {
	if a.holdAll {
		return a.HoldSeries(s)
	}
	return a.Accountant.CountSeries(s)
}

func (a *accountant) HoldSeries(s storage.ChunkSeries) error {
	return a.Accountant.HoldSeries(a.view.chunkSeries(s))
}
