package chunkdigest

import (
	"slices"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/prometheus/prometheus/util/annotations"
)

const (
	// maxRetainedBytes bounds the memory of a retainedSet, because the limits of a query do not count it. A
	// stream from a remote ingester buffers as much.
	maxRetainedBytes = 384 << 10
	// These constants estimate the memory of a series and of a chunk, without their encoded bytes.
	seriesBytes, chunkBytes = 48, 96
)

// retainedSet keeps the series that a digest has read, so that a small selection needs no second pass. It is
// a storage.ChunkSeriesSet after a call of sort. The zero value is ready to use.
type retainedSet struct {
	// dropped is true if the set keeps nothing, because the series are not needed or are too large.
	dropped bool

	series []retainedSeries
	chunks []chunks.Meta // the chunks of all series
	bytes  int
	next   int
}

// retainedSeries has the chunks from index from up to index to of its set.
type retainedSeries struct {
	set      *retainedSet
	labels   labels.Labels
	from, to int
}

func (s *retainedSet) addSeries(lset labels.Labels) {
	if s.reserve(seriesBytes + int(lset.ByteSize())) { //nolint:gosec // Labels are far smaller than 2 GiB.
		s.series = append(s.series, retainedSeries{s, lset, len(s.chunks), len(s.chunks)})
	}
}

// addChunk adds a chunk to the last series.
func (s *retainedSet) addChunk(m chunks.Meta) {
	if s.reserve(chunkBytes + len(m.Chunk.Bytes())) {
		s.chunks = append(s.chunks, m)
		s.series[len(s.series)-1].to++
	}
}

// reserve reports whether the set can keep further bytes. If not, the set drops all series.
func (s *retainedSet) reserve(bytes int) bool {
	if s.bytes += bytes; s.dropped || s.bytes > maxRetainedBytes {
		*s = retainedSet{dropped: true}
	}
	return !s.dropped
}

func (s *retainedSet) sort() {
	slices.SortFunc(s.series, func(a, b retainedSeries) int { return labels.Compare(a.labels, b.labels) })
}

func (s *retainedSet) Next() bool {
	s.next++
	return s.next <= len(s.series)
}

func (s *retainedSet) At() storage.ChunkSeries         { return &s.series[s.next-1] }
func (*retainedSet) Err() error                        { return nil }
func (*retainedSet) Warnings() annotations.Annotations { return nil }

func (s *retainedSeries) Labels() labels.Labels { return s.labels }

func (s *retainedSeries) Iterator(chunks.Iterator) chunks.Iterator {
	return storage.NewListChunkSeriesIterator(s.set.chunks[s.from:s.to]...)
}
