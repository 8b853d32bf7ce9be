package ingester

import (
	"cmp"
	"context"
	"math"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb/index"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// reporter is the part of an Ingester that serves statistics about tenants.
type reporter struct {
	tenants   *tenantSet
	deletions *tenantDeletions
	history   *seriesHistory
	now       func() time.Time
}

// TenantStats describes one tenant in the response of GET /ingester/tenants.
type TenantStats struct {
	Tenant string `json:"tenant"`
	// State is closed, opening, open, reopening or closing. It is deleting for a tenant that is marked
	// for deletion.
	State string `json:"state"`
	// Corrupt is true if the tenant has a corrupt WAL or a quarantined block. The log and the
	// tenant's directory have the details.
	Corrupt bool `json:"corrupt"`
	// Series is the number of active series.
	Series uint64 `json:"series"`
	// SamplesPerSecond is the ingestion rate during the last full minute, excluding rule results.
	SamplesPerSecond float64 `json:"samples_per_second"`
	// LastAppend and LastFlush are the times of the last write and the last head compaction. They
	// are zero if unknown, such as after a restart.
	LastAppend time.Time `json:"last_append,omitzero"`
	LastFlush  time.Time `json:"last_flush,omitzero"`
	// OldestInMemory is the time of the oldest sample that is not in a block yet. It is zero if
	// there is no such sample, or if the tenant is not open.
	OldestInMemory time.Time `json:"oldest_in_memory,omitzero"`
	// LocalBlocks is the number of blocks on the local disk. UnshippedBlocks is the number of these
	// blocks that are not in the bucket.
	LocalBlocks     int `json:"local_blocks"`
	UnshippedBlocks int `json:"unshipped_blocks"`
}

// TenantStats returns the statistics of all tenants, sorted by ID. It does not open the TSDBs of
// idle tenants.
func (rp *reporter) TenantStats() []TenantStats {
	all := rp.tenants.all()
	out := make([]TenantStats, 0, len(all))
	for _, t := range all {
		s := statsOf(t, rp.now())
		if rp.deletions.checkNotDeleted(t.id) != nil {
			s.State = "deleting"
		}
		out = append(out, s)
	}
	slices.SortFunc(out, func(a, b TenantStats) int { return cmp.Compare(a.Tenant, b.Tenant) })
	return out
}

// UserStats returns the number of active series and the ingestion rates of a tenant. It does not open
// a closed TSDB.
//
// UserStats returns an errkind.Unavailable error while the ingester is starting or stopping, and an
// errkind.Gone error if the tenant is marked for deletion.
func (rp *reporter) UserStats(_ context.Context, tenantID string) (ingesterapi.UserStats, error) {
	t, err := rp.tenants.forRead(tenantID)
	if err != nil || t == nil {
		return ingesterapi.UserStats{}, err
	}
	s := statsOf(t, rp.now())
	ruleRate, _ := t.ruleRate.Add(0, rp.now())
	return ingesterapi.UserStats{
		Series: s.Series, SamplesPerSecond: s.SamplesPerSecond, ResultsPerSecond: ruleRate,
	}, nil
}

func statsOf(t *tenantDB, now time.Time) TenantStats {
	s := TenantStats{Tenant: t.id, State: t.currentState().String()}
	s.SamplesPerSecond, s.LastAppend = t.rate.Add(0, now)
	inst := t.tryAcquire()
	if inst == nil {
		s.Series = t.parkedSeries().InMemory
		return s
	}
	defer inst.release()

	blocks := inst.db.Blocks()
	s.Series = inst.db.Head().NumSeries()
	s.LocalBlocks, s.UnshippedBlocks = len(blocks), len(inst.blocks.Unshipped(blocks))
	if oldest := inst.oldestInMemory(); oldest != everythingShipped {
		s.OldestInMemory = time.UnixMilli(oldest).UTC()
	}
	s.Corrupt = inst.report.HasCorruption()
	if ms := inst.compactor.lastFlush.Load(); ms != 0 {
		s.LastFlush = time.UnixMilli(ms)
	}
	return s
}

// HeadStats returns cardinality statistics of a tenant's TSDB head. The limit argument is the
// maximum length of each top-N list. All values are zero for an unknown tenant. The values may be
// up to 30 seconds old, because the TSDB caches them.
//
// HeadStats returns an errkind.Unavailable error while the ingester is starting, stopping or
// reopening the tenant's TSDB.
func (rp *reporter) HeadStats(ctx context.Context, tenantID string, limit int) (ingesterapi.HeadStats, error) {
	inst, err := rp.tenants.acquireForRead(ctx, tenantID)
	if err != nil || inst == nil {
		return ingesterapi.HeadStats{}, err
	}
	defer inst.release()

	s := inst.db.Head().Stats(labels.MetricName, limit)
	out := ingesterapi.HeadStats{
		Series: s.NumSeries, LabelPairs: s.IndexPostingStats.NumLabelPairs, Chunks: inst.appender.counters.HeadChunks(),
		SeriesByMetric: toCounts(s.IndexPostingStats.CardinalityMetricsStats),
		SeriesByPair:   toCounts(s.IndexPostingStats.LabelValuePairsStats),
		ValuesByLabel:  toCounts(s.IndexPostingStats.CardinalityLabelStats),
		BytesByLabel:   toCounts(s.IndexPostingStats.LabelValueStats),
	}
	if s.MinTime <= s.MaxTime && s.MinTime != math.MaxInt64 { // An empty head has no time range.
		out.MinTime, out.MaxTime = s.MinTime, s.MaxTime
	}
	return out, nil
}

// toCounts converts the TSDB's statistics. It copies the names, because they point into labels that
// the head may release.
func toCounts(stats []index.Stat) []ingesterapi.Count {
	out := make([]ingesterapi.Count, len(stats))
	for n, s := range stats {
		out[n] = ingesterapi.Count{Name: strings.Clone(s.Name), Value: s.Count}
	}
	return out
}

// TenantsHandler returns the handler for GET /ingester/tenants. The response is {"tenants":
// [TenantStats, ...]}, sorted by tenant ID. The handler does not open the TSDBs of idle tenants.
func (rp *reporter) TenantsHandler() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		errkind.WriteJSON(w, http.StatusOK, map[string][]TenantStats{"tenants": rp.TenantStats()})
	})
}
