package serieslimit

import (
	"errors"
	"slices"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// MergedBytes predicts the HistogramBytes of a series after an in-order append of s. A chunk holds the
// union of the buckets of its samples. The result is too high if the TSDB starts a new chunk instead.
//
// MergedBytes reads the series' last chunk, so it is slow and does not see uncommitted samples.
func (l *Limiter) MergedBytes(ref storage.SeriesRef, s *ingesterapi.Histogram) (int, error) {
	last, err := l.lastLayout(ref, s.T)
	next := s.FH
	if next == nil {
		next = s.H.ToFloat(nil)
	}
	if last == nil || last.Schema != next.Schema {
		return HistogramBytes(nil, next), err
	}
	n := len(next.CustomValues) + mergedElements(last.PositiveSpans, next.PositiveSpans) +
		mergedElements(last.NegativeSpans, next.NegativeSpans)
	return elementsToBytes(n), err
}

// lastLayout returns the chunkLayout of a series' last chunk. It returns nil if the series has no chunk,
// or if that chunk starts after t.
func (l *Limiter) lastLayout(ref storage.SeriesRef, t int64) (_ *histogram.FloatHistogram, err error) {
	index, err := l.head.Index()
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, index.Close()) }()
	reader, err := l.head.Chunks()
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, reader.Close()) }()

	var metas []chunks.Meta
	var chunk chunkenc.Chunk
	err = index.Series(ref, &labels.ScratchBuilder{}, &metas)
	if n := len(metas); n > 0 && metas[n-1].MinTime <= t {
		chunk, _, err = reader.ChunkOrIterable(metas[n-1])
	}
	if errors.Is(err, storage.ErrNotFound) { // The series is new, or a head compaction has removed the chunk.
		return nil, nil
	}
	if err != nil || chunk == nil {
		return nil, err
	}
	return chunkLayout(chunk), nil
}

// chunkLayout returns a histogram with the layout that the samples of a chunk share, or nil for floats.
// It also returns nil for an undecodable chunk. Queries report that, and it must not keep the TSDB from opening.
func chunkLayout(chunk chunkenc.Chunk) *histogram.FloatHistogram {
	if chunk.Encoding() == chunkenc.EncXOR {
		return nil
	}
	it := chunk.Iterator(nil)
	if kind := it.Next(); kind == chunkenc.ValNone || kind == chunkenc.ValFloat {
		return nil
	}
	_, fh := it.AtFloatHistogram(nil)
	return fh
}

// mergedElements returns the number of buckets and spans in the union of two layouts.
func mergedElements(a, b []histogram.Span) (n int) {
	var ranges [][2]int // half-open ranges of bucket indexes
	for _, spans := range [...][]histogram.Span{a, b} {
		end := 0
		for _, s := range spans {
			start := end + int(s.Offset)
			if end = start + int(s.Length); end > start {
				ranges = append(ranges, [2]int{start, end})
			}
		}
	}
	slices.SortFunc(ranges, func(x, y [2]int) int { return x[0] - y[0] })

	end := 0
	for i, r := range ranges {
		if i == 0 || r[0] > end { // A new span starts.
			n++
			end = r[0]
		}
		n += max(0, r[1]-end)
		end = max(end, r[1])
	}
	return n
}
