package reader

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"sync"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/prometheus/prometheus/util/annotations"

	"github.com/duramendb/duramen/chunkstore/cache"
	"github.com/duramendb/duramen/chunkstore/codec/packchunk"
	"github.com/duramendb/duramen/chunkstore/codec/samplemerge"
	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/chunkstore/seriesindex"
	"github.com/duramendb/duramen/internal/slab"
	"github.com/duramendb/duramen/tenant/budget/readcost"
)

// blockSet is a storage.ChunkSeriesSet over the matching series of one block.
type blockSet struct {
	b      *blockSelection
	cursor cursor
	series slab.Of[blockSeries]

	next int // Index of the next series.
	at   int // Index in b.picked of the page that holds the next series.
	// position is the position of the next series in the block's sorted output. It can exceed next,
	// because series with identical labels are returned as one series but counted individually.
	position int
	current  storage.ChunkSeries
	err      error
}

func (s *blockSet) At() storage.ChunkSeries { return s.current }

func (s *blockSet) Err() error { return s.err }

func (s *blockSet) Warnings() annotations.Annotations { return nil }

func (s *blockSet) Next() bool {
	limit := s.b.sel.hints.Limit
	if s.err != nil || limit > 0 && s.next >= limit {
		return false
	}
	if s.b.sorted != nil {
		return s.nextSorted()
	}
	if s.next >= s.b.count {
		return false
	}

	for s.at+1 < len(s.b.picked) && s.b.picked[s.at+1].first <= s.next {
		s.at++
	}
	lset, err := s.labels()
	if err != nil {
		s.err = err
		return false
	}
	s.current = s.series.New(blockSeries{s.b, s.next, lset})
	s.next++
	return true
}

func (s *blockSet) labels() (lset labels.Labels, err error) {
	p := &s.b.picked[s.at]
	if p.page == nil { // The page must be read again, in a batch with the following pages.
		defer readcost.Of(s.b.sel.ctx).Wait(readcost.BlocksReady)()
		if err := s.b.sel.s.resume(s.b.sel.ctx); err != nil {
			return lset, err
		}
	}

	page, err := s.cursor.page(s.b.sel.ctx, s.at)
	if err != nil {
		return lset, err
	}

	defer func() { err = s.b.pages.wrapError(err) }()
	defer recoverDecodePanic(&err)
	return s.b.sel.recent.get(page, int(p.series[s.next-p.first])), nil
}

func (s *blockSet) nextSorted() bool {
	if s.next >= len(s.b.sorted) {
		return false
	}
	sorted := s.b.sorted[s.next]
	s.next++
	series := make([]storage.ChunkSeries, len(sorted.ordinals))
	for i := range series {
		series[i] = &blockSeries{s.b, s.position, sorted.lset}
		s.position++
	}
	s.current = samplemerge.ChunkSeries(series...)
	return true
}

// blockSeries is a storage.ChunkSeries for one series of a block.
type blockSeries struct {
	b       *blockSelection
	ordinal int // Position of the series in the output order of its blockSet.
	lset    labels.Labels
}

func (s *blockSeries) Labels() labels.Labels { return s.lset }

func (s *blockSeries) Iterator(reuse chunks.Iterator) chunks.Iterator {
	it, ok := reuse.(*blockChunks)
	if !ok {
		it = &blockChunks{}
	}
	*it = blockChunks{s: s, metas: it.metas[:0]}
	return it
}

// blockChunks iterates in time order over the chunks of one series in one block. It skips chunks
// outside the query's time range. The first call to Next loads the chunks.
type blockChunks struct {
	s      *blockSeries
	loaded bool
	metas  []chunks.Meta
	next   int // Index in metas.
	err    error
}

func (c *blockChunks) Err() error { return c.err }

func (c *blockChunks) At() chunks.Meta { return c.metas[c.next-1] }

