// Package usage computes the cluster-wide resource usage of each tenant. Aggregate merges the
// reports of all instances and counts each series once, regardless of its number of replicas. Sort,
// Find and Sum prepare the result for display. The package does no I/O; package admin collects the
// reports.
package usage

import (
	"cmp"
	"errors"
	"slices"

	"github.com/duramendb/duramen/compactor"
	"github.com/duramendb/duramen/distributor"
	"github.com/duramendb/duramen/ingester"
	"github.com/duramendb/duramen/querier/activity"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/tenant"
)

// ErrSizesMissing means that an instance is unreachable, but the usage has all series and ingestion rates.
// It lacks the sizes that the instance would report, and its queries and rejections.
var ErrSizesMissing = errors.New("the sizes of some tenants may be missing")

// Report holds the resource usage of each tenant, as seen by one process. Each component that runs
// in the process, such as the ingester or the querier, fills in its own fields.
type Report struct {
	// Since is the time at which the SeriesBefore values in Written were counted, in milliseconds
	// since the Unix epoch.
	Since    int64                          `json:"since,omitempty"`
	Written  []ingester.TenantUsage         `json:"written,omitempty"`
	Rejected []distributor.TenantRejections `json:"rejected,omitempty"`
	Stored   []compactor.TenantSize         `json:"stored,omitempty"`
	// Deleting lists the tenants that are marked for deletion.
	Deleting []string `json:"deleting,omitempty"`
	// Queries holds the query statistics of the last hour, by tenant ID.
	Queries map[string]activity.TenantUse `json:"queries,omitempty"`
	// Memory holds the memory accounts, by tenant ID.
	Memory map[string]Memory `json:"memory,omitempty"`
}

// Memory is the memory account of a tenant in one process.
type Memory struct {
	// Instance is the ID of the process. Aggregate sets it.
	Instance string `json:"instance,omitempty"`
	// Bytes is the sum of Uses, which holds the bytes by the name of each memaccount.Use.
	Bytes      int64            `json:"bytes"`
	LimitBytes int64            `json:"limit_bytes"`
	Uses       map[string]int64 `json:"uses,omitempty"`
}

// fullerThan orders accounts by the used part of their limit, and then by instance. other may be nil.
func (m *Memory) fullerThan(other *Memory) bool {
	used := func(m *Memory) float64 { return float64(m.Bytes) / float64(m.LimitBytes) }
	return other == nil || cmp.Or(cmp.Compare(used(m), used(other)), cmp.Compare(other.Instance, m.Instance)) > 0
}

// Tenant is the cluster-wide usage of one tenant. A limit of 0 means unlimited.
type Tenant struct {
	Tenant string `json:"tenant"`
	// ActiveSeries is the number of series with a sample in the last 20 minutes and no stale marker after it.
	// MaxSeries limits it.
	ActiveSeries uint64 `json:"active_series"`
	// ByValue holds the active series for the largest values of the label that the reports have counted.
	ByValue map[string]float64 `json:"-"`
	// Series is the number of series in memory. SeriesBefore is the number at the start
	// of the compared period.
	Series       uint64 `json:"series"`
	SeriesBefore uint64 `json:"series_before"`
	MaxSeries    int    `json:"max_series"`
	// Growth is the increase of Series relative to SeriesBefore, so 1 means that they
	// doubled. The divisor is at least 100.
	Growth float64 `json:"growth"`
	// SamplesPerSecond is the ingestion rate during the last full minute.
	SamplesPerSecond float64 `json:"samples_per_second"`
	IngestionRate    float64 `json:"ingestion_rate"`
	// DiscardedPerMinute counts discarded samples. LimitedPerMinute counts requests that were
	// rejected by the rate limit.
	DiscardedPerMinute int                            `json:"discarded_per_minute"`
	LimitedPerMinute   int                            `json:"limited_per_minute"`
	Rejections         []distributor.RejectionSummary `json:"rejections,omitempty"`
	// Blocks and SizeBytes describe the tenant's data in the bucket.
	Blocks    int   `json:"blocks"`
	SizeBytes int64 `json:"size_bytes"`
	// Queries and QueryCPUSeconds cover the last hour.
	Queries         int64   `json:"queries"`
	QueryCPUSeconds float64 `json:"query_cpu_seconds"`
	// LastWrite is the time of the last write, in milliseconds since the Unix epoch. It is 0 if the
	// tenant has not written since the ingesters started.
	LastWrite int64 `json:"last_write"`
	// Deleting is true if the tenant is marked for deletion.
	Deleting bool `json:"deleting,omitempty"`
	// Memory is the fullest of the tenant's accounts. It is nil if no process has reported one.
	Memory *Memory `json:"memory,omitempty"`

	version uint64 // manifest version from which Blocks and SizeBytes were taken
}

