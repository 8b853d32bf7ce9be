package ingester

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/duramendb/duramen/ingester/head/activeseries"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
)

// maxUsageValues limits TenantUsage.ByValue. It exceeds the number of values that are recorded, because
// the largest values of a tenant need not be the largest on every ingester.
const maxUsageValues = 1000

// TenantUsage describes the write load of one tenant on this ingester. It omits the series that the
// ring has moved to other ingesters.
type TenantUsage struct {
	Tenant string `json:"tenant"`
	// Series is the number of series in memory. SeriesBefore is the number at the time that Usage returns.
	Series       uint64 `json:"series"`
	SeriesBefore uint64 `json:"series_before"`
	// IdleSeries is the part of Series that is not active. See package activeseries.
	IdleSeries uint64 `json:"idle_series,omitempty"`
	// ByValue holds the active series for the largest values of the requested label.
	ByValue []ingesterapi.Count `json:"by_value,omitempty"`
	// SamplesPerSecond is the ingestion rate during the last full minute, excluding rule results.
	SamplesPerSecond float64 `json:"samples_per_second"`
	// LastWrite is the time of the last write by a client, in milliseconds since the Unix epoch. It
	// is 0 if there was no write since the ingester started.
	LastWrite int64 `json:"last_write"`
}

// Usage returns the series counts and the ingestion rate of the selected tenants. It does not open
// closed TSDBs, and omits tenants for which all values are zero. label may be empty.
//
// To show growth, each entry also has the series count at an earlier time. The "ago" argument
// specifies roughly how far to look back, and the "since" result is the exact time used.
func (rp *reporter) Usage(
	ctx context.Context, selected tenant.Selection, ago time.Duration, label string,
) (since time.Time, all []TenantUsage, _ error) {
	now := rp.now()
	since, before := rp.history.countsAgo(now, ago)
	for _, t := range rp.tenants.all() {
		if !selected.Has(t.id) {
			continue
		}
		counts, err := t.countSeries(ctx, activeseries.Request{Now: now, Label: label})
		if err != nil {
			return since, nil, err
		}
		slices.SortFunc(counts.ByValue, func(a, b ingesterapi.Count) int {
			return cmp.Or(cmp.Compare(b.Value, a.Value), cmp.Compare(a.Name, b.Name))
		})
		usage := TenantUsage{
			Tenant: t.id, Series: counts.InMemory, SeriesBefore: uint64(before[t.id]),
			IdleSeries: counts.InMemory - counts.Active,
			ByValue:    counts.ByValue[:min(len(counts.ByValue), maxUsageValues)],
		}
		rate, last := t.rate.Add(0, now)
		if !last.IsZero() {
			usage.SamplesPerSecond, usage.LastWrite = rate, last.UnixMilli()
		}
		if usage.Series+usage.SeriesBefore > 0 || !last.IsZero() {
			all = append(all, usage)
		}
	}
	return since, all, nil
}

// countSeries counts the tenant's series. An idle tenant has none.
func (t *tenantDB) countSeries(ctx context.Context, req activeseries.Request) (activeseries.Counts, error) {
	inst := t.tryAcquire()
	if inst == nil {
		return t.parkedSeries(), nil
	}
	defer inst.release()
	counts, err := inst.appender.countSeries(ctx, req)
	if err != nil {
		return counts, fmt.Errorf("count the series of tenant %s: %w", t.id, err)
	}
	return counts, nil
}
