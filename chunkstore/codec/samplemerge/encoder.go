package samplemerge

import (
	"slices"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"

	"github.com/duramendb/duramen/chunkstore/codec/packchunk"
	"github.com/duramendb/duramen/chunkstore/codec/xorchunk"
)

// encode returns an iterator over non-overlapping chunks with the samples of s in [mint, maxt].
func encode(s storage.ChunkSeries, mint, maxt int64, reuse chunks.Iterator) chunks.Iterator {
	e, ok := reuse.(*encoder)
	if !ok {
		e = &encoder{}
	}
	e.runs, e.err = e.lister.Append(e.runs[:0], s)
	e.next, e.mint, e.maxt, e.encoded = 0, mint, maxt, nil
	return e
}

// encoder is a chunks.Iterator over a merged series. It passes existing chunks through where
// possible. It encodes new chunks if source chunks must be merged or trimmed to [mint, maxt]. It
// also re-encodes a histogram chunk that follows a different sample after the merge, because the
// chunk's counter reset hint is then invalid.
type encoder struct {
	lister     Lister
	runs       []Run
	next       int // Index of the next run.
	mint, maxt int64
	encoded    chunks.Iterator // Remaining chunks of a re-encoded run.
	current    chunks.Meta
	err        error

	// These are reused by encodeFloats.
	xor    xorchunk.Decoder
	packed *packchunk.Decoder
	points []promql.FPoint
	metas  []chunks.Meta
}

// At returns the current chunk.
func (e *encoder) At() chunks.Meta { return e.current }

// Err returns the first error from any source or from encoding.
func (e *encoder) Err() error { return e.err }

// Next advances to the next chunk. Chunks are returned in time order and do not overlap.
func (e *encoder) Next() bool {
	for e.err == nil {
		if e.encoded != nil {
			if e.encoded.Next() {
				e.current = e.encoded.At()
				return true
			}
			e.err, e.encoded = e.encoded.Err(), nil
			continue
		}

		if e.next == len(e.runs) {
			return false
		}
		r := e.runs[e.next]
		e.next++
		switch {
		case r.MaxTime < e.mint || r.MinTime > e.maxt:
		case r.Chunk != nil && e.mint <= r.MinTime && r.MaxTime <= e.maxt && (r.follows || !startsWithReset(r.Chunk)):
			e.current = r.Meta
			return true
		case e.encodeFloats(&r):
		default:
			e.encoded = storage.NewSeriesToChunkEncoder(&storage.SeriesEntry{
				SampleIteratorFn: func(chunkenc.Iterator) chunkenc.Iterator {
					return &runIterator{runs: []Run{r}, mint: e.mint, maxt: e.maxt}
				},
			}).Iterator(nil)
		}
	}
	return false
}

// samplesPerChunk is the number of samples at which storage.NewSeriesToChunkEncoder starts a new chunk.
const samplesPerChunk = 120

// encodeFloats sets e.encoded as storage.NewSeriesToChunkEncoder would, if r is a single XOR or packed chunk. It
// returns false for other runs, and for a corrupt chunk, whose iterator describes the error.
func (e *encoder) encodeFloats(r *Run) bool {
	c, mint, maxt := r.Single()
	mint, maxt = max(mint, e.mint), min(maxt, e.maxt)
	var err error
	switch {
	case c != nil && c.Encoding() == packchunk.Encoding:
		if e.packed == nil {
			e.packed = &packchunk.Decoder{}
		}
		e.points, err = e.packed.Append(e.points[:0], c.Bytes(), mint, maxt)
	case c != nil && c.Encoding() == chunkenc.EncXOR:
		e.points, err = e.xor.Append(e.points[:0], c.Bytes())
		e.points = slices.DeleteFunc(e.points, func(p promql.FPoint) bool { return p.T < mint || p.T > maxt })
	default:
		return false
	}
	if err != nil {
		return false
	}

	e.metas = e.metas[:0]
	for part := range slices.Chunk(e.points, samplesPerChunk) {
		e.metas = append(e.metas, xorchunk.Encode(part))
	}
	e.encoded = storage.NewListChunkSeriesIterator(e.metas...)
	return true
}

// startsWithReset reports whether the first sample of c is a histogram with the hint CounterReset.
func startsWithReset(c chunkenc.Chunk) bool {
	if packchunk.HoldsFloats(c.Encoding()) {
		return false
	}

	it := c.Iterator(nil)
	if it.Next() == chunkenc.ValNone {
		return false
	}
	_, h := it.AtFloatHistogram(nil)
	return h.CounterResetHint == histogram.CounterReset
}
