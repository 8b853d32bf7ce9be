package tiered

import (
	"context"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/chunkstore/reader"
	"github.com/duramendb/duramen/chunkstore/rollup"
)

// estimator is an optional interface for queriers that read blocks. It predicts how much data a
// Select call would read.
type estimator interface {
	Estimate(ctx context.Context, matchers ...*labels.Matcher) (reader.Estimate, error)
}

// Estimate returns how much data a Select with these matchers would read from blocks. It returns
// zero if the query reads no blocks, or if the block store does not support estimates. If w is not
// nil, the estimate is for SelectWindows.
func (q *Querier) Estimate(
	ctx context.Context, w *rollup.Windows, matchers ...*labels.Matcher,
) (reader.Estimate, error) {
	from, err := q.currentPlan(ctx)
	if err == nil && w != nil {
		mint, maxt := w.Times()
		from = q.withRollups(from, mint, maxt, w, matchers)
	}
	blocks, ok := from.store.(estimator)
	if err != nil || !ok {
		return reader.Estimate{}, err
	}
	return blocks.Estimate(ctx, matchers...)
}
