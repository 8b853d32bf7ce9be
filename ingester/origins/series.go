package origins

import (
	"slices"
	"sort"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// run covers the timestamps [from, to].
type run struct {
	from, to int64
	origin   ingesterapi.Origin
}

// series holds the origins of one series.
type series struct {
	ref  uint64
	runs []run // sorted and disjoint
	// unknownThrough is the latest possible timestamp of a sample that no run describes. A run must not grow
	// across such a sample.
	unknownThrough int64
	// forgottenThrough is like unknownThrough, but only for samples that had an origin.
	forgottenThrough int64
	newest           int64 // timestamp of the newest sample, with or without an origin
	mergedAt         int64 // timestamp of the last sample that has revealed another stream

	source     source
	labelsHash uint64 // 0 if a compaction removed the series before its adoption
	generation uint32 // of the journal, when it last got the source
}

// setsSource reports whether a new sample determines the source. Other samples are compared with their neighbors.
func (s *series) setsSource(t int64, o ingesterapi.Origin) bool {
	n := len(s.runs)
	return n == 0 || t > s.runs[n-1].to || o == 0 && t > s.runs[0].from
}

// record implements History.Record. limit returns the capacity to which s.runs may grow.
func (s *series) record(t int64, o ingesterapi.Origin, repeated bool, limit func() int) (f Finding) {
	n := len(s.runs)
	i := n // the first run that does not end before t
	if n > 0 && t <= s.runs[n-1].to {
		i = sort.Search(n, func(i int) bool { return t <= s.runs[i].to })
	}
	covered := i < n && s.runs[i].from <= t

	var merged bool
	switch {
	case o == 0 && repeated: // Remote write must accept an equal sample.
		if covered || t <= s.forgottenThrough {
			f.Warning = ingesterapi.WarningUnverifiedRetry
		}
	case o == 0:
		s.unknownThrough = max(s.unknownThrough, t)
		if covered {
			s.exclude(i, t, limit)
		}
	case covered:
		r := s.runs[i]
		f.Lost, merged = repeated && r.origin != o, r.origin.Stream() != o.Stream()
		if !repeated && r.origin != o {
			s.exclude(i, t, limit)
			s.insert(run{t, t, o}, limit)
		}
	case repeated: // Recording o would turn the retry of the stored point into a loss.
		return Finding{Warning: ingesterapi.WarningUnverifiedRetry}
	case i > 0 && s.runs[i-1].origin == o && s.runs[i-1].to >= s.unknownThrough:
		s.runs[i-1].to = t
	default:
		// A late sample must continue one of its neighbors.
		merged = i < n && s.runs[max(i-1, 0)].origin.Stream() != o.Stream() && s.runs[i].origin.Stream() != o.Stream()
		s.insert(run{t, t, o}, limit)
	}
	if merged {
		f.Warning = ingesterapi.WarningMergedStreams
	}
	return f
}

// exclude removes the timestamp t from s.runs[i].
func (s *series) exclude(i int, t int64, limit func() int) {
	switch r := s.runs[i]; {
	case r.from == r.to:
		s.runs = slices.Delete(s.runs, i, i+1)
	case t == r.from:
		s.runs[i].from++
	default:
		s.runs[i].to = t - 1
		if t < r.to {
			s.insert(run{t + 1, r.to, r.origin}, limit)
		}
	}
}

// insert adds a run. If s is full, it forgets the oldest runs.
func (s *series) insert(r run, limit func() int) {
	if n := len(s.runs); n == cap(s.runs) {
		if capacity := min(max(2*n, 1), limit()); capacity > n {
			s.resize(capacity)
		} else {
			s.forget(max(n/4, 1))
		}
	}
	i := len(s.runs)
	if i > 0 && r.to < s.runs[i-1].from {
		i = sort.Search(i, func(i int) bool { return r.to < s.runs[i].from })
	}
	s.runs = slices.Insert(s.runs, i, r)
}

// resize sets the capacity, and keeps the newest runs.
func (s *series) resize(capacity int) {
	s.forget(len(s.runs) - capacity)
	s.runs = append(make([]run, 0, capacity), s.runs...)
}

// forget removes the n oldest runs.
func (s *series) forget(n int) {
	if n > 0 {
		s.forgottenThrough = max(s.forgottenThrough, s.runs[n-1].to)
		s.unknownThrough = max(s.unknownThrough, s.forgottenThrough)
		s.runs = slices.Delete(s.runs, 0, n)
	}
}

func (s *series) excess() int64 { return int64(max(cap(s.runs)-minRuns, 0)) }