// HasSize reports whether a compactor has reported Blocks and SizeBytes.
func (t *Tenant) HasSize() bool { return t.version > 0 || t.Blocks > 0 }

// minGrowthBase is the smallest number of series that growth is measured against. It keeps a tenant
// that grows from 1 to 10 series from ranking first.
const minGrowthBase = 100

// Aggregate merges the usage reports of all instances into one entry per tenant. The reports are
// keyed by instance ID. The ring r is nil on a single node. Tenants listed in the "named" argument
// get an entry even if no report mentions them.
//
// To show growth, each entry has both a current and an earlier series count. The "since" result is
// the time of the earlier count, in Unix milliseconds.
func Aggregate(
	r *ring.Ring, reports map[string]Report, limits tenant.LimitsSource, named ...string,
) (_ []*Tenant, since int64) {
	byID, all := map[string]*Tenant{}, []*Tenant{}
	entry := func(id string) *Tenant {
		t := byID[id]
		if t == nil {
			t = &Tenant{Tenant: id}
			byID[id], all = t, append(all, t)
		}
		return t
	}
	for _, id := range named {
		entry(id)
	}

	for _, report := range reports {
		for _, rejected := range report.Rejected {
			entry(rejected.Tenant).addRejections(rejected)
		}
		for _, s := range report.Stored {
			// While ownership moves, two compactors may report the tenant.
			if t := entry(s.Tenant); s.Version >= t.version {
				t.version, t.Blocks, t.SizeBytes = s.Version, s.Blocks, s.Bytes
			}
		}
	}

	series, active, before := map[*Tenant]float64{}, map[*Tenant]float64{}, map[*Tenant]float64{}
	current, earlier := selectZones(r, reports)
	current.each(func(u ingester.TenantUsage, weight float64) {
		t := entry(u.Tenant)
		series[t] += float64(u.Series) * weight
		active[t] += float64(u.Series-u.IdleSeries) * weight
		for _, v := range u.ByValue {
			if t.ByValue == nil {
				t.ByValue = map[string]float64{}
			}
			t.ByValue[v.Name] += float64(v.Value) * weight
		}
		t.SamplesPerSecond += u.SamplesPerSecond * weight
		t.LastWrite = max(t.LastWrite, u.LastWrite)
	})
	earlier.each(func(u ingester.TenantUsage, weight float64) {
		before[entry(u.Tenant)] += float64(u.SeriesBefore) * weight
	})

	for instance, report := range reports {
		for id, account := range report.Memory {
			account.Instance = instance
			if t := byID[id]; t != nil && account.fullerThan(t.Memory) {
				t.Memory = &account
			}
		}
		for _, id := range report.Deleting {
			if t := byID[id]; t != nil {
				t.Deleting = true
			}
		}
		for id, use := range report.Queries {
			if t := byID[id]; t != nil { // A query alone does not create a tenant.
				t.Queries += use.Count
				t.QueryCPUSeconds += use.CPUSeconds
			}
		}
	}

	for _, t := range all {
		t.Series, t.SeriesBefore = uint64(series[t]+0.5), uint64(before[t]+0.5)
		t.ActiveSeries = uint64(active[t] + 0.5)
		t.Growth = (float64(t.Series) - float64(t.SeriesBefore)) / max(minGrowthBase, float64(t.SeriesBefore))
		v := limits.For(t.Tenant)
		t.MaxSeries, t.IngestionRate = v.MaxGlobalSeriesPerUser, v.IngestionRate
	}
	return all, slices.Concat(earlier.zones...).since()
}

// addRejections merges one distributor's rejection counts into t. For each reason it keeps the most
// recent example.
func (t *Tenant) addRejections(rejected distributor.TenantRejections) {
	t.LimitedPerMinute += rejected.LimitedPerMinute
	for _, r := range rejected.Reasons {
		t.DiscardedPerMinute += r.PerMinute
		i := slices.IndexFunc(t.Rejections,
			func(known distributor.RejectionSummary) bool { return known.Reason == r.Reason })
		if i < 0 {
			t.Rejections = append(t.Rejections, r)
			continue
		}
		known := &t.Rejections[i]
		known.PerMinute += r.PerMinute
		if r.Last > known.Last {
			known.Last, known.Example = r.Last, r.Example
		}
	}

	slices.SortFunc(t.Rejections, func(a, b distributor.RejectionSummary) int {
		return cmp.Or(cmp.Compare(b.PerMinute, a.PerMinute), cmp.Compare(b.Last, a.Last),
			cmp.Compare(a.Reason, b.Reason))
	})
}
