package ingester

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/duramendb/duramen/ingester/head/activeseries"
)

const (
	// HistoryStep is the interval at which the in-memory series of each tenant are counted.
	// historyLength is the number of stored counts, which cover one day in 400 bytes per tenant.
	HistoryStep   = 15 * time.Minute
	historyLength = 24*4 + 1
)

// seriesHistory records the number of in-memory series of each tenant over the last day. It is stored
// only in memory. It is safe for concurrent use.
type seriesHistory struct {
	mu    sync.Mutex
	times []time.Time // times of the counts, in ascending order
	// counts holds the counts of each tenant, aligned with the end of times. A new tenant has fewer
	// counts. A tenant without series for a whole day has no entry.
	counts map[string][]uint32
}

// record appends each tenant's current number of series to the history. It gets the numbers by
// calling the count function. It does nothing if the previous numbers were recorded less than
// HistoryStep ago.
func (h *seriesHistory) record(now time.Time, count func() map[string]uint32) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if n := len(h.times); n > 0 && now.Sub(h.times[n-1]).Abs() < HistoryStep {
		return
	}

	series := count()
	if h.counts == nil {
		h.counts = map[string][]uint32{}
	}
	if h.times = append(h.times, now); len(h.times) > historyLength {
		h.times = append(h.times[:0], h.times[1:]...)
	}

	for id, n := range series {
		if h.counts[id] == nil && n > 0 {
			h.counts[id] = []uint32{}
		}
	}
	for id, counts := range h.counts {
		counts = append(counts, series[id])
		if len(counts) > len(h.times) {
			counts = append(counts[:0], counts[1:]...)
		}
		h.counts[id] = counts
		if slices.Max(counts) == 0 {
			delete(h.counts, id)
		}
	}
}

// countsAgo returns each tenant's number of in-memory series at about the time now.Add(-ago). If the
// history does not reach back that far, it returns the oldest counts. The "at" result is the time
// at which the counts were recorded. Tenants that had no series are omitted.
func (h *seriesHistory) countsAgo(now time.Time, ago time.Duration) (at time.Time, series map[string]uint32) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.times) == 0 {
		return now, nil
	}

	i := len(h.times) - 1
	for i > 0 && now.Sub(h.times[i]) < ago {
		i--
	}

	series = make(map[string]uint32, len(h.counts))
	for id, counts := range h.counts {
		if at := len(counts) - (len(h.times) - i); at >= 0 && counts[at] > 0 {
			series[id] = counts[at]
		}
	}
	return h.times[i], series
}

// recordSeriesCounts adds each tenant's current number of in-memory series to i.maintenance.history, which tracks
// these numbers over time.
func (m *maintenance) recordSeriesCounts() {
	m.history.record(m.ing.now(), func() map[string]uint32 {
		series := map[string]uint32{}
		for _, t := range m.ing.tenants.all() {
			counts, err := t.countSeries(context.Background(), activeseries.Request{})
			if err != nil {
				m.ing.log.Warn("series history not updated", "err", err)
			}
			series[t.id] = uint32(counts.InMemory)
		}
		return series
	})
}
