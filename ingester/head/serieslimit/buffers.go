package serieslimit

import (
	"context"
	"errors"
	"math"
	"math/rand/v2"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/prometheus/prometheus/tsdb/index"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

const (
	// sampledSeries is the mean number of series from which OpenChunkBytes extrapolates. Clients cannot
	// predict the choice.
	sampledSeries = 1024
	// ChunkRefBytes is the memory that a head keeps for each chunk on disk.
	ChunkRefBytes = 56
)

// SampleBudget returns the memory in bytes that the tenant's buffered histogram samples may use in
// addition to its series. It is 0 if there is no limit.
func (l *Limiter) SampleBudget() int64 {
	if l.perTenant <= 0 || l.perTenant > math.MaxInt/(4*bytesPerSeries) {
		return l.memory.SampleBudget()
	}
	return bytesPerSeries * max(int64(l.perTenant), int64(l.head.NumSeries()))
}

// OpenChunkBytes estimates the size of the open histogram chunks. No commit may run during the call.
func (l *Limiter) OpenChunkBytes() (bytes int64, err error) {
	series, err := l.head.Index()
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, series.Close()) }()
	reader, err := l.head.Chunks()
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, reader.Close()) }()
	name, value := index.AllPostingsKey()
	postings, err := series.Postings(context.Background(), name, value)
	if err != nil {
		return 0, err
	}

	var builder labels.ScratchBuilder
	var metas []chunks.Meta
	weight := 1 + int64(l.head.NumSeries())/sampledSeries
	for postings.Next() {
		if rand.Int64N(weight) != 0 {
			continue
		}
		var chunk chunkenc.Chunk
		err := series.Series(postings.At(), &builder, &metas)
		if err == nil && len(metas) > 0 {
			chunk, _, err = reader.ChunkOrIterable(metas[len(metas)-1])
		}
		if err != nil && !errors.Is(err, storage.ErrNotFound) { // A head compaction can remove series and chunks.
			return 0, err
		}
		if chunk != nil && chunk.Encoding() != chunkenc.EncXOR && chunk.Encoding() != chunkenc.EncXOR2 {
			bytes += weight * int64(len(chunk.Bytes()))
		}
	}
	return bytes, postings.Err()
}

// OOOHistograms bounds the memory of the out-of-order histograms in a head. The zero value is empty. It
// is not safe for concurrent use.
type OOOHistograms struct {
	Bytes int64

	series map[storage.SeriesRef]oooSeries
}

// oooSeries describes the out-of-order histograms of a series. The head keeps the most recent ones
// uncompressed, and a query extends them in place to the union of their buckets.
type oooSeries struct {
	samples            int64
	widest             int64 // most elements in one sample
	positive, negative bucketRange
}

// Add counts a histogram that was appended out of order.
func (o *OOOHistograms) Add(ref storage.SeriesRef, h *ingesterapi.Histogram) {
	s := o.series[ref]
	o.Bytes -= s.bytes()
	s.samples++
	s.widest = max(s.widest, int64(h.Elements()))
	if h.H != nil {
		s.positive.cover(h.H.PositiveSpans)
		s.negative.cover(h.H.NegativeSpans)
	} else {
		s.positive.cover(h.FH.PositiveSpans)
		s.negative.cover(h.FH.NegativeSpans)
	}
	o.Bytes += s.bytes()

	if o.series == nil {
		o.series = map[storage.SeriesRef]oooSeries{}
	}
	o.series[ref] = s
}

func (s *oooSeries) bytes() int64 {
	buffered := min(s.samples, tsdb.DefaultOutOfOrderCapMax)
	union := min(buffered*s.widest, s.positive.to-s.positive.from+s.negative.to-s.negative.from)
	// On disk, each sample can become a chunk.
	return buffered*(256+8*max(s.widest, union)) + s.samples*ChunkRefBytes
}

// bucketRange is a half-open range of bucket indexes.
type bucketRange struct{ from, to int64 }

func (r *bucketRange) cover(spans []histogram.Span) {
	var end int64
	for _, s := range spans {
		start := end + int64(s.Offset)
		end = start + int64(s.Length)
		if r.from == r.to {
			r.from, r.to = start, end
		}
		r.from, r.to = min(r.from, start), max(r.to, end)
	}
}
