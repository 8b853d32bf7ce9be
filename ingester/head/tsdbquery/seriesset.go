package tsdbquery

import (
	"errors"
	"fmt"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/prometheus/prometheus/util/annotations"

	"github.com/duramendb/duramen/chunkstore/block/blockreader"
	"github.com/duramendb/duramen/chunkstore/codec/samplemerge"
	"github.com/duramendb/duramen/internal/slab"
)

// seriesSet is a storage.ChunkSeriesSet over the rows of a selector. It returns the series that have a chunk in
// [mint, maxt].
type seriesSet struct {
	rows       *rowReader
	mint, maxt int64

	// lastLabels holds the labels that any set of the same Select returned last. If the sets are merged, the next
	// series usually has the same labels, and then shares them instead of allocating a copy.
	lastLabels *labels.Labels

	headChunks  []chunks.Meta
	blockChunks []blockreader.Chunk
	positions   []chunkPosition
	parts       []storage.ChunkSeries

	series     slab.Of[sourceSeries]
	chunkLists slab.Of[chunkPosition]
	partLists  slab.Of[storage.ChunkSeries]

	current storage.ChunkSeries
	err     error
}

// chunkPosition describes a chunk that has not been read. Unlike a chunks.Meta, it holds no pointer.
type chunkPosition struct {
	ref        chunks.ChunkRef
	mint, maxt int64
}

// Next implements storage.ChunkSeriesSet.
func (s *seriesSet) Next() bool {
	for s.err == nil {
		var row []storage.SeriesRef
		if row, s.err = s.rows.next(); row == nil {
			break
		}
		s.parts = s.parts[:0]
		for i, ref := range row {
			if ref != 0 && s.err == nil {
				s.err = s.addPart(s.rows.sources[i], ref)
			}
		}
		switch {
		case s.err != nil || len(s.parts) == 0:
			continue
		case len(s.parts) == 1:
			s.current = s.parts[0]
		default:
			s.current = samplemerge.ChunkSeries(s.partLists.Clone(s.parts)...)
		}
		return true
	}
	return false
}

// addPart appends the series of one source to s.parts, if it has a chunk in the time range.
func (s *seriesSet) addPart(from *source, ref storage.SeriesRef) error {
	list := s.positions[:0]
	add := func(at chunkPosition) {
		if at.maxt >= s.mint && at.mint <= s.maxt {
			list = append(list, at)
		}
	}

	if from.head != nil {
		if err := from.Series(ref, &from.scratch, &s.headChunks); errors.Is(err, storage.ErrNotFound) {
			return nil
		} else if err != nil {
			return fmt.Errorf("read series %d of the head: %w", ref, err)
		}
		for i := range s.headChunks {
			add(chunkPosition{s.headChunks[i].Ref, s.headChunks[i].MinTime, s.headChunks[i].MaxTime})
		}
		*s.lastLabels = from.scratch.Labels()
	} else {
		if err := s.readBlockChunks(from, ref); err != nil {
			return from.seriesError(ref, err)
		}
		for _, c := range s.blockChunks {
			//nolint:gosec // Both were read as 32-bit values.
			ref := chunks.NewBlockChunkRef(uint64(c.Segment-1), uint64(c.Offset))
			add(chunkPosition{chunks.ChunkRef(ref), c.MinTime, c.MaxTime})
		}
		// The head comes first, and has the labels even if it has no chunk in the time range.
		if len(list) > 0 && len(s.parts) == 0 && !from.files.equalLabels(from.symbols, *s.lastLabels) {
			*s.lastLabels = from.files.buildLabels(from.symbols, &from.scratch)
		}
	}

	if s.positions = list; len(list) > 0 {
		s.parts = append(s.parts, s.series.New(sourceSeries{from, *s.lastLabels, s.chunkLists.Clone(list)}))
	}
	return nil
}

// readBlockChunks sets s.blockChunks and from.symbols to those of a series.
func (s *seriesSet) readBlockChunks(from *source, ref storage.SeriesRef) (err error) {
	var list blockreader.Cursor
	if from.symbols, list, err = from.files.readSeries(from.symbols[:0], ref); err != nil {
		return err
	}
	s.blockChunks, _ = list.Chunks(s.blockChunks[:0])
	return list.Err
}

func (s *seriesSet) At() storage.ChunkSeries           { return s.current }
func (s *seriesSet) Err() error                        { return s.err }
func (s *seriesSet) Warnings() annotations.Annotations { return nil }

// sourceSeries is one series of one source.
type sourceSeries struct {
	source *source
	labels labels.Labels
	chunks []chunkPosition
}

func (s *sourceSeries) Labels() labels.Labels { return s.labels }

func (s *sourceSeries) Iterator(reuse chunks.Iterator) chunks.Iterator {
	it, ok := reuse.(*chunkIterator)
	if !ok {
		it = &chunkIterator{}
	}
	it.source, it.rest, it.err = s.source, s.chunks, nil
	return it
}

// chunkIterator reads the chunks of a sourceSeries.
type chunkIterator struct {
	source  *source
	rest    []chunkPosition
	floats  slab.Of[chunkenc.XORChunk] // XOR is the most common encoding
	current chunks.Meta
	err     error
}

func (c *chunkIterator) At() chunks.Meta { return c.current }
func (c *chunkIterator) Err() error      { return c.err }

// Next implements chunks.Iterator.
func (c *chunkIterator) Next() bool {
	if c.err != nil || len(c.rest) == 0 {
		return false
	}
	at := c.rest[0]
	c.current, c.rest = chunks.Meta{Ref: at.ref, MinTime: at.mint, MaxTime: at.maxt}, c.rest[1:]
	if c.source.head != nil {
		c.err = c.readHead(&c.current)
	} else {
		c.err = c.readBlock(&c.current)
	}
	return c.err == nil
}

// readHead sets the chunk of m. The open chunk of a series is copied, and only then gets its last timestamp.
func (c *chunkIterator) readHead(m *chunks.Meta) (err error) {
	if m.Chunk, _, m.MaxTime, err = c.source.headChunks.ChunkOrIterableWithCopy(*m); err == nil {
		// Prometheus' wrapper would lock the series, only to apply isolation.
		m.Chunk, err = c.newChunk(m.Chunk.Encoding(), m.Chunk.Bytes())
	}
	if err != nil {
		return fmt.Errorf("read chunk %d of the head: %w", m.Ref, err)
	}
	return nil
}

// readBlock sets the chunk of m. Its data points into the block's memory-mapped segment file.
func (c *chunkIterator) readBlock(m *chunks.Meta) error {
	segment, offset := chunks.BlockChunkRef(m.Ref).Unpack()
	enc, data, err := c.source.files.readChunk(&blockreader.Chunk{Segment: segment + 1, Offset: int64(offset)})
	if err == nil {
		m.Chunk, err = c.newChunk(enc, data)
	}
	if err != nil {
		return fmt.Errorf("read chunk at offset %d in segment %d of block %s: %w",
			offset, segment+1, c.source.block, err)
	}
	return nil
}

func (c *chunkIterator) newChunk(enc chunkenc.Encoding, data []byte) (chunkenc.Chunk, error) {
	if enc != chunkenc.EncXOR {
		return chunkenc.FromData(enc, data)
	}
	chunk := c.floats.Zero()
	chunk.Reset(data)
	return chunk, nil
}
