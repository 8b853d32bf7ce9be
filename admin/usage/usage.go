// Package usage owns what tenants use of the service, over all its processes: it adds up what each of them says so that a series counts
// once, however many replicas it has. It asks nobody; package admin does. Read ring.Zone next for when a zone has answered in full.
package usage

import (
	"cmp"
	"slices"

	"github.com/duramendb/duramen/compactor"
	"github.com/duramendb/duramen/distributor"
	"github.com/duramendb/duramen/ingester"
	"github.com/duramendb/duramen/querier/activity"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/tenant"
)

// Report is what one process says, by the roles that it has.
type Report struct {
	// Since is when Written.SeriesBefore were counted, in milliseconds since the Unix epoch.
	Since   int64                        `json:"since,omitempty"`
	Written []ingester.TenantUse         `json:"written,omitempty"`
	Refused []distributor.TenantRefusals `json:"refused,omitempty"`
	Stored  []compactor.TenantSize       `json:"stored,omitempty"`
	// Queries are those of the last hour, by tenant.
	Queries map[string]activity.TenantUse `json:"queries,omitempty"`
}

// Tenant is what one tenant uses. Limits are 0 where there is none.
type Tenant struct {
	Tenant string `json:"tenant"`
	// Series are in memory now; SeriesBefore were at the time that was compared with.
	Series       uint64 `json:"series"`
	SeriesBefore uint64 `json:"series_before"`
	MaxSeries    int    `json:"max_series"`
	// Growth is by which part of SeriesBefore, or of 100 where these were fewer, the series have become more: 1 when they doubled.
	Growth float64 `json:"growth"`
	// SamplesPerSecond is over the last whole minute.
	SamplesPerSecond float64 `json:"samples_per_second"`
	IngestionRate    float64 `json:"ingestion_rate"`
	// RefusedPerMinute are samples refused for good, LimitedPerMinute are requests answered with 429.
	RefusedPerMinute int                         `json:"refused_per_minute"`
	LimitedPerMinute int                         `json:"limited_per_minute"`
	Refusals         []distributor.RefusedReason `json:"refusals,omitempty"`
	// Blocks and SizeBytes are in the bucket.
	Blocks    int   `json:"blocks"`
	SizeBytes int64 `json:"size_bytes"`
	// Queries and QueryCPUSeconds are of the last hour.
	Queries         int64   `json:"queries"`
	QueryCPUSeconds float64 `json:"query_cpu_seconds"`
	// LastWrite is in milliseconds since the Unix epoch, 0 when the ingesters have started since.
	LastWrite int64 `json:"last_write"`

	version uint64 // of the manifest
}

// steady is the number of series below which a tenant's growth is told as if it had had so many: from 1 to 10 is no news.
const steady = 100

// Add adds up what processes say, by their instance ID. r is nil without a cluster. The tenants that are named are there in any case.
// since is what SeriesBefore is about, in milliseconds since the Unix epoch.
func Add(r *ring.Ring, reports map[string]Report, limits *tenant.Limits, named ...string) (_ []*Tenant, since int64) {
	byID, all := map[string]*Tenant{}, []*Tenant{}
	of := func(id string) *Tenant {
		t := byID[id]
		if t == nil {
			t = &Tenant{Tenant: id}
			byID[id], all = t, append(all, t)
		}
		return t
	}
	for _, id := range named {
		of(id)
	}
	for _, report := range reports {
		for _, refused := range report.Refused {
			of(refused.Tenant).addRefusals(refused)
		}
		for _, s := range report.Stored {
			if t := of(s.Tenant); s.Version >= t.version { // compactors may disagree for a moment on whose the tenant is
				t.version, t.Blocks, t.SizeBytes = s.Version, s.Blocks, s.Bytes
			}
		}
	}
	series, before := map[*Tenant]float64{}, map[*Tenant]float64{}
	now, then := countZones(r, reports)
	now.each(func(u ingester.TenantUse, share float64) {
		t := of(u.Tenant)
		series[t] += float64(u.Series) * share
		t.SamplesPerSecond += u.SamplesPerSecond * share
		t.LastWrite = max(t.LastWrite, u.LastWrite)
	})
	then.each(func(u ingester.TenantUse, share float64) { before[of(u.Tenant)] += float64(u.SeriesBefore) * share })
	for _, report := range reports {
		for id, use := range report.Queries {
			if t := byID[id]; t != nil { // a name that only queries have is no tenant
				t.Queries += use.Times
				t.QueryCPUSeconds += use.CPUSeconds
			}
		}
	}
	for _, t := range all {
		t.Series, t.SeriesBefore = uint64(series[t]+0.5), uint64(before[t]+0.5)
		t.Growth = (float64(t.Series) - float64(t.SeriesBefore)) / max(steady, float64(t.SeriesBefore))
		v := limits.Values(t.Tenant)
		t.MaxSeries, t.IngestionRate = v.MaxSeries, v.IngestionRate
	}
	return all, slices.Concat(then.zones...).since()
}

func (t *Tenant) addRefusals(refused distributor.TenantRefusals) {
	t.LimitedPerMinute += refused.LimitedPerMinute
	for _, r := range refused.Reasons {
		t.RefusedPerMinute += r.PerMinute
		i := slices.IndexFunc(t.Refusals, func(known distributor.RefusedReason) bool { return known.Reason == r.Reason })
		if i < 0 {
			t.Refusals = append(t.Refusals, r)
			continue
		}
		known := &t.Refusals[i]
		known.PerMinute += r.PerMinute
		if r.Last > known.Last {
			known.Last, known.Example = r.Last, r.Example
		}
	}
	slices.SortFunc(t.Refusals, func(a, b distributor.RefusedReason) int {
		return cmp.Or(cmp.Compare(b.PerMinute, a.PerMinute), cmp.Compare(b.Last, a.Last), cmp.Compare(a.Reason, b.Reason))
	})
}
