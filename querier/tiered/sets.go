package tiered

import (
	"context"

	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/util/annotations"
)

// checkedSet is a set that ends with an error when its context does, or when a check of one of its series fails.
type checkedSet struct {
	storage.ChunkSeriesSet // nil is empty

	ctx      context.Context //nolint:containedctx // lives as long as the query
	check    func(storage.ChunkSeries) error
	end      func(error) // is told the error with which the set ended; may be nil
	warnings annotations.Annotations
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
	return withWarnings(s.ChunkSeriesSet.Warnings(), s.warnings)
}

// withWarnings returns the union in a map of its own.
func withWarnings(a, b annotations.Annotations) annotations.Annotations {
	var out annotations.Annotations
	out.Merge(a)
	return out.Merge(b)
}

// seriesList is a set of series in memory.
type seriesList struct {
	at       storage.Series
	left     []storage.Series
	warnings annotations.Annotations
}

func (l *seriesList) Next() bool {
	if len(l.left) == 0 {
		return false
	}
	l.at, l.left = l.left[0], l.left[1:]
	return true
}

func (l *seriesList) At() storage.Series                { return l.at }
func (l *seriesList) Err() error                        { return nil }
func (l *seriesList) Warnings() annotations.Annotations { return l.warnings }
