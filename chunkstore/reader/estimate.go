package reader

import (
	"context"

	"github.com/prometheus/prometheus/model/labels"
)

// Estimate is the amount of block data that a Select call is expected to read. It tends to be too
// high. The index stores series in groups, and a whole group is counted even if only some of its
// series match.
type Estimate struct {
	Blocks int `json:"blocks"`
	// UnknownBlocks is the number of Blocks for which no estimate is available without further
	// reads. These blocks do not contribute to the other fields.
	UnknownBlocks int `json:"unknown_blocks"`
	// Series is the largest number of series in any one block, multiplied by its shard count.
	Series int64 `json:"series"`
	// Samples is derived from the number of chunks and each block's average number of samples per
	// chunk.
	Samples int64 `json:"samples"`
	Bytes   int64 `json:"bytes"` // Read from the bucket or from a cache.
}

// Add adds the estimate of another Select to e.
func (e *Estimate) Add(o Estimate) {
	e.Blocks += o.Blocks
	e.UnknownBlocks += o.UnknownBlocks
	e.Series += o.Series
	e.Samples += o.Samples
	e.Bytes += o.Bytes
}

// Estimate predicts how much data a Select with the given matchers would read. It is cheap, because
// it reads only the table of contents of each block's index. If the blocks are read through
// store-gateways, it makes no prediction and counts all blocks in Estimate.UnknownBlocks.
func (v *querier) Estimate(ctx context.Context, matchers ...*labels.Matcher) (Estimate, error) {
	s, ok := v.session.(*session)
	if !ok {
		return Estimate{Blocks: len(v.blocks), UnknownBlocks: len(v.blocks)}, nil
	}

	sel := &selection{
		s: s, ctx: ctx, mint: v.mint, maxt: v.maxt, matchers: matchers, blocks: make([]*blockSelection, len(s.blocks)),
	}
	err := s.eachBlock(ctx, false, func(ctx context.Context, i int) error {
		if s.blocks[i].DirectoryBytes == 0 {
			return nil // Do not trigger a series index build for an estimate.
		}
		return retryWithNewIndex(func() error { return sel.plan(ctx, i) })
	})

	out := Estimate{Blocks: len(s.blocks)}
	for i, b := range sel.blocks {
		if b == nil {
			out.UnknownBlocks++
			continue
		}

		series, meta := int64(0), s.blocks[i]
		for _, number := range b.candidates {
			e := b.pages.dir.Page(number)
			if e.MaxTime < v.mint || e.MinTime > v.maxt {
				continue
			}
			fraction := float64(min(e.MaxTime, v.maxt)-max(e.MinTime, v.mint)+1) / float64(e.MaxTime-e.MinTime+1)
			series += int64(e.Series)
			out.Samples += int64(fraction * float64(e.Chunks) * float64(meta.Samples) / float64(max(1, meta.Chunks)))
			out.Bytes += e.Length + int64(fraction*float64(e.ChunkBytes))
		}
		out.Series = max(out.Series, series*int64(meta.QueryShard().Count))
	}
	return out, err
}
