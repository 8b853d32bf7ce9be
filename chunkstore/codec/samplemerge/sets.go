package samplemerge

import (
	"slices"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/util/annotations"
)

// Sets merges chunk series sets that are each sorted by labels. Series with equal labels are merged
// with ChunkSeries. The result stops at the first error, and after limit series unless limit is 0.
func Sets(sets []storage.ChunkSeriesSet, limit int) storage.ChunkSeriesSet {
	if len(sets) == 1 && limit == 0 {
		return sets[0]
	}
	return SetsFunc(sets, limit, nil)
}

// SetsFunc is like Sets, but calls merge for each label set, unless merge is nil. It passes the series in the order of
// their sets.
func SetsFunc(
	sets []storage.ChunkSeriesSet, limit int, merge storage.VerticalChunkSeriesMergeFunc,
) storage.ChunkSeriesSet {
	m := &mergedSets{sets: sets, limit: limit, merge: merge}
	for i, s := range sets {
		m.at = append(m.at, &setCursor{set: s, index: i})
	}
	return m
}

// mergedSets merges several sorted series sets into one, combining series that have the same
// labels. It implements storage.ChunkSeriesSet.
type mergedSets struct {
	sets     []storage.ChunkSeriesSet
	at       []*setCursor // Sets positioned at the current series.
	ahead    []*setCursor // Sets positioned at later series, in descending label order.
	current  storage.ChunkSeries
	merge    storage.VerticalChunkSeriesMergeFunc
	limit    int
	returned int
	err      error
}

// setCursor holds one of the series sets that are being merged, and the series at which that set is
// positioned.
type setCursor struct {
	set    storage.ChunkSeriesSet
	index  int // Position in mergedSets.sets.
	series storage.ChunkSeries
	labels labels.Labels
}

func (m *mergedSets) Next() bool {
	if m.err != nil || m.limit > 0 && m.returned == m.limit {
		return false
	}

	for _, s := range m.at {
		if !s.set.Next() {
			if m.err = s.set.Err(); m.err != nil {
				return false
			}
			continue
		}
		s.series = s.set.At()
		s.labels = s.series.Labels()
		m.add(s)
	}

	first := len(m.ahead) - 1
	if first < 0 {
		return false
	}
	for first > 0 && labels.Equal(m.ahead[first-1].labels, m.ahead[first].labels) {
		first--
	}
	m.at = append(m.at[:0], m.ahead[first:]...)
	m.ahead = m.ahead[:first]

	m.returned++
	switch {
	case m.merge != nil:
		slices.SortFunc(m.at, func(a, b *setCursor) int { return a.index - b.index })
		m.current = m.merge(m.sources()...)
	case len(m.at) > 1:
		m.current = ChunkSeries(m.sources()...)
	default:
		m.current = m.at[0].series
	}
	return true
}

// sources returns the copies of the current series.
func (m *mergedSets) sources() []storage.ChunkSeries {
	sources := make([]storage.ChunkSeries, len(m.at))
	for i, s := range m.at {
		sources[i] = s.series
	}
	return sources
}

// add inserts a series set into the sorted list of sets that are waiting to be merged. The list is
// ordered by the labels of each set's current series.
func (m *mergedSets) add(s *setCursor) {
	n := len(m.ahead)
	// Equal labels are common, so compare with the last entry before searching.
	if n == 0 || labels.Equal(m.ahead[n-1].labels, s.labels) {
		m.ahead = append(m.ahead, s)
		return
	}
	at, _ := slices.BinarySearchFunc(m.ahead,
		s, func(a, b *setCursor) int { return labels.Compare(b.labels, a.labels) })
	m.ahead = slices.Insert(m.ahead, at, s)
}

func (m *mergedSets) At() storage.ChunkSeries { return m.current }
func (m *mergedSets) Err() error              { return m.err }

func (m *mergedSets) Warnings() (all annotations.Annotations) {
	for _, s := range m.sets {
		all.Merge(s.Warnings())
	}
	return all
}
