package tiered

import (
	"context"

	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/util/annotations"
)

// checkedSet wraps a series set. It stops with an error when ctx is done or when check rejects a
// series.
type checkedSet struct {
	storage.ChunkSeriesSet // nil for an empty set

	ctx      context.Context //nolint:containedctx // The set does not outlive the query.
	check    func(storage.ChunkSeries) error
	end      func(error) // if not nil, called with the set's error when the set ends
	warnings annotations.Annotations
	querier  *Querier // if not nil, checks the warnings when the set ends
	err      error
}

func (s *checkedSet) Next() bool {
	if s.err != nil || s.ChunkSeriesSet == nil {
		return false
	}
	if s.err = s.ctx.Err(); s.err == nil && s.ChunkSeriesSet.Next() {
		if s.err = s.check(s.At()); s.err == nil {
			return true
		}
	}
	if s.querier != nil && s.Err() == nil {
		s.err = s.querier.checkWarnings(s.ctx, s.Warnings())
	}
	if s.end != nil {
		s.end(s.Err())
	}
	return false
}

func (s *checkedSet) Err() error {
	if s.err != nil || s.ChunkSeriesSet == nil {
		return s.err
	}
	return s.ChunkSeriesSet.Err()
}

func (s *checkedSet) Warnings() annotations.Annotations {
	if s.ChunkSeriesSet == nil {
		return nil
	}
	return mergeWarnings(s.ChunkSeriesSet.Warnings(), s.warnings)
}

// mergeWarnings returns the union of a and b without modifying either.
func mergeWarnings(a, b annotations.Annotations) annotations.Annotations {
	var out annotations.Annotations
	out.Merge(a)
	return out.Merge(b)
}

// seriesList is a storage.SeriesSet over series in memory.
type seriesList struct {
	at        storage.Series
	remaining []storage.Series
	warnings  annotations.Annotations
}

func (l *seriesList) Next() bool {
	if len(l.remaining) == 0 {
		return false
	}
	l.at, l.remaining = l.remaining[0], l.remaining[1:]
	return true
}

func (l *seriesList) At() storage.Series                { return l.at }
func (l *seriesList) Err() error                        { return nil }
func (l *seriesList) Warnings() annotations.Annotations { return l.warnings }
