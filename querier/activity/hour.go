package activity

import (
	"cmp"
	"maps"
	"slices"
	"time"
)

// intervalLength is the width of the time buckets in which query costs are summed. Costs expire one
// time bucket at a time, so a total for the last hour covers 60 to 70 minutes.
const intervalLength = 10 * time.Minute

// hourlyTotals sums query costs by key over the last hour. If it reaches its key limit, it evicts
// the 25% of keys with the lowest total query duration.
type hourlyTotals[K comparable, V any] struct {
	maxKeys int
	sums    map[K]*sum[V]
}

// sum holds the total cost of a group of recent queries, such as all queries of one tenant. The
// total is divided into time buckets, oldest first. A query counts in the bucket in which it ended.
type sum[V any] struct {
	last      V // describes the latest query
	at        time.Time
	intervals []intervalSum
}

// intervalSum holds the count and the total resource usage of the queries that finished during one
// time interval.
type intervalSum struct {
	number int64
	times  int64
	use    Use
}

func newHourlyTotals[K comparable, V any](maxKeys int) hourlyTotals[K, V] {
	return hourlyTotals[K, V]{maxKeys, map[K]*sum[V]{}}
}

// add adds the resource usage of a finished query to the last hour's totals for key. The now
// argument is the time at which the query ended.
func (h *hourlyTotals[K, V]) add(key K, query V, now time.Time, use Use) {
	number := now.UnixNano() / int64(intervalLength)
	s := h.sums[key]
	if s == nil {
		if len(h.sums) >= h.maxKeys {
			h.evict(now)
		}
		s = &sum[V]{}
		h.sums[key] = s
	}

	if n := len(s.intervals); n == 0 || s.intervals[n-1].number != number {
		s.expire(now)
		s.intervals = append(s.intervals, intervalSum{number: number})
	}

	newest := &s.intervals[len(s.intervals)-1]
	newest.times++
	newest.use.Add(use)
	s.last, s.at = query, now
}

// expire limits the sum to the last hour. The sum is stored as one subtotal per time interval, and
// the subtotals of older intervals are removed.
func (s *sum[V]) expire(now time.Time) {
	oldest := now.Add(-time.Hour).UnixNano() / int64(intervalLength)
	s.intervals = slices.DeleteFunc(s.intervals, func(p intervalSum) bool { return p.number < oldest })
}

func (s *sum[V]) total() (times int64, use Use) {
	for _, p := range s.intervals {
		times += p.times
		use.Add(p.use)
	}
	return times, use
}

// expire drops the query costs that were recorded more than an hour ago. A key is removed once all
// of its costs have been dropped.
func (h *hourlyTotals[K, V]) expire(now time.Time) {
	maps.DeleteFunc(h.sums, func(_ K, s *sum[V]) bool {
		s.expire(now)
		return len(s.intervals) == 0
	})
}

// evict makes room for a new entry in the hourly query statistics. It first removes expired
// entries. If h is still full, evict removes the 25% of entries with the lowest total query
// duration.
func (h *hourlyTotals[K, V]) evict(now time.Time) {
	if h.expire(now); len(h.sums) < h.maxKeys {
		return
	}

	type keyDuration struct {
		key     K
		seconds float64
	}
	all := make([]keyDuration, 0, len(h.sums))
	for key, s := range h.sums {
		_, use := s.total()
		all = append(all, keyDuration{key, use.Seconds})
	}

	slices.SortFunc(all, func(a, b keyDuration) int { return cmp.Compare(a.seconds, b.seconds) })
	for _, w := range all[:(len(all)+3)/4] {
		delete(h.sums, w.key)
	}
}
