package tsdbquery

import (
	"context"
	"errors"
	"fmt"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/prometheus/prometheus/tsdb/index"
	"github.com/prometheus/prometheus/util/annotations"

	"github.com/duramendb/duramen/chunkstore/block/blockreader"
	"github.com/duramendb/duramen/internal/slab"
)

// blockQuerier reads series and chunks directly from the files of a local block. It delegates label
// queries to the embedded Prometheus querier. If the block has tombstones, it delegates all
// queries.
type blockQuerier struct {
	storage.ChunkQuerier
	block *tsdb.Block
	index tsdb.IndexReader // used only for postings
	files *blockFiles      // nil if the block has tombstones, which only Prometheus' querier applies
}

func (q *blockQuerier) Close() error { return errors.Join(q.index.Close(), q.ChunkQuerier.Close()) }

// selectSeries returns the matching series of the block, sorted by labels, with their chunks that
// overlap the time range of hints. lastLabels is shared by all blocks of one query, so that a
// series that is in several blocks allocates its labels only once.
func (q *blockQuerier) selectSeries(
	ctx context.Context, hints *storage.SelectHints, lastLabels *labels.Labels, matchers []*labels.Matcher,
) storage.ChunkSeriesSet {
	if q.files == nil {
		return selectFiltered(ctx, q, true, *hints, matchers)
	}

	p, err := Postings(ctx, q.index, matchers)
	if err != nil {
		return storage.ErrChunkSeriesSet(err)
	}
	set := &blockSeriesSet{querier: q, postings: p, mint: hints.Start, maxt: hints.End, lastLabels: lastLabels}
	switch {
	case hints.ShardCount == 0:
	case cachedShards%hints.ShardCount == 0:
		set.hashes = q.files.hashes()
		set.shardIndex, set.shardCount = hints.ShardIndex, hints.ShardCount
	default:
		set.postings = q.index.ShardedPostings(p, hints.ShardIndex, hints.ShardCount)
	}
	return set
}

// blockSeriesSet is a storage.ChunkSeriesSet over the series of one local block.
type blockSeriesSet struct {
	querier    *blockQuerier
	postings   index.Postings
	mint, maxt int64

	hashes                 *hashCache // nil if postings needs no filtering by shard
	shardIndex, shardCount uint64

	// lastLabels holds the labels that any set of the same Select returned last. The next series
	// usually has the same labels, and then shares them instead of allocating a copy.
	lastLabels *labels.Labels
	scratch    labels.ScratchBuilder
	symbols    []uint32
	chunks     []blockreader.Chunk
	series     slab.Of[blockSeries]
	current    *blockSeries
	err        error
}

// Next implements storage.ChunkSeriesSet.
func (s *blockSeriesSet) Next() bool {
	files := s.querier.files
	for s.err == nil && s.postings.Next() {
		if s.hashes != nil && !s.inShard(s.postings.At()) {
			continue
		}
		symbols, c, err := files.readSeries(s.symbols[:0], s.postings.At())
		s.symbols = symbols
		list := c.B
		if err == nil {
			s.chunks, err = s.overlapping(s.chunks, c)
		}
		if err != nil {
			return s.fail(err)
		}
		if len(s.chunks) == 0 {
			continue
		}

		if !files.equalLabels(symbols, *s.lastLabels) {
			*s.lastLabels = files.buildLabels(symbols, &s.scratch)
		}

		s.current = s.series.New(blockSeries{s, *s.lastLabels, list})
		return true
	}
	return false
}

// fail ends the iteration with an error about the current series. It returns false.
func (s *blockSeriesSet) fail(err error) bool {
	s.err = fmt.Errorf("read series %d of block %s: %w", s.postings.At(), s.querier.block, err)
	return false
}

// overlapping decodes the chunk list at c, and returns the chunks that overlap the queried time
// range. It reuses buf for the result.
func (s *blockSeriesSet) overlapping(buf []blockreader.Chunk, c blockreader.Cursor) ([]blockreader.Chunk, error) {
	all, ok := c.Chunks(buf[:0])
	if !ok {
		return nil, c.Err
	}
	kept := all[:0]
	for i := range all {
		if all[i].MaxTime >= s.mint && all[i].MinTime <= s.maxt {
			kept = append(kept, all[i])
		}
	}
	return kept, nil
}

func (s *blockSeriesSet) At() storage.ChunkSeries           { return s.current }
func (s *blockSeriesSet) Err() error                        { return errors.Join(s.err, s.postings.Err()) }
func (s *blockSeriesSet) Warnings() annotations.Annotations { return nil }

// blockSeries is one series of a local block. Iterator decodes the chunk list a second time, which
// is cheaper than storing the decoded list.
type blockSeries struct {
	set       *blockSeriesSet
	labels    labels.Labels
	chunkList []byte // encoded chunk list in the mapped index
}

func (s *blockSeries) Labels() labels.Labels { return s.labels }

func (s *blockSeries) Iterator(reuse chunks.Iterator) chunks.Iterator {
	it, ok := reuse.(*blockChunkIterator)
	if !ok {
		it = &blockChunkIterator{}
	}
	it.block, it.next = s.set.querier, 0
	it.chunks, it.err = s.set.overlapping(it.chunks, blockreader.Cursor{B: s.chunkList})
	return it
}

// blockChunkIterator iterates over the chunks of one series in a local block.
type blockChunkIterator struct {
	block   *blockQuerier
	chunks  []blockreader.Chunk
	next    int
	floats  slab.Of[chunkenc.XORChunk] // XOR is the most common encoding
	current chunks.Meta
	err     error
}

func (c *blockChunkIterator) At() chunks.Meta { return c.current }
func (c *blockChunkIterator) Err() error      { return c.err }

// Next implements chunks.Iterator.
func (c *blockChunkIterator) Next() bool {
	if c.err != nil || c.next == len(c.chunks) {
		return false
	}

	at := &c.chunks[c.next]
	c.current = chunks.Meta{
		//nolint:gosec // Both were read as 32-bit values.
		Ref:     chunks.ChunkRef(chunks.NewBlockChunkRef(uint64(at.Segment-1), uint64(at.Offset))),
		MinTime: at.MinTime, MaxTime: at.MaxTime,
	}
	if c.current.Chunk, c.err = c.read(at); c.err != nil {
		c.err = fmt.Errorf("read chunk at offset %d in segment %d of block %s: %w",
			at.Offset, at.Segment, c.block.block, c.err)
	}
	c.next++
	return c.err == nil
}

// read returns a chunk whose data points into the block's memory-mapped segment file.
func (c *blockChunkIterator) read(at *blockreader.Chunk) (chunkenc.Chunk, error) {
	enc, data, err := c.block.files.readChunk(at)
	if err != nil {
		return nil, err
	}
	if enc != chunkenc.EncXOR {
		return chunkenc.FromData(enc, data)
	}
	chunk := c.floats.New(chunkenc.XORChunk{})
	chunk.Reset(data)
	return chunk, nil
}
