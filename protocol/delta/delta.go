// Package delta marks series whose samples are deltas, and adapts PromQL to them.
//
// A delta counts the events since the previous export, and the intervals of concurrent senders can overlap. The
// increase over a range is therefore the sum of the samples in that range, which needs no start timestamps.
//
// A query first runs unchanged. If a counter function selects a series with the Label, the read fails with
// ErrFound, and the query runs again as the result of Rewrite. Other queries pay one label lookup per series. A
// Guard rejects the uses of deltas that no rewrite can correct.
package delta

import (
	"context"
	"errors"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
)

// A series of deltas has the label Label with the value Value.
const (
	Label = "__temporality__"
	Value = "delta"
)

// ErrFound means that a function for cumulative counters has selected a series of deltas. Users see it only for a
// subquery, which Rewrite cannot replace.
var ErrFound = errors.New(subqueryProblem)

// Is reports whether lset belongs to a series of deltas.
func Is(lset labels.Labels) bool { return lset.Get(Label) == Value }

// Misreads reports whether a PromQL function would treat deltas as a cumulative counter.
func Misreads(function string) bool {
	switch function {
	case "rate", "increase", "irate", "resets":
		return true
	}
	return false
}

// Reject returns a set that fails at the first series of deltas that a query would misread. function is the
// PromQL function that receives the series. The error is that of a Guard in ctx, or else ErrFound.
func Reject(ctx context.Context, set storage.ChunkSeriesSet, function string) storage.ChunkSeriesSet {
	guards, misreads := guardsOf(ctx), Misreads(function)
	if len(guards) == 0 && !misreads {
		return set
	}
	return &rejectingSet{ChunkSeriesSet: set, guards: guards, misreads: misreads}
}

type rejectingSet struct {
	storage.ChunkSeriesSet

	guards   []func() Guard
	misreads bool
	current  storage.ChunkSeries
	err      error
}

func (s *rejectingSet) Next() bool {
	if s.err != nil || !s.ChunkSeriesSet.Next() {
		return false
	}
	s.current = s.ChunkSeriesSet.At()
	if lset := s.current.Labels(); Is(lset) {
		s.err = s.check(lset)
	}
	return s.err == nil
}

func (s *rejectingSet) check(deltas labels.Labels) error {
	for _, guard := range s.guards {
		if err := guard().Check(deltas); err != nil {
			return err
		}
	}
	if s.misreads {
		return ErrFound
	}
	return nil
}

func (s *rejectingSet) At() storage.ChunkSeries { return s.current }

func (s *rejectingSet) Err() error {
	if s.err != nil {
		return s.err
	}
	return s.ChunkSeriesSet.Err()
}
