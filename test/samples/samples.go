// Package samples adapts a chunk querier to a sample querier, for tests and benchmarks. Of wraps a
// storage.ChunkQuerier and takes ownership of it. Package chunkstore/codec/samplemerge decodes and merges
// the chunks.
package samples

import (
	"context"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/chunkstore/codec/samplemerge"
)

// Of returns a querier that decodes the chunks of q and returns the samples in [mint, maxt], in
// milliseconds. Closing the returned querier closes q.
func Of(q storage.ChunkQuerier, mint, maxt int64) storage.Querier { return querier{q, mint, maxt} }

type querier struct {
	storage.ChunkQuerier
	mint, maxt int64
}

// Select implements storage.Querier.
func (q querier) Select(
	ctx context.Context, sorted bool, hints *storage.SelectHints, matchers ...*labels.Matcher,
) storage.SeriesSet {
	narrowed := storage.SelectHints{Start: q.mint, End: q.maxt}
	if hints != nil {
		narrowed = *hints
		narrowed.Start, narrowed.End = max(q.mint, hints.Start), min(q.maxt, hints.End)
	}
	narrowed.DisableTrimming = true
	set := q.ChunkQuerier.Select(ctx, sorted, &narrowed, matchers...)
	return samplemerge.SampleSet(set, narrowed.Start, narrowed.End, nil)
}
