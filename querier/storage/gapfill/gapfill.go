// Package gapfill merges the series of HA replicas, which scrape the same targets at different times.
//
// A union of their samples would double count_over_time, and could make a counter decrease. The package
// therefore keeps a sample only if no preferred replica has a sample near it. The decision depends only on
// the samples within Reach, so the time range, the shards and the cache of a query do not change its result.
package gapfill

import (
	"math"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunks"

	"github.com/duramendb/duramen/chunkstore/codec/samplemerge"
	"github.com/duramendb/duramen/chunkstore/tombstone"
)

// Durations in milliseconds.
const (
	// minRadius is the minimum distance between the kept samples of two replicas. It absorbs the difference
	// between their clocks, like the gap between two HA leases.
	minRadius = int64(5 * time.Second / time.Millisecond)
	// maxInterval is the longest scrape interval that is recognized.
	maxInterval = int64(10 * time.Minute / time.Millisecond)
	// Reach is how far before and after a sample the samples can lie that decide whether it is kept.
	Reach = 3 * maxInterval
)

// Sets merges one sorted set per replica, in the order of preference. The result has the samples in
// [mint, maxt], and at most limit series unless limit is 0. The sets must include the samples within Reach of
// that range.
func Sets(replicas []storage.ChunkSeriesSet, mint, maxt int64, limit int) storage.ChunkSeriesSet {
	return samplemerge.SetsFunc(replicas, limit, func(copies ...storage.ChunkSeries) storage.ChunkSeries {
		if len(copies) == 1 {
			return samplemerge.Trim(copies[0], mint, maxt)
		}
		return samplemerge.Trim(series(copies), mint, maxt)
	})
}

// series holds the copies of one series, in the order of preference.
type series []storage.ChunkSeries

func (s series) Labels() labels.Labels { return s[0].Labels() }

// Cost implements the interface that samplemerge.Cost uses.
func (s series) Cost() (sources, held int) { return samplemerge.Cost(samplemerge.ChunkSeries(s...)) }

// Iterator decodes the copies once to select the samples. It re-encodes only the chunks at the ends of a gap.
func (s series) Iterator(chunks.Iterator) chunks.Iterator {
	copies, cursors := make([]storage.ChunkSeries, len(s)), make([]*cursor, len(s))
	var lister samplemerge.Lister
	for i := range s {
		var err error
		if copies[i], err = lister.List(s[i]); err != nil { // A second pass must not read the bucket again.
			return failedIterator{err}
		}
		cursors[i] = newCursor(samplemerge.Samples(copies[i], math.MinInt64, math.MaxInt64).Iterator(nil))
	}

	selectSamples(cursors)
	for i, c := range cursors {
		if err := c.samples.Err(); err != nil {
			return failedIterator{err}
		}
		copies[i] = tombstone.SeriesWithout(copies[i], c.dropped)
	}
	return samplemerge.ChunkSeries(copies...).Iterator(nil)
}

type failedIterator struct{ err error }

func (failedIterator) At() chunks.Meta { return chunks.Meta{} }
func (failedIterator) Next() bool      { return false }
func (it failedIterator) Err() error   { return it.err }
