package engine

import (
	"math"

	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunks"

	"github.com/duramendb/duramen/chunkstore/codec/packchunk"
	"github.com/duramendb/duramen/internal/errkind"
)

// unpackedSet converts packed chunks to XOR chunks. The chunks of a storage.ChunkQuerier leave the process
// by remote read, whose clients know only the encodings of Prometheus.
type unpackedSet struct{ storage.ChunkSeriesSet }

func (s unpackedSet) At() storage.ChunkSeries { return unpackedSeries{s.ChunkSeriesSet.At()} }

type unpackedSeries struct{ storage.ChunkSeries }

func (s unpackedSeries) Iterator(reuse chunks.Iterator) chunks.Iterator {
	it, ok := reuse.(*unpackedChunks)
	if !ok {
		it = &unpackedChunks{}
	}
	it.source = s.ChunkSeries.Iterator(it.source)
	it.converted, it.at, it.err = it.converted[:0], 0, nil
	return it
}

type unpackedChunks struct {
	source    chunks.Iterator
	converted []chunks.Meta // replace the current chunk of source
	at        int
	err       error

	decoder packchunk.Decoder
	points  []promql.FPoint
}

func (it *unpackedChunks) Next() bool {
	if it.at++; it.at < len(it.converted) {
		return true
	}
	if it.err != nil || !it.source.Next() {
		return false
	}
	meta := it.source.At()
	it.converted, it.at = it.converted[:0], 0
	if meta.Chunk.Encoding() != packchunk.Encoding {
		it.converted = append(it.converted, meta)
		return true
	}

	var err error
	if it.points, err = it.decoder.Append(it.points[:0], meta.Chunk.Bytes(), math.MinInt64, math.MaxInt64); err == nil {
		it.converted = packchunk.EncodeXOR(it.converted, it.points)
	}
	it.err = errkind.Wrap(errkind.Corrupt, err)
	return err == nil
}

func (it *unpackedChunks) At() chunks.Meta { return it.converted[it.at] }

func (it *unpackedChunks) Err() error {
	if it.err != nil {
		return it.err
	}
	return it.source.Err()
}
