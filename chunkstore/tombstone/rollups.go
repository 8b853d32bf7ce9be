package tombstone

import (
	"slices"

	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/tombstones"

	"github.com/duramendb/duramen/chunkstore/manifest"
)

// ForAnyBlock returns the deletions in s that affect at least one of the blocks, or nil if there are none.
// It keeps the retention rules.
func (s *Set) ForAnyBlock(blocks []*manifest.Block) *Set {
	return s.Only(func(d *manifest.Deletion) bool { return slices.ContainsFunc(blocks, d.Affects) })
}

// Splits reports whether s may hide some, but not all, of the samples that a series has in the
// given blocks and in the closed interval [mint, maxt]. A rollup chunk cannot provide such an interval.
func (s *Set) Splits(mint, maxt int64, blocks []*manifest.Block) bool {
	if s.RetentionSplits(mint, maxt) {
		return true
	}
	return s.WithRetention(nil, 0).InRange(mint, maxt).Only(func(d *manifest.Deletion) bool {
		spares := func(b *manifest.Block) bool { return !d.Affects(b) }
		return d.MinTime > mint || d.MaxTime < maxt || slices.ContainsFunc(blocks, spares)
	}) != nil
}

// Without is like Set.FilterChunks, but removes the same sorted intervals from every series.
func Without(set storage.ChunkSeriesSet, intervals tombstones.Intervals) storage.ChunkSeriesSet {
	if len(intervals) == 0 {
		return set
	}
	return &withoutSet{set, intervals}
}

type withoutSet struct {
	storage.ChunkSeriesSet

	intervals tombstones.Intervals
}

func (s *withoutSet) At() storage.ChunkSeries {
	return SeriesWithout(s.ChunkSeriesSet.At(), s.intervals)
}

// SeriesWithout returns a view of s without the samples in the sorted intervals.
func SeriesWithout(s storage.ChunkSeries, intervals tombstones.Intervals) storage.ChunkSeries {
	return &chunkSeries{s, intervals}
}
