package reader

import (
	"cmp"
	"slices"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"

	"github.com/duramendb/duramen/chunkstore/codec/packchunk"
	"github.com/duramendb/duramen/internal/slab"
)

// milliseconds is a timestamp in milliseconds since the Unix epoch. The alias also stops go vet
// from mistaking Seek for io.Seeker's method.
type milliseconds = int64

// newSafeChunk wraps a histogram chunk so that corrupt data causes an error instead of a decoder
// panic. It returns float chunks unchanged, because their decoders check bounds.
func newSafeChunk(c chunkenc.Chunk) chunkenc.Chunk {
	if packchunk.HoldsFloats(c.Encoding()) {
		return c
	}
	return &safeChunk{Chunk: c, wrapErr: func(_ chunks.ChunkRef, err error) error { return err }}
}

// errorWrapper adds the location of a chunk to an error from decoding it.
type errorWrapper func(chunks.ChunkRef, error) error

// safeChunk is a chunk whose iterators convert decoder panics into errors.
type safeChunk struct {
	chunkenc.Chunk

	ref     chunks.ChunkRef
	wrapErr errorWrapper
}

// Unwrap returns the underlying chunk, for decoders that check bounds themselves.
func (c *safeChunk) Unwrap() chunkenc.Chunk { return c.Chunk }

func (c *safeChunk) Iterator(reuse chunkenc.Iterator) (it chunkenc.Iterator) {
	g, ok := reuse.(*safeIterator)
	if !ok {
		g = &safeIterator{}
	}
	g.err, g.chunk = nil, c
	defer func() {
		if p := recover(); p != nil {
			g.err, g.Iterator, it = panicError(p), chunkenc.NewNopIterator(), g
		}
	}()
	g.Iterator = c.Chunk.Iterator(g.Iterator)
	return g
}

// safeIterator is a chunkenc.Iterator that stops with an error if the wrapped iterator panics.
type safeIterator struct {
	chunkenc.Iterator

	err   error
	chunk *safeChunk
}

func (g *safeIterator) Next() (typ chunkenc.ValueType) {
	if g.err != nil {
		return chunkenc.ValNone
	}
	defer recoverDecodePanic(&g.err)
	return g.Iterator.Next()
}

func (g *safeIterator) Seek(t milliseconds) (typ chunkenc.ValueType) {
	if g.err != nil {
		return chunkenc.ValNone
	}
	defer recoverDecodePanic(&g.err)
	return g.Iterator.Seek(t)
}

// AtHistogram implements chunkenc.Iterator. If the decoder panics, it returns an empty histogram
// and Err reports the cause.
func (g *safeIterator) AtHistogram(h *histogram.Histogram) (t int64, out *histogram.Histogram) {
	out = &histogram.Histogram{}
	defer recoverDecodePanic(&g.err)
	return g.Iterator.AtHistogram(h)
}

// AtFloatHistogram implements chunkenc.Iterator. If the decoder panics, it returns an empty
// histogram and Err reports the cause.
func (g *safeIterator) AtFloatHistogram(h *histogram.FloatHistogram) (t int64, out *histogram.FloatHistogram) {
	out = &histogram.FloatHistogram{}
	defer recoverDecodePanic(&g.err)
	return g.Iterator.AtFloatHistogram(h)
}

func (g *safeIterator) Err() error {
	err := g.err
	if err == nil {
		err = g.Iterator.Err()
	}
	if err != nil {
		return g.chunk.wrapErr(g.chunk.ref, err)
	}
	return nil
}

// chunkSet wraps the series set of one block so that chunk decoding errors include the location of
// the chunk.
type chunkSet struct {
	storage.ChunkSeriesSet

	wrapErr errorWrapper
	slabs   *wrapperSlabs
}

// wrapperSlabs allocates the wrappers for all blocks of a querier. A slab keeps its latest chunks
// alive, so one slab per block would hold much memory in a query over a year.
type wrapperSlabs struct {
	series slab.Of[safeSeries]
	chunks slab.Of[safeChunk]
}

func (s *chunkSet) At() storage.ChunkSeries {
	return s.slabs.series.New(safeSeries{s.ChunkSeriesSet.At(), s})
}

type safeSeries struct {
	storage.ChunkSeries

	set *chunkSet
}

func (s *safeSeries) Iterator(reuse chunks.Iterator) chunks.Iterator {
	it, ok := reuse.(*safeChunks)
	if !ok {
		it = &safeChunks{}
	}
	it.Iterator, it.set = s.ChunkSeries.Iterator(it.Iterator), s.set
	return it
}

type safeChunks struct {
	chunks.Iterator

	set *chunkSet
}

func (c *safeChunks) At() chunks.Meta {
	meta := c.Iterator.At()
	meta.Chunk = c.set.slabs.chunks.New(safeChunk{meta.Chunk, meta.Ref, c.set.wrapErr})
	return meta
}

// inOrder reports whether each chunk starts after the previous chunk ends. This holds for blocks
// written by Duramen and current Prometheus, but not always for blocks from other tools or old
// versions.
func inOrder(metas []chunks.Meta) bool {
	for i := 1; i < len(metas); i++ {
		if metas[i].MinTime <= metas[i-1].MaxTime {
			return false
		}
	}
	return true
}

// splitOverlaps distributes the chunks of one series over as few series as possible, each with
// sorted, non-overlapping chunks. metas may be in any order.
func splitOverlaps(metas []chunks.Meta) []storage.ChunkSeries {
	sorted := slices.Clone(metas)
	slices.SortStableFunc(sorted, func(a, b chunks.Meta) int { return cmp.Compare(a.MinTime, b.MinTime) })
	var lists [][]chunks.Meta
	for _, m := range sorted {
		m.Chunk = newSafeChunk(m.Chunk)
		i := slices.IndexFunc(lists, func(list []chunks.Meta) bool { return list[len(list)-1].MaxTime < m.MinTime })
		if i < 0 {
			i, lists = len(lists), append(lists, nil)
		}
		lists[i] = append(lists[i], m)
	}

	out := make([]storage.ChunkSeries, len(lists))
	for i, list := range lists {
		out[i] = &storage.ChunkSeriesEntry{
			Lset: labels.EmptyLabels(),
			ChunkIteratorFn: func(chunks.Iterator) chunks.Iterator {
				return storage.NewListChunkSeriesIterator(list...)
			},
		}
	}
	return out
}
