// Package samplemerge merges the samples of a series that is stored in several sources, such as
// replicas or overlapping blocks. Ingesters, queriers and compactors all use it, so they resolve
// conflicting samples in the same way. The result depends only on the samples, and never on the
// order, age or name of the sources.
//
// Series merges sample series and defines the conflict rules. ChunkSeries merges chunk series, and
// Sets merges series sets. Samples and Lister read merged chunks without encoding them again.
package samplemerge

import (
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
)

// Series merges the samples of one series from distinct sources in ascending time order. It is a
// storage.VerticalSeriesMergeFunc. All sources must have the same labels. A single source is
// returned unchanged.
//
// Samples with the same timestamp and value are deduplicated. Values are compared bit by bit, so a
// staleness marker, another NaN, 0 and -0 are four different values. If values conflict at one
// timestamp, these rules pick the winner, in order:
//   - The value that most sources hold.
//   - A value that is not a staleness marker. A replica that was down and missed the real sample
//     may hold a marker, which must not end a series that continues.
//   - The larger value by type and then by bits, as defined by compareFloats and
//     histogramValue.compare.
//
// The start timestamp is not part of the value. Among the sources with the winning value, the most
// common start timestamp wins, and the latest breaks a tie. Sources without a start timestamp are
// not counted.
func Series(sources ...storage.Series) storage.Series {
	switch len(sources) {
	case 0:
		return nil
	case 1:
		return sources[0]
	}
	return &mergedSeries{sources}
}

// mergedSeries is one series with samples from two or more sources.
type mergedSeries struct{ sources []storage.Series }

func (m *mergedSeries) Labels() labels.Labels { return m.sources[0].Labels() }

func (m *mergedSeries) Iterator(reuse chunkenc.Iterator) chunkenc.Iterator {
	it, ok := reuse.(*iterator)
	if !ok {
		it = &iterator{}
	}
	it.reset(m.sources)
	return it
}
