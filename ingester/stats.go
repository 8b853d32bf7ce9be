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
	"github.com/duramendb/duramen/internal/ingesterapi"
)

// TenantStats is one entry of GET /ingester/tenants.
type TenantStats struct {
	Tenant string `json:"tenant"`
	// State is closed, opening, open, reopening or closing.
	State string `json:"state"`
	// Damaged is set when a log or a block was found damaged and set aside; see the log and the folder.
	Damaged bool `json:"damaged"`
	// Series is how many series are in memory.
	Series uint64 `json:"series"`
	// SamplesPerSecond is over the last whole minute, without results of rules.
	SamplesPerSecond float64 `json:"samples_per_second"`
	// LastAppend and LastFlush are zero when unknown: a restart forgets them.
	LastAppend time.Time `json:"last_append,omitzero"`
	LastFlush  time.Time `json:"last_flush,omitzero"`
	// OldestInMemory is the time of the oldest sample that is in no block yet, zero when there is none or when it is
	// unknown, for the tenant is not open.
	OldestInMemory time.Time `json:"oldest_in_memory,omitzero"`
	// LocalBlocks are on this disk, UnshippedBlocks of them not in the bucket.
	LocalBlocks     int `json:"local_blocks"`
	UnshippedBlocks int `json:"unshipped_blocks"`
}

// TenantStats returns all tenants by name. It opens none.
func (i *Ingester) TenantStats() []TenantStats {
	all := i.tenants.all()
	out := make([]TenantStats, 0, len(all))
	for _, t := range all {
		out = append(out, t.stats(i.now()))
	}
	slices.SortFunc(out, func(a, b TenantStats) int { return cmp.Compare(a.Tenant, b.Tenant) })
	return out
}

// UserStats returns how much a tenant writes. It opens no tenant: a closed one has no series in memory.
//
// Kinds of errors: Unavailable while starting or stopping, Gone for a tenant that is to be deleted.
func (i *Ingester) UserStats(_ context.Context, tenantID string) (ingesterapi.UserStats, error) {
	t, err := i.tenantToRead(tenantID)
	if err != nil || t == nil {
		return ingesterapi.UserStats{}, err
	}
	s := t.stats(i.now())
	ofRules, _ := t.ruleRate.Add(0, i.now())
	return ingesterapi.UserStats{Series: s.Series, SamplesPerSecond: s.SamplesPerSecond, ResultsPerSecond: ofRules}, nil
}

func (t *tenantDB) stats(now time.Time) TenantStats {
	s := TenantStats{Tenant: t.id, State: t.currentState().String()}
	s.SamplesPerSecond, s.LastAppend = t.rate.Add(0, now)
	l := t.tryAcquire()
	if l == nil {
		return s
	}
	defer l.release()
	blocks := l.db.Blocks()
	s.Series = l.db.Head().NumSeries()
	s.LocalBlocks, s.UnshippedBlocks = len(blocks), len(l.blocks.Unshipped(blocks))
	if oldest := l.oldestInMemory(); oldest != everythingShipped {
		s.OldestInMemory = time.UnixMilli(oldest).UTC()
	}
	s.Damaged = l.report.Damaged()
	if ms := l.lastFlush.Load(); ms != 0 {
		s.LastFlush = time.UnixMilli(ms)
	}
	return s
}

func (t *tenantDB) currentState() tenantState {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.state
}

// HeadStats says what the tenant's series in memory consist of, with the limit largest of each list. A tenant without
// data here has zeros. The numbers are up to half a minute old: they take a pass over all label values, which the TSDB
// does not repeat more often for the same limit.
//
// Kinds of errors: Unavailable while starting, stopping or reopening.
func (i *Ingester) HeadStats(ctx context.Context, tenantID string, limit int) (ingesterapi.HeadStats, error) {
	l, err := i.find(ctx, tenantID)
	if err != nil || l == nil {
		return ingesterapi.HeadStats{}, err
	}
	defer l.release()
	s := l.db.Head().Stats(labels.MetricName, limit)
	out := ingesterapi.HeadStats{
		Series: s.NumSeries, LabelPairs: s.IndexPostingStats.NumLabelPairs, Chunks: l.counters.HeadChunks(),
		SeriesByMetric: counts(s.IndexPostingStats.CardinalityMetricsStats),
		SeriesByPair:   counts(s.IndexPostingStats.LabelValuePairsStats),
		ValuesByLabel:  counts(s.IndexPostingStats.CardinalityLabelStats),
		BytesByLabel:   counts(s.IndexPostingStats.LabelValueStats),
	}
	if s.MinTime <= s.MaxTime && s.MinTime != math.MaxInt64 { // else nothing was appended yet
		out.MinTime, out.MaxTime = s.MinTime, s.MaxTime
	}
	return out, nil
}

// counts copies the names, which are parts of labels that may be dropped from memory.
func counts(stats []index.Stat) []ingesterapi.Count {
	out := make([]ingesterapi.Count, len(stats))
	for n, s := range stats {
		out[n] = ingesterapi.Count{Name: strings.Clone(s.Name), Value: s.Count}
	}
	return out
}

// TenantsHandler answers GET /ingester/tenants with {"tenants": [TenantStats…]}, by name. It opens none.
func (i *Ingester) TenantsHandler() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		errkind.WriteJSON(w, http.StatusOK, map[string][]TenantStats{"tenants": i.TenantStats()})
	})
}