func (c *blockChunks) Next() bool {
	if !c.loaded && c.s.b.sel.readsChunks() {
		c.loaded, c.err = true, c.load()
	}
	if c.err != nil || c.next == len(c.metas) {
		return false
	}
	c.next++
	return true
}

// load reads the chunks into c.metas, and merges them if they overlap.
func (c *blockChunks) load() (err error) {
	b := c.s.b
	if c.metas, err = b.chunks(c.metas, c.s.ordinal); err != nil || inOrder(c.metas) {
		return err
	}
	merged := samplemerge.ChunkSeries(splitOverlaps(c.metas)...)
	if c.metas, err = storage.ExpandChunks(merged.Iterator(nil)); err != nil {
		return objectError(b.pages.tenant, b.pages.id, "chunks", fmt.Errorf("%w: %w", ErrCorrupt, err))
	}
	return nil
}

// chunks appends copies of one series' chunks to dst. ordinal is the position of the series among
// the block's matching series. A chunk that fails validation is fetched once more, bypassing the
// cache.
func (b *blockSelection) chunks(dst []chunks.Meta, ordinal int) ([]chunks.Meta, error) {
	if b.sel.s.closed {
		return nil, ErrClosed
	}

	win, err := b.prefetcher.series(ordinal)
	if err != nil {
		return nil, err
	}

	refs, size := win.chunks(ordinal), int64(0)
	for _, ref := range refs {
		size += joinedSize(ref)
	}
	buf := make([]byte, 0, size)
	decode := func(ref seriesindex.Chunk, record []byte) (chunkenc.Chunk, error) {
		begin := len(buf)
		data, enc, err := decodeRecord(record)
		if err == nil {
			buf, enc, err = b.appendChunk(buf, win.lists, enc, data)
		}
		if err == nil && b.pages.reliableTimes {
			err = checkFirstSample(ref, enc, buf[begin:])
		}
		if err != nil {
			return nil, err
		}
		if b.pages.rollup && enc == rollup.Encoding {
			return rollup.NewChunk(buf[begin:len(buf):len(buf)]), nil
		}
		return b.sel.newChunk(enc, buf[begin:len(buf):len(buf)])
	}

	for _, ref := range refs {
		chunk, err := decode(ref, win.bytes(ref))
		if err != nil {
			b.sel.s.l.metrics.refetches.Inc()
			span := cache.Span{Offset: int64(ref.Offset), Length: int64(ref.Length)}
			chunk, err = readChecked(b.sel.ctx, b.pages, b.segment(ref.Segment), span, nil, true,
				func(record []byte) (chunkenc.Chunk, error) { return decode(ref, record) })
		}
		if err != nil {
			return nil, fmt.Errorf("read chunk at byte %d of the chunk file: %w", ref.Offset, err)
		}
		dst = append(dst, chunks.Meta{
			Ref:     chunks.ChunkRef(chunks.NewBlockChunkRef(uint64(ref.Segment), uint64(ref.Offset))),
			MinTime: ref.MinTime, MaxTime: ref.MaxTime, Chunk: chunk,
		})
	}

	b.sel.s.l.metrics.chunkBytes.Add(float64(size))
	return dst, nil
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// decodeRecord verifies the chunk record at the start of buf and returns its data and encoding. The
// data aliases buf. A record consists of a uvarint length, one encoding byte, the data, and a
// CRC-32C of the encoding and data. Bytes after the record are ignored.
func decodeRecord(buf []byte) (data []byte, enc chunkenc.Encoding, err error) {
	length, n := binary.Uvarint(buf[:min(len(buf), chunks.MaxChunkLengthFieldSize)])
	if n <= 0 || length > uint64(len(buf)) {
		return nil, 0, fmt.Errorf("%w: invalid chunk length", ErrCorrupt)
	}

	dataStart := n + chunks.ChunkEncodingSize
	dataEnd := dataStart + int(length)
	if len(buf) < dataEnd+crc32.Size {
		return nil, 0, fmt.Errorf("%w: chunk record is truncated", ErrCorrupt)
	}
	if crc32.Checksum(buf[n:dataEnd], castagnoli) != binary.BigEndian.Uint32(buf[dataEnd:]) {
		return nil, 0, fmt.Errorf("%w: chunk checksum mismatch", ErrCorrupt)
	}
	return buf[dataStart:dataEnd:dataEnd], chunkenc.Encoding(buf[n]), nil
}

// checkFirstSample returns ErrCorrupt if a float chunk starts outside its time range in the index. A
// chunk of another block has a valid checksum. Histogram chunks are not checked, because their first
// timestamp follows the bucket layout, which is expensive to decode.
func checkFirstSample(ref seriesindex.Chunk, enc chunkenc.Encoding, data []byte) error {
	t, known := firstTimestamp(enc, data)
	if known && !ref.Overlaps(t, t) {
		return fmt.Errorf("%w: chunk starts at %d, but its range in the index is %d to %d",
			ErrCorrupt, t, ref.MinTime, ref.MaxTime)
	}
	return nil
}

// firstTimestamp reads the start of a float chunk. It returns false for other chunks and for a corrupt header,
// which the decoder reports.
func firstTimestamp(enc chunkenc.Encoding, data []byte) (t int64, known bool) {
	header := 2 // The sample count.
	switch enc {
	case chunkenc.EncXOR:
	case chunkenc.EncXOR2:
		header++ // The start timestamp flags.
	case packchunk.Encoding:
		_, t, err := packchunk.Header(data)
		return t, err == nil
	default:
		return 0, false
	}
	t, n := binary.Varint(data[min(header, len(data)):])
	return t, n > 0
}

// newChunk wraps data in a chunk. It returns ErrCorrupt if the encoding is unknown or data is too
// short for the chunk header.
func (sel *selection) newChunk(enc chunkenc.Encoding, data []byte) (c chunkenc.Chunk, err error) {
	defer recoverDecodePanic(&err)
	if enc == chunkenc.EncXOR {
		c = sel.floatChunks.New(chunkenc.XORChunk{})
		c.Reset(data)
	} else if c, err = packchunk.FromData(enc, data); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	_ = c.NumSamples() // Panics if the header is truncated.
	return c, nil
}

// recentLabels lets equal series from different blocks share one copy of their labels. A merge
// reads equal series from all blocks consecutively, so a small cache of recent label sets is
// enough. It is not safe for concurrent use.
type recentLabels struct {
	entries [128]struct {
		hash   uint64
		labels labels.Labels
	}
	scratch labels.ScratchBuilder
}

// get returns the labels of series i of a page.
func (r *recentLabels) get(page *seriesindex.Page, i int) labels.Labels {
	hash := page.Hash(i)
	entry := &r.entries[hash%uint64(len(r.entries))]
	if entry.hash != hash || !page.HasLabels(i, entry.labels) {
		entry.hash, entry.labels = hash, page.Labels(i, &r.scratch)
	}
	return entry.labels
}

// allLabels interns label sets, so that a series that occurs in several blocks needs only one copy
// of its labels. It never evicts a label set, so the series may arrive in any order. It is safe for
// concurrent use.
type allLabels struct {
	mu    sync.Mutex
	known map[uint64]labels.Labels
}

// intern deduplicates label sets. It returns a previously seen label set that equals lset. If there
// is none, it stores and returns lset, with isNew set to true. The "hash" argument is the hash of
// the series' labels without the block's external labels.
func (a *allLabels) intern(hash uint64, lset labels.Labels) (shared labels.Labels, isNew bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if known, ok := a.known[hash]; ok && labels.Equal(known, lset) {
		return known, false
	}
	if a.known == nil {
		a.known = map[uint64]labels.Labels{}
	}
	a.known[hash] = lset
	return lset, true
}
