// Package tiered reads a tenant's samples from two tiers: ingesters and blocks in the bucket.
//
// A Querier divides its time range between the tiers and merges their series. It returns every
// acknowledged sample exactly once, unless it reports a gap or an error.
//
// The package uses these terms:
//   - The manifest is the list of a tenant's blocks and deletions.
//   - The cut is the time that divides a query. Older samples come from blocks.
//   - A plan is the choice of a cut, a manifest version and ingesters for one tenant.
//   - Coverage is an ingester's report of the samples that it still holds. It includes the floor,
//     the time from which the ingester has deleted no samples.
//   - A pin holds the decisions of a plan that all pieces of a split query share (see package split).
//   - An attempt is one execution of a query.
//   - A gap is a warning that samples may be missing (see package incomplete).
//
// Package engine handles concurrency limits, memory limits and retries. See
// ingesterapi.PinnedManifest for the contract with ingesters, and package chunkstore/reader for the
// blocks.
package tiered

import (
	"cmp"
	"context"
	"log/slog"
	"math"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/prometheus/storage"
	"golang.org/x/time/rate"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/tombstone"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/wallclock"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
)

// Recent provides a query with recent samples from the ingesters. Older samples come from blocks in
// the bucket. The view argument of ChunkQuerier describes how the query is divided between the two.
// The returned querier must provide:
//   - every sample at or after the timestamp view.Cut, and
//   - every older sample that is not in the blocks listed in version view.Version of the tenant's
//     manifest.
//
// It must omit the samples that view.Deletions hides. Other extra samples are
// harmless, because duplicates are removed later. The returned Coverage reports
// whether the ingesters still hold all required samples. A single goroutine uses and closes the
// querier.
type Recent interface {
	ChunkQuerier(ctx context.Context, tenantID string, view ingesterapi.PinnedManifest, mint, maxt int64) (
		storage.ChunkQuerier, ingesterapi.Coverage, error)
}

// ReplicatedRecent is an optional extension of [Recent] that chooses among the replicas of a cluster.
type ReplicatedRecent interface {
	// ReplicaQuerier is like Recent.ChunkQuerier, but lets the query influence the choice.
	ReplicaQuerier(
		ctx context.Context, choice ReplicaChoice, tenantID string, view ingesterapi.PinnedManifest, mint, maxt int64,
	) (StableQuerier, ingesterapi.Coverage, error)
}

// ReplicaChoice describes how a ReplicatedRecent chooses replicas. The zero value is always safe.
type ReplicaChoice struct {
	Caller Caller
	// Stable prefers the same replicas for every query of a tenant. A cached result stays valid only while the
	// same replicas report the same write counts.
	Stable bool
	// Zones are read first. The list may be empty.
	Zones []string
}

// StableQuerier is a querier over ingesters that can prefer the same replicas for every query of a
// tenant. This allows query results to be cached, because a cached result is validated against the
// replicas that produced it. ReplicatedRecent provides such queriers.
type StableQuerier interface {
	storage.ChunkQuerier
	// Cacheable reports whether the result may be cached. That requires that the ingesters' write
	// counters (Coverage.Stored) describe all series returned so far. It is false if other replicas
	// responded, if samples may be missing, or if a replica does not count its writes. It may be
	// called after Close.
	Cacheable() bool
	// Zones returns the zones whose write counters were read. The caller must not modify the result.
	Zones() []string
}

// Store reads samples from blocks in the bucket. ChunkQuerier must read all of the given blocks and
// no others, or fail. It must omit the deleted samples that the "hidden" argument describes. It
// must also omit samples outside [mint, maxt], even if the hints of a Select call request them.
type Store interface {
	ChunkQuerier(tenant string, blocks []manifest.Block, hidden *tombstone.Set, mint, maxt int64) (
		storage.ChunkQuerier, error)
}

// Manifests provides the manifests of tenants. A manifest lists a tenant's blocks and series
// deletions.
type Manifests interface {
	// Summary returns the manifest in memory, or nil. It performs no I/O, and the result may lack its blocks.
	Summary(tenant string) *manifest.Manifest
	// FindUnlistedBlock checks whether a tenant without a manifest has blocks that still have to be
	// added to one. It returns the ID of one such complete block, or the zero ULID if there is
	// none.
	FindUnlistedBlock(ctx context.Context, tenant string) (ulid.ULID, error)
	// Current returns the newest known manifest. It reads from the bucket only if no manifest is in
	// memory.
	Current(ctx context.Context, tenant string) (*manifest.Manifest, error)
	// Refresh checks the bucket for newer versions and returns the newest manifest.
	Refresh(ctx context.Context, tenant string) (*manifest.Manifest, error)
	// NewestVersion returns the highest version that is in memory or was announced since the last
	// Refresh.
	NewestVersion(tenant string) uint64
	// NoteVersion records that another process has written a version.
	NoteVersion(tenant string, version uint64)
	// HistoryLost reports whether the bucket has lost the versions that this process has read. It performs no I/O.
	HistoryLost(tenant string) bool
}

