// Package querier owns the reading of a tenant's samples: it plans each query over recent data and the blocks of one manifest
// version, merges both exactly, and runs Prometheus' own engine and HTTP API on top. What cannot be read whole is an error with a
// kind. Read ingesterapi.PinnedManifest next for the contract with ingesters, and package chunkstore/reader for the blocks.
package querier

import (
	"cmp"
	"context"
	"log/slog"
	"runtime"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/prometheus/model/exemplar"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/util/features"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/tombstone"
	"github.com/duramendb/duramen/internal/admission"
	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/querier/activity"
	"github.com/duramendb/duramen/querier/resultcache"
)

// Recent answers from what ingesters hold. For a view it owes every sample with t ≥ view.Cut and, at any t, every
// sample that manifest view.Version does not list; more is welcome, the merge is exact. The querier that it returns is
// used by one goroutine and closed by it; Held says whether the answer still completes the view.
type Recent interface {
	ChunkQuerier(ctx context.Context, tenantID string, view ingesterapi.PinnedManifest, mint, maxt int64) (
		storage.ChunkQuerier, ingesterapi.Held, error)
}

// Store answers from exactly the given blocks, without what those of the hidden deletions mean that concern a block, or
// with an error. It keeps to [mint, maxt] whatever the hints say.
type Store interface {
	ChunkQuerier(tenant string, blocks []manifest.Block, hidden *tombstone.Set, mint, maxt int64) (
		storage.ChunkQuerier, error)
}

// Manifests says which blocks a tenant has and what was deleted of them. Current is the newest version known, and asks the
// bucket for one only when none is; Refresh asks it for newer ones.
type Manifests interface {
	// Known is the manifest that is in memory, or nil. It asks nobody.
	Known(tenant string) *manifest.Manifest
	// Unlisted names a complete block of a tenant without a manifest that nobody has looked at yet, the zero ULID for none.
	Unlisted(ctx context.Context, tenant string) (ulid.ULID, error)
	Current(ctx context.Context, tenant string) (*manifest.Manifest, error)
	Refresh(ctx context.Context, tenant string) (*manifest.Manifest, error)
	// NewestVersion is the highest version that is known or was announced since the last Refresh. NoteVersion notes one that
	// another process has written.
	NewestVersion(tenant string) uint64
	NoteVersion(tenant string, version uint64)

	// Delete, CancelDeletion and MarkDeletionsUrgent record what the administration API is asked for.
	Delete(ctx context.Context, tenant string, d manifest.Deletion) (manifest.Deletion, error)
	CancelDeletion(ctx context.Context, tenant string, id uint64) error
	MarkDeletionsUrgent(ctx context.Context, tenant string, ids ...uint64) error
}

// Extras answers what ingesters keep of a tenant besides samples, all of it recent and in bounded memory. What it
// returns stays valid.
type Extras interface {
	// Exemplars returns those with mint ≤ t ≤ maxt, in milliseconds, of the series that match all matchers of one of the
	// sets, by series.
	Exemplars(ctx context.Context, tenantID string, mint, maxt int64, matchers ...[]*labels.Matcher) (
		[]exemplar.QueryResult, error)
	// Metadata returns that of one metric family or, when it is empty, of all of them by name; of each family the one that
	// was told last comes first.
	Metadata(ctx context.Context, tenantID, family string) ([]ingesterapi.Metadata, error)
	// HeadStats says what the series in memory consist of, with the limit largest of each list.
	HeadStats(ctx context.Context, tenantID string, limit int) (ingesterapi.HeadStats, error)
	// Cardinality describes the named labels of the active series that match, or all labels if none is named. Each
	// ingester lists at most limit values of a label; 0 is no limit.
	Cardinality(ctx context.Context, tenantID string, names []string, limit int, matchers ...*labels.Matcher) (
		ingesterapi.Cardinality, error)
}

