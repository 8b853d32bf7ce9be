// Package delta marks series whose samples are deltas, and adapts PromQL to them.
//
// A delta counts the events since the previous export, and the intervals of concurrent senders can overlap. The
// increase over a range is therefore the sum of the samples in that range, which needs no start timestamps.
//
// A query first runs unchanged. If a counter function selects a series with the Label, the read fails with
// ErrFound, and the query runs again as the result of Rewrite. Other queries pay one label lookup per series.
package delta

import (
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
var ErrFound = errors.New("a subquery repeats or skips deltas; apply rate, irate, increase or resets to a range " +
	"selector such as [5m] instead")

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

// Reject returns a set that fails with ErrFound at the first series of deltas.
func Reject(set storage.ChunkSeriesSet) storage.ChunkSeriesSet {
	return &rejectingSet{ChunkSeriesSet: set}
}

type rejectingSet struct {
	storage.ChunkSeriesSet

	current storage.ChunkSeries
	found   bool
}

func (s *rejectingSet) Next() bool {
	if s.found || !s.ChunkSeriesSet.Next() {
		return false
	}
	s.current = s.ChunkSeriesSet.At()
	s.found = Is(s.current.Labels())
	return !s.found
}

func (s *rejectingSet) At() storage.ChunkSeries { return s.current }

func (s *rejectingSet) Err() error {
	if s.found {
		return ErrFound
	}
	return s.ChunkSeriesSet.Err()
}
