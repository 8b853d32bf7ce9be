package ingester

import (
	"slices"
	"sync"
	"time"
)

const (
	// HistoryStep is the interval at which the active series of each tenant are counted.
	// historyLength is the number of stored counts, which cover one day in 400 bytes per tenant.
	HistoryStep   = 15 * time.Minute
	historyLength = 24*4 + 1
)

// seriesHistory records the number of active series of each tenant over the last day. It is stored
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

// countsAgo returns each tenant's number of active series at about the time now.Add(-ago). If the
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

// TenantUsage describes the write load of one tenant on this ingester.
type TenantUsage struct {
	Tenant string `json:"tenant"`
	// Series is the current number of active series. SeriesBefore is the number at the time that
	// Usage returns.
	Series       uint64 `json:"series"`
	SeriesBefore uint64 `json:"series_before"`
	// SamplesPerSecond is the ingestion rate during the last full minute, excluding rule results.
	SamplesPerSecond float64 `json:"samples_per_second"`
	// LastWrite is the time of the last write by a client, in milliseconds since the Unix epoch. It
	// is 0 if there was no write since the ingester started.
	LastWrite int64 `json:"last_write"`
}

// Usage returns the number of active series and the ingestion rate of each tenant. It does not open
// closed TSDBs, and omits tenants for which all values are zero.
//
// To show growth, each entry also has the series count at an earlier time. The "ago" argument
// specifies roughly how far to look back, and the "since" result is the exact time used.
func (i *Ingester) Usage(ago time.Duration) (since time.Time, all []TenantUsage) {
	now := i.now()
	since, before := i.history.countsAgo(now, ago)
	for _, t := range i.tenants.all() {
		usage := TenantUsage{Tenant: t.id, Series: t.activeSeries(), SeriesBefore: uint64(before[t.id])}
		rate, last := t.rate.Add(0, now)
		if !last.IsZero() {
			usage.SamplesPerSecond, usage.LastWrite = rate, last.UnixMilli()
		}
		if usage != (TenantUsage{Tenant: t.id}) {
			all = append(all, usage)
		}
	}
	return since, all
}

// activeSeries returns the number of series in the tenant's head, or 0 if the tenant is not open.
func (t *tenantDB) activeSeries() uint64 {
	inst := t.tryAcquire()
	if inst == nil {
		return 0
	}
	defer inst.release()
	return inst.db.Head().NumSeries()
}

// recordSeriesCounts adds each tenant's current number of active series to i.history, which tracks
// these numbers over time.
func (i *Ingester) recordSeriesCounts() {
	i.history.record(i.now(), func() map[string]uint32 {
		series := map[string]uint32{}
		for _, t := range i.tenants.all() {
			series[t.id] = uint32(t.activeSeries())
		}
		return series
	})
}