// Limits says what a query of a tenant may ask for. Zero means no limit. A limit is asked for when it is needed: it may
// change while the process runs.
type Limits interface {
	MaxFetchedSeriesPerQuery(tenantID string) int
	MaxQueryLength(tenantID string) time.Duration
	// MaxQueuedQueries bounds the queries that wait for their turn, and the remote reads that do.
	MaxQueuedQueries(tenantID string) int
	// RetentionPeriod is how old a sample may be that queries show.
	RetentionPeriod(tenantID string) time.Duration
	// MaxDeletions bounds the deletions of series that are remembered at a time.
	MaxDeletions(tenantID string) int
}

// Querier plans and runs queries. It is safe for concurrent use; what Queryable returns is not.
type Querier struct {
	cfg       Config
	recent    Recent
	extras    Extras
	store     Store
	manifests *manifestTracker
	limits    Limits
	now       func() time.Time
	log       *slog.Logger
	metrics   *metrics
	started   time.Time

	parser   parser.Parser
	features features.Collector

	lane              // of whatever is asked by HTTP
	rules    lane     // of rules, which neither wait for the others nor delay them
	reads    *permits // remote reads; nil does not bound them
	guard    *guard
	activity *activity.Queries
	results  *resultcache.Cache   // nil when there is none
	cores    *admission.Semaphore // for the leaves of all queries: tenants take turns
}

// New checks cfg and builds the engines. It starts nothing.
func New(
	cfg Config, recent Recent, extras Extras, store Store, manifests Manifests, limits Limits, now func() time.Time,
	log *slog.Logger, reg prometheus.Registerer,
) (*Querier, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	cfg.CORSOrigin = cmp.Or(cfg.CORSOrigin, noOrigin)
	m := newMetrics(reg)
	q := &Querier{
		cfg: cfg, recent: recent, extras: extras, store: store, limits: limits, now: now, log: log, metrics: m, started: now().UTC(),
		manifests: newManifestTracker(manifests, now, m),
		parser:    cfg.newParser(),
		cores:     admission.New(admission.Config{Capacity: int64(runtime.GOMAXPROCS(0))}),
		activity:  activity.New(now),
	}
	if cfg.RemoteReadConcurrentLimit > 0 {
		q.reads = newPermits("remote reads", cfg.RemoteReadConcurrentLimit, limits, m, m.reads)
	}
	// Names that are removed at the end make series equal over the whole range, and a block need not have the start timestamps that
	// ingesters had.
	if cfg.ResultCacheBytes > 0 && !cfg.EnablePromQLDelayedNameRemoval && !cfg.UseStartTimestamps {
		q.results = resultcache.New(cfg.ResultCacheBytes, m.resultsEvicted)
	}
	q.features = newFeatures(q.parser, cfg.UseStartTimestamps, cfg.AdminAPI)
	q.lane = q.newLane(cfg.MaxConcurrent, cfg.MemoryBytes,
		newPermits("queries", cfg.MaxConcurrent, limits, m, m.running),
		func(n int) *permits { return newPermits("large queries", n, limits, m, m.large) })
	rules := max(fewestRules, cfg.MaxConcurrent/rulesPart)
	q.rules = q.newLane(rules, cfg.MemoryBytes/rulesPart, newRulePermits(rules, m), func(n int) *permits { return newRulePermits(n, m) })
	q.guard = newGuard(q.memoryClasses.small, log, m.ended)
	return q, nil
}

// Service polls the manifests of tenants that are queried, and guards the memory of the process. Without it each query looks
// for itself, and none is ended for memory.
func (q *Querier) Service() *service.Service {
	return service.NewService("querier", service.Phases{Running: func(ctx context.Context) error {
		group, ctx := errgroup.WithContext(ctx)
		group.Go(func() error { return q.manifests.run(ctx) })
		group.Go(func() error { return q.guard.run(ctx) })
		return group.Wait()
	}})
}
