package tombstone

import (
	"context"
	"slices"

	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/prometheus/prometheus/tsdb/tombstones"

	"github.com/duramendb/duramen/chunkstore/codec/samplemerge"
)

// FilterChunks returns a view of set without the deleted samples. It passes unaffected chunks
// through, omits fully deleted chunks, and re-encodes partly deleted chunks. A series whose samples
// are all deleted is still returned, with no chunks. The set ends with an error once ctx is done, because
// matching the selectors can be slow.
func (s *Set) FilterChunks(ctx context.Context, set storage.ChunkSeriesSet) storage.ChunkSeriesSet {
	if s == nil {
		return set
	}
	return &chunkSeriesSet{ChunkSeriesSet: set, ctx: ctx, hidden: s}
}

// chunkSeriesSet wraps a storage.ChunkSeriesSet and filters out the samples that series deletion
// requests cover.
type chunkSeriesSet struct {
	storage.ChunkSeriesSet

	ctx    context.Context //nolint:containedctx // The set does not outlive the query.
	hidden *Set
	err    error
}

// Next implements storage.ChunkSeriesSet.
func (s *chunkSeriesSet) Next() bool {
	if !s.ChunkSeriesSet.Next() {
		return false
	}
	s.err = s.ctx.Err()
	return s.err == nil
}

// Err implements storage.ChunkSeriesSet.
func (s *chunkSeriesSet) Err() error {
	if s.err != nil {
		return s.err
	}
	return s.ChunkSeriesSet.Err()
}

// At implements storage.ChunkSeriesSet.
func (s *chunkSeriesSet) At() storage.ChunkSeries {
	at := s.ChunkSeriesSet.At()
	if gaps := s.hidden.Intervals(at.Labels()); len(gaps) > 0 {
		return &chunkSeries{at, gaps}
	}
	return at
}

// chunkSeries is a series without the samples in the deleted intervals.
type chunkSeries struct {
	storage.ChunkSeries

	deleted tombstones.Intervals
}

// Iterator implements storage.ChunkSeries.
func (s *chunkSeries) Iterator(reuse chunks.Iterator) chunks.Iterator {
	it, ok := reuse.(*chunkIterator)
	if !ok {
		it = &chunkIterator{}
	}
	*it = chunkIterator{chunks: s.ChunkSeries.Iterator(it.chunks), deleted: s.deleted}
	return it
}

// Cost returns the number of series that were merged into this series, and the bytes of chunk data
// that they hold in memory. Deleted samples are included. See samplemerge.Cost.
func (s *chunkSeries) Cost() (sources, held int) { return samplemerge.Cost(s.ChunkSeries) }

// chunkIterator iterates over the chunks of a series and omits the samples in the deleted
// intervals.
type chunkIterator struct {
	chunks  chunks.Iterator
	deleted tombstones.Intervals
	encoded chunks.Iterator // The re-encoded remainder of a partly deleted chunk.
	current chunks.Meta
	err     error
}

// At implements chunks.Iterator.
func (it *chunkIterator) At() chunks.Meta { return it.current }

// Err implements chunks.Iterator.
func (it *chunkIterator) Err() error { return it.err }

// Next implements chunks.Iterator.
func (it *chunkIterator) Next() bool {
	for it.err == nil {
		if it.encoded != nil {
			if it.encoded.Next() {
				it.current = it.encoded.At()
				return true
			}
			if it.err = it.encoded.Err(); it.err != nil {
				return false
			}
			it.encoded = nil
		}

		if !it.chunks.Next() {
			it.err = it.chunks.Err()
			return false
		}
		it.current = it.chunks.At()
		span := tombstones.Interval{Mint: it.current.MinTime, Maxt: it.current.MaxTime}
		switch {
		case !slices.ContainsFunc(it.deleted, func(gap tombstones.Interval) bool {
			return gap.Mint <= span.Maxt && span.Mint <= gap.Maxt
		}):
			return true
		case !span.IsSubrange(it.deleted):
			it.encoded = reencodeWithout(it.current, it.deleted)
		}
	}
	return false
}

// reencodeWithout encodes the samples of a chunk that are outside the deleted intervals into new
// chunks.
func reencodeWithout(meta chunks.Meta, deleted tombstones.Intervals) chunks.Iterator {
	encoding := chunkenc.EncXOR
	if meta.Chunk.Encoding() == chunkenc.EncXOR2 {
		encoding = chunkenc.EncXOR2
	}
	visible := &storage.SeriesEntry{SampleIteratorFn: func(chunkenc.Iterator) chunkenc.Iterator {
		return &sampleFilter{meta.Chunk.Iterator(nil), deleted}
	}}
	return storage.NewSeriesToChunkEncoderWithFloatEncoding(visible, encoding).Iterator(nil)
}

// sampleFilter is a sample iterator that skips the deleted intervals. Only Next is filtered, and
// counter reset hints are not adjusted. This is sufficient for the chunk encoder, which never seeks
// and detects counter resets itself.
type sampleFilter struct {
	chunkenc.Iterator

	deleted tombstones.Intervals // Sorted. Intervals that end before the current sample are removed.
}

// Next implements chunkenc.Iterator.
func (it *sampleFilter) Next() chunkenc.ValueType {
	for {
		typ := it.Iterator.Next()
		if typ == chunkenc.ValNone {
			return typ
		}
		t := it.AtT()
		for len(it.deleted) > 0 && it.deleted[0].Maxt < t {
			it.deleted = it.deleted[1:]
		}
		if len(it.deleted) == 0 || t < it.deleted[0].Mint {
			return typ
		}
	}
}
