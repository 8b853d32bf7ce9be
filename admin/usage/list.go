package usage

import (
	"cmp"
	"maps"
	"slices"
	"strings"
)

// Totals holds the series count, ingestion and discard rates, and storage size, summed over all
// tenants.
type Totals struct {
	Tenants            int     `json:"tenants"`
	ActiveSeries       uint64  `json:"active_series"`
	Series             uint64  `json:"series"`
	SamplesPerSecond   float64 `json:"samples_per_second"`
	DiscardedPerMinute int     `json:"discarded_per_minute"`
	SizeBytes          int64   `json:"size_bytes"`
}

// Sum returns the total usage of the tenants.
func Sum(all []*Tenant) (sum Totals) {
	sum.Tenants = len(all)
	for _, t := range all {
		sum.ActiveSeries += t.ActiveSeries
		sum.Series += t.Series
		sum.SamplesPerSecond += t.SamplesPerSecond
		sum.DiscardedPerMinute += t.DiscardedPerMinute
		sum.SizeBytes += t.SizeBytes
	}
	return sum
}

// orders maps the name of each way to sort the tenant list to a function that returns a tenant's
// sort key. Tenants with larger keys come first.
var orders = map[string]func(t *Tenant) float64{
	"series": func(t *Tenant) float64 { return float64(t.Series) },
	"series_used": func(t *Tenant) float64 {
		return float64(t.ActiveSeries) / float64(max(1, t.MaxSeries)) * float64(min(1, t.MaxSeries))
	},
	"active_series":        func(t *Tenant) float64 { return float64(t.ActiveSeries) },
	"growth":               func(t *Tenant) float64 { return t.Growth },
	"samples_per_second":   func(t *Tenant) float64 { return t.SamplesPerSecond },
	"discarded_per_minute": func(t *Tenant) float64 { return float64(t.DiscardedPerMinute + t.LimitedPerMinute) },
	"query_cpu_seconds":    func(t *Tenant) float64 { return t.QueryCPUSeconds },
	"size_bytes":           func(t *Tenant) float64 { return float64(t.SizeBytes) },
	"last_write":           func(t *Tenant) float64 { return float64(t.LastWrite) },
	"tenant":               func(*Tenant) float64 { return 0 }, // Sort breaks ties by tenant ID.
}

// Orders returns the names of the criteria by which Sort can sort tenant usage, in alphabetical
// order.
func Orders() []string { return slices.Sorted(maps.Keys(orders)) }

// Sort sorts tenants by one usage statistic, largest first, and breaks ties by tenant ID. The order
// argument names the statistic and must be listed in Orders. Prefixing the name with "-" reverses
// the sort order.
func Sort(all []*Tenant, order string) {
	order, reversed := strings.CutPrefix(order, "-")
	value := orders[order]
	slices.SortFunc(all, func(a, b *Tenant) int {
		return cmp.Or(cmp.Compare(value(b), value(a)), strings.Compare(a.Tenant, b.Tenant))
	})
	if reversed {
		slices.Reverse(all)
	}
}

// Find returns the tenants whose ID contains text, ignoring case.
func Find(all []*Tenant, text string) []*Tenant {
	text = strings.ToLower(text)
	return slices.DeleteFunc(slices.Clone(all), func(t *Tenant) bool {
		return !strings.Contains(strings.ToLower(t.Tenant), text)
	})
}
