package activeseries

import (
	"math"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"

	"github.com/duramendb/duramen/chunkstore/codec/xorchunk"
)

// headReader reads single series of a head. A read fails only if a head compaction has just removed the series or
// its chunk.
type headReader struct {
	head    *tsdb.Head
	index   tsdb.IndexReader // holds no resource, so it is never closed
	builder labels.ScratchBuilder
	metas   []chunks.Meta
	it      chunkenc.Iterator
}

func newHeadReader(head *tsdb.Head) (headReader, error) {
	index, err := head.Index()
	return headReader{head: head, index: index}, err
}

func (r *headReader) labels(ref storage.SeriesRef) (_ labels.Labels, ok bool) {
	err := r.index.Series(ref, &r.builder, nil)
	return r.builder.Labels(), err == nil
}

// lastSample describes the last in-order sample of a series. Its timestamp is math.MinInt64 if there is none.
func (r *headReader) lastSample(ref storage.SeriesRef) (timestamp int64, stale bool) {
	timestamp = math.MinInt64
	if r.index.Series(ref, &r.builder, &r.metas) != nil || len(r.metas) == 0 {
		return timestamp, false
	}
	reader, err := r.head.Chunks()
	if err != nil {
		return timestamp, false
	}
	defer func() { _ = reader.Close() }() // An open reader would block head compactions.
	copier, ok := reader.(tsdb.ChunkReaderWithCopy)
	if !ok {
		return timestamp, false
	}
	chunk, _, _, err := copier.ChunkOrIterableWithCopy(r.metas[len(r.metas)-1])
	if err == nil { // Prometheus' wrapper would hide the type of the chunk from the faster iterator.
		chunk, err = chunkenc.FromData(chunk.Encoding(), chunk.Bytes())
	}
	if err != nil {
		return timestamp, false
	}

	r.it = xorchunk.Iterator(chunk, r.it)
	var v float64
	for left := chunk.NumSamples(); left > 0; left-- {
		switch kind := r.it.Next(); {
		case kind == chunkenc.ValNone:
			left = 0
		case kind == chunkenc.ValFloat:
			timestamp, v = r.it.At()
		case left == 1:
			t, h := r.it.AtFloatHistogram(nil)
			timestamp, v = t, h.Sum
		}
	}
	return timestamp, value.IsStaleNaN(v)
}
