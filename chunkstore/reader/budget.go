package reader

import (
	"context"

	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunks"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant"
)

// withinGroupLimit returns a set whose chunks count toward the MaxChunkBytes of the SessionGroup in ctx.
// The chunks are counted as they arrive, because each store-gateway knows only its own part.
func withinGroupLimit(ctx context.Context, set storage.ChunkSeriesSet) storage.ChunkSeriesSet {
	if g, ok := ctx.Value(sessionGroupKey{}).(*SessionGroup); ok && g.MaxChunkBytes > 0 {
		return countedSet{set, g}
	}
	return set
}

// ResetChunkBytes restarts the count for MaxChunkBytes, before a query reads its chunks again.
func (g *SessionGroup) ResetChunkBytes() { g.chunkBytes.Store(0) }

type countedSet struct {
	storage.ChunkSeriesSet

	group *SessionGroup
}

func (s countedSet) At() storage.ChunkSeries { return &countedSeries{s.ChunkSeriesSet.At(), s.group} }

type countedSeries struct {
	storage.ChunkSeries

	group *SessionGroup // nil after the first iterator, so that each chunk counts once
}

func (s *countedSeries) Iterator(reuse chunks.Iterator) chunks.Iterator {
	it, ok := reuse.(*countedChunks)
	if !ok {
		it = &countedChunks{}
	}
	*it = countedChunks{Iterator: s.ChunkSeries.Iterator(it.Iterator), group: s.group}
	s.group = nil
	return it
}

type countedChunks struct {
	chunks.Iterator

	group *SessionGroup
	err   error
}

func (c *countedChunks) Next() bool {
	if c.err != nil || !c.Iterator.Next() {
		return false
	}
	if c.group == nil {
		return true
	}
	if total := c.group.chunkBytes.Add(int64(len(c.At().Chunk.Bytes()))); total > c.group.MaxChunkBytes {
		c.err = errkind.New(errkind.Unprocessable,
			"query reads at least %d bytes of chunks from blocks, but the smallest limit of its tenants is %d "+
				"(max_fetched_chunk_bytes_per_query): select fewer series or a shorter time range, or %s",
			total, c.group.MaxChunkBytes, tenant.RaiseHint)
	}
	return c.err == nil
}

func (c *countedChunks) Err() error {
	if c.err != nil {
		return c.err
	}
	return c.Iterator.Err()
}
