package tsdbquery

import (
	"context"
	"math"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/util/annotations"
)

// overlapsOutOfOrder reports whether the head may have out-of-order samples in [mint, maxt].
func overlapsOutOfOrder(head *tsdb.Head, mint, maxt int64) bool {
	return mint <= head.MaxOOOTime() && head.MinOOOTime() <= maxt
}

// wholeHeadLabels lists the labels of the head for any time range. Prometheus compares the range of a
// label request only with the in-order samples, so it omits series that queries return.
type wholeHeadLabels struct {
	storage.ChunkQuerier

	index *source
}

// wholeHead returns the index of the head without a time range. It needs no Close. Head.Index is not suitable,
// because it starts at the oldest in-order sample, and the head may have none.
func (o *Opener) wholeHead(head *tsdb.Head) *source {
	ix := tsdb.NewHeadAndOOOIndexReader(head, math.MinInt64, math.MinInt64, math.MaxInt64, 0)
	return &source{IndexReader: ix, cache: &o.cache, head: head}
}

func (q wholeHeadLabels) LabelNames(
	ctx context.Context, hints *storage.LabelHints, matchers ...*labels.Matcher,
) ([]string, annotations.Annotations, error) {
	names, err := q.index.LabelNames(ctx, matchers...)
	if hints != nil && hints.Limit > 0 {
		names = names[:min(len(names), hints.Limit)]
	}
	return names, nil, err
}

func (q wholeHeadLabels) LabelValues(
	ctx context.Context, name string, hints *storage.LabelHints, matchers ...*labels.Matcher,
) ([]string, annotations.Annotations, error) {
	values, err := q.index.SortedLabelValues(ctx, name, hints, matchers...)
	return values, nil, err
}