// Options are the optional arguments of New.
type Options struct {
	// LookbackDelta is added to Limits.MaxQueryLength, because PromQL adds it to every selector.
	LookbackDelta time.Duration
	// ClockCheck detects a wrong system clock. Queries hide samples beyond the retention period
	// only while it reports the clock as trustworthy.
	ClockCheck wallclock.Check
	// BucketGap returns a warning if the bucket may lack blocks or deletions. If readsBlocks is false, it must
	// wait only briefly for the bucket.
	BucketGap func(ctx context.Context, readsBlocks bool) (warning, err error)
	// VerifyBucket returns an error if the bucket may be a copy. It may perform I/O.
	VerifyBucket func(context.Context) error
	// LocalFloor returns the time from which the only ingester holds all samples of the manifest's blocks, in
	// milliseconds. It must be nil in a cluster.
	LocalFloor func(context.Context, *manifest.Manifest) (int64, error)
}

// Storage creates queriers that merge samples from ingesters and from blocks in the bucket. It also
// keeps the list of blocks of each queried tenant up to date. It is safe for concurrent use.
type Storage struct {
	opts      Options
	recent    Recent
	store     Store
	manifests *manifestTracker
	limits    tenant.LimitsSource
	now       func() time.Time
	log       *slog.Logger
	metrics   *metrics
	gapLogs   map[string]*rate.Sometimes // by outcome
}

// New returns a Storage. It starts no goroutine.
func New(
	opts Options, recent Recent, store Store, manifests Manifests, limits tenant.LimitsSource, now func() time.Time,
	log *slog.Logger, reg prometheus.Registerer,
) *Storage {
	if opts.BucketGap == nil {
		opts.BucketGap = func(context.Context, bool) (warning, err error) { return nil, nil }
	}
	if opts.VerifyBucket == nil {
		opts.VerifyBucket = func(context.Context) error { return nil }
	}
	if opts.LocalFloor == nil {
		opts.LocalFloor = func(context.Context, *manifest.Manifest) (int64, error) { return math.MinInt64, nil }
	}
	m := newMetrics(reg)
	return &Storage{
		opts: opts, recent: recent, store: store, manifests: newManifestTracker(manifests, now, m), limits: limits,
		now: now, log: log, metrics: m,
		gapLogs: map[string]*rate.Sometimes{
			gapContinued:  {Interval: gapLogInterval},
			gapUnverified: {Interval: gapLogInterval},
			gapAllowed:    {Interval: gapLogInterval},
			gapRejected:   {Interval: gapLogInterval},
		},
	}
}

// Run keeps the cached block lists (manifests) of recently queried tenants up to date until ctx is
// done. If Run is not called, queries refresh these lists themselves.
func (s *Storage) Run(ctx context.Context) error { return s.manifests.run(ctx) }

// BlocksBefore returns the time before which queries of all tenants read blocks, in milliseconds since the Unix
// epoch. It ignores the rounding for cacheable queries.
func (s *Storage) BlocksBefore() int64 { return s.now().Add(-recentRange).UnixMilli() }

// NeedsBucket reports whether a query that starts at mint is expected to read from the bucket.
func (s *Storage) NeedsBucket(tenantID string, mint int64) bool {
	cut, _, _ := s.manifests.cut(tenantID, false)
	return mint < cut
}

// Deletions returns the tenant's requests to delete series, limited to requests that overlap [mint,
// maxt]. They are read from the tenant's manifest. If the bucket is unavailable, Deletions uses a
// cached copy of the manifest. The result includes the tenant's retention rules.
//
// It returns an errkind.Unavailable error if there is no cached copy, or if that copy is known to be outdated.
func (s *Storage) Deletions(ctx context.Context, tenantID string, mint, maxt int64) (*tombstone.Set, error) {
	s.manifests.awaitNewest(ctx, tenantID)
	m, warning := s.manifests.peek(ctx, tenantID)
	if warning = cmp.Or(s.manifests.lostWarning(tenantID), warning); warning != nil {
		s.reportGap(ctx, tenantID, gapRejected, warning)
		return nil, errkind.New(errkind.Unavailable, "tenant %s: cannot read the list of deletions: %s", tenantID,
			warning.Error())
	}
	return s.hidden(tenantID, m, s.retentionTime(tenantID), mint, maxt)
}

// NewestManifest reads the tenant's newest manifest from the bucket. It returns an errkind.Gone error
// if the tenant is marked for deletion.
func (s *Storage) NewestManifest(ctx context.Context, tenantID string) (*manifest.Manifest, error) {
	// The other members would not see a deletion in a copy of the bucket.
	if err := s.opts.VerifyBucket(ctx); err != nil {
		return nil, errkind.New(errkind.Unavailable, "tenant %s: %w", tenantID, err)
	}
	m, err := s.manifests.source.Refresh(ctx, tenantID)
	if err == nil {
		// A series deletion that was recorded for a deleted tenant would take effect if the tenant
		// were restored.
		err = checkNotDeleted(tenantID, m)
	}
	return m, err
}

// CheckUnlisted returns an error if a tenant has blocks in the bucket but no manifest. Queries would
// miss these blocks.
func (s *Storage) CheckUnlisted(ctx context.Context, tenantID string) error {
	return s.manifests.checkUnlisted(ctx, tenantID)
}
