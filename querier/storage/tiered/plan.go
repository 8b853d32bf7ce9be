package tiered

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/util/annotations"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/reader"
	"github.com/duramendb/duramen/chunkstore/tenantdeletion"
	"github.com/duramendb/duramen/chunkstore/tombstone"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/settings/duration"
	"github.com/duramendb/duramen/internal/tracing"
	"github.com/duramendb/duramen/protocol/incomplete"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier/storage/gapfill"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/readcost"
)

// recentRange is the age that separates recent samples, which queries read only from ingesters,
// from older samples in the bucket. It is one hour less than the 12 hours for which ingesters keep
// samples, so that they can delete local blocks without affecting running queries.
//
// For a cacheable query, the boundary (now minus recentRange) is rounded down to a multiple of 30
// minutes, because each move of the boundary invalidates cached results.
const recentRange = 11 * time.Hour

// plan describes which part of a query's time range is read from blocks and which part from
// ingesters.
type plan struct {
	view ingesterapi.PinnedManifest
	// blocks are the blocks of the manifest that overlap [mint, storeMaxt]. If there are none, the
	// store is not queried.
	blocks    []manifest.Block
	storeMaxt int64
	// classes is the tenant's classification of external labels.
	classes tenant.BlockLabels
	// replicas holds the blocks of each HA replica, in the order of preference. If there is a replica,
	// unreplicated holds the other blocks, and the plan covers a margin around the query's time range.
	replicas     [][]reader.Part
	unreplicated []reader.Part
	// deletions are the series deletions and retention rules that affect [mint, maxt]. The Store applies
	// them to blocks itself, and the ingesters apply the deletions in view.
	deletions *tombstone.Set
	// manifest is the manifest that the plan is based on. It is nil if the whole range is outside
	// the retention period.
	manifest *manifest.Manifest
	// warnings report lost samples, and deletions that may be missing from the manifest.
	warnings annotations.Annotations
	lost     bool // true if samples in the time range are known to be lost
}

// makePlan decides where a query over [mint, maxt] reads its samples. Samples at or after the time
// "cut" come from ingesters. Older samples come from the blocks listed in the tenant's manifest m,
// which may be nil only if no older samples are needed. makePlan has no side effects.
func makePlan(m *manifest.Manifest, cut, mint, maxt int64) plan {
	p := plan{view: ingesterapi.PinnedManifest{Cut: cut}}
	if m == nil {
		return p
	}
	p.view.Version = m.Version
	p.storeMaxt = min(maxt, cut-1)
	if mint > p.storeMaxt {
		return p
	}

	for _, b := range m.Blocks {
		if b.Overlaps(mint, p.storeMaxt) {
			p.blocks = append(p.blocks, b)
		}
	}
	return p
}

// addGaps adds a warning for each lost range. It also adds manifestWarning, unless that is nil.
func (p *plan) addGaps(lost []manifest.LostRange, manifestWarning error) {
	if manifestWarning != nil {
		p.warnings.Add(manifestWarning)
	}
	for _, r := range lost {
		p.lost = true
		samples := fmt.Sprintf("samples from %s to %s", formatTime(r.MinTime), formatTime(r.MaxTime))
		p.warnings.Add(incomplete.Warning(samples, "of data loss: "+r.Reason))
	}
}

// tiers holds the open queriers for the two sources of a query, ingesters and blocks, and the plan
// that divides the time range between them.
type tiers struct {
	plan

	recent, store storage.ChunkQuerier
	// both is true if the plan reads blocks. Otherwise store is nil.
	both bool
	// parts are the blocks and rollups that store reads. If it is nil, store reads plan.blocks.
	parts []reader.Part
	// retentionStart is the oldest timestamp that the query may return, or math.MinInt64.
	retentionStart int64
	// retentionTime is the result of Storage.retentionTime that the plan is based on.
	retentionTime int64
	// stored holds the write counts that the ingesters reported.
	stored []ingesterapi.CommitCounts
}

func (t tiers) Close() error {
	err := t.recent.Close()
	if t.both {
		err = errors.Join(err, t.store.Close())
	}
	return err
}

// open divides the query's time range between ingesters and blocks, and opens a querier for each part.
// Samples outside the tenant's retention period are excluded. If the "fresh" argument is true, open
// first reloads the tenant's manifest from the bucket.
//
// open returns errOutdatedPlan if the ingesters no longer hold all samples of their part.
func (q *Querier) open(ctx context.Context, tenantID string, fresh bool) (_ tiers, err error) {
	s, out := q.storage, tiers{recent: storage.NoopChunkedQuerier(), retentionTime: q.storage.retentionTime(tenantID)}
	if q.pin != nil {
		out.retentionTime = q.pin.RetentionTime
	}
	out.retentionStart = s.retentionStartAt(tenantID, out.retentionTime)
	mint, maxt := max(q.mint, out.retentionStart), q.maxt
	if mint > maxt {
		return out, nil
	}

	ctx, span := tracing.Start(ctx, "querier.plan")
	defer func() { endPlanSpan(span, tenantID, out.plan, err) }()
	cut, departures, since := s.manifests.cut(tenantID, q.cacheable)
	if fresh {
		since = s.manifests.nextSequence()
	} else if q.pin != nil {
		cut = q.pin.Cut
	}
	q.awaitManifest(ctx, tenantID)
	if out.plan, err = s.plan(ctx, tenantID, cut, mint, maxt, since); err != nil {
		return out, err
	}
	out.classes = s.limits.For(tenantID).BlockLabels
	replicated := out.hasReplicas(mint, maxt)
	if replicated {
		mint, maxt = widen(mint, maxt, gapfill.Reach)
	}
	if out.deletions, err = s.hidden(tenantID, out.manifest, out.retentionTime, mint, maxt); err != nil {
		return out, err
	}
	if replicated {
		out.includeReplicas(mint, maxt)
	}

	out.view.Deletions = out.deletions.Encode()

	// Contact the ingesters first, because they report whether they still hold the expected
	// samples.
	var coverage ingesterapi.Coverage
	if out.recent, coverage, err = q.openRecent(ctx, tenantID, out.plan, mint, maxt); err != nil {
		return out, fmt.Errorf("failed to query ingesters for tenant %s: %w", tenantID, err)
	}
	s.manifests.source.NoteVersion(tenantID, coverage.NewestVersion)
	out.stored = coverage.Stored
	coverage.Floor = max(coverage.Floor, out.manifest.ImportedUntil) // No ingester holds imported samples.

	// An ingester that has left the ring cannot report that the manifest is too old to list its
	// blocks, so a new departure also invalidates the plan.
	departed := mint < cut && coverage.Departures != departures
	if departed || !coverage.Fits(out.view, mint) {
		s.manifests.recordCoverage(tenantID, coverage)
		if err := out.recent.Close(); err != nil {
			return out, fmt.Errorf("close ingester querier for tenant %s: %w", tenantID, err)
		}
		cause := errOutdatedPlan
		if departed || coverage.Floor > cut {
			cause = fmt.Errorf("%w: %w", ErrIngestersChanged, cause)
		}
		return out, errkind.New(errkind.Unavailable,
			"query of tenant %s may miss samples: ingesters may no longer have data before timestamp %d, and the "+
				"querier needs an up-to-date block list (version %d or later) to find that data in the bucket; %w",
			tenantID, coverage.Floor, coverage.DeletedVersion, cause)
	}

	// An ingester serves reads as soon as it has recorded a loss, so the lost ranges must come from a manifest
	// that is as new as the ingester's. The rest of the plan stays valid. A new plan would be no solution,
	// because a tenant with frequent uploads could outdate each attempt.
	if coverage.NewestVersion > out.manifest.Version {
		q.awaitManifest(ctx, tenantID)
		newest, warning := s.manifests.peek(ctx, tenantID)
		out.addGaps(newest.LostIn(mint, maxt), warning)
		if warning == nil && q.pin == nil && newest.Version > out.manifest.Version &&
			isCorrected(out.manifest, newest) {
			return out, errors.Join(errkind.New(errkind.Unavailable, "tenant %s has a new deletion or import: %w",
				tenantID, errOutdatedPlan), out.recent.Close())
		}
	}

	if err := q.checkPin(tenantID, &out); err != nil {
		return out, errors.Join(err, out.recent.Close())
	}
	if len(out.blocks) > 0 {
		if out.store, err = s.store.ChunkQuerier(tenantID, out.blocks, out.deletions, mint, out.storeMaxt); err != nil {
			return out, errors.Join(fmt.Errorf("failed to query blocks of tenant %s: %w", tenantID, err),
				out.recent.Close())
		}
		out.both = true
	}
	if out.lost {
		s.metrics.lost.Inc()
	}
	return out, nil
}

// isCorrected reports whether the deletions or the range of the imports differ between two manifest versions.
func isCorrected(old, newest *manifest.Manifest) bool {
	return old.NextDeletion != newest.NextDeletion || len(old.Deletions) != len(newest.Deletions) ||
		old.ImportedUntil != newest.ImportedUntil
}

// awaitManifest waits for a slow bucket if an unread manifest would fail the read, or the health of its rule.
func (q *Querier) awaitManifest(ctx context.Context, tenantID string) {
	if !q.attempt.Caller.CarriesWarnings {
		q.storage.manifests.awaitNewest(ctx, tenantID)
	}
}

// openRecent opens the querier that reads recent samples from ingesters.
func (q *Querier) openRecent(
	ctx context.Context, tenantID string, p plan, mint, maxt int64,
) (storage.ChunkQuerier, ingesterapi.Coverage, error) {
	replicated, ok := q.storage.recent.(ReplicatedRecent)
	if !ok {
		return q.storage.openLocal(ctx, tenantID, p, mint, maxt)
	}
	choice := ReplicaChoice{Caller: q.attempt.Caller, Stable: q.cacheable}
	if q.pin != nil {
		choice.Zones = q.pin.Zones
	}
	recent, coverage, err := replicated.ReplicaQuerier(ctx, choice, tenantID, p.view, mint, maxt)
	if err != nil {
		return nil, coverage, err
	}
	if q.cacheable {
		q.stable = append(q.stable, recent)
	}
	return recent, coverage, nil
}

// openLocal opens the querier of a single node's ingester. The floor of the coverage includes the blocks that
// other disks have uploaded.
func (s *Storage) openLocal(
	ctx context.Context, tenantID string, p plan, mint, maxt int64,
) (storage.ChunkQuerier, ingesterapi.Coverage, error) {
	floor, err := s.opts.LocalFloor(ctx, p.manifest)
	if err != nil {
		return nil, ingesterapi.Coverage{}, err
	}
	recent, coverage, err := s.recent.ChunkQuerier(ctx, tenantID, p.view, mint, maxt)
	coverage.Floor = max(coverage.Floor, floor)
	return recent, coverage, err
}

// plan decides which blocks a query over [mint, maxt] reads. Samples older than the "cut" timestamp
// come from blocks, and the rest come from ingesters. Even if no blocks are needed, the result
// includes the known manifest, and warnings about lost samples.
func (s *Storage) plan(
	ctx context.Context, tenantID string, cut, mint, maxt int64, since sequence,
) (p plan, err error) {
	var (
		m       *manifest.Manifest
		warning error
	)
	if mint < cut {
		announced := s.manifests.source.NewestVersion(tenantID)
		// Reading blocks requires a manifest that was refreshed after the logical time "since".
		if m, err = s.pin(ctx, tenantID, cut, since); err != nil {
			return p, err
		}
		warning = s.manifests.behindWarning(tenantID, m, announced)
		p = makePlan(m, cut, mint, maxt)
	} else {
		// A query of recent samples does not require a manifest, so it works while the bucket is
		// unavailable. It may then get a gap.
		p = makePlan(nil, cut, mint, maxt)
		m, warning = s.manifests.peek(ctx, tenantID)
	}

	p.manifest = m
	if err := checkNotDeleted(tenantID, m); err != nil {
		return p, err
	}

	p.addGaps(m.LostIn(mint, maxt), warning)
	p.addGaps(nil, s.manifests.lostWarning(tenantID))
	if errors.Is(warning, errManifestUnknown) { // The result has a gap already, so do not wait for the bucket again.
		return p, nil
	}
	err = s.addBucketGap(ctx, &p, mint < cut)
	return p, err
}

func (s *Storage) addBucketGap(ctx context.Context, p *plan, readsBlocks bool) error {
	warning, err := s.opts.BucketGap(ctx, readsBlocks)
	if err != nil {
		return fmt.Errorf("cannot query samples before %s from the bucket: %w", formatTime(p.view.Cut), err)
	}
	p.addGaps(nil, warning)
	return nil
}

// pin returns the tenant's manifest for a query to use. It fails if the tenant has blocks in the bucket
// but no manifest. The "since" argument limits how old a cached manifest may be (see
// manifestTracker.pin). The "cut" timestamp is used only in error messages.
func (s *Storage) pin(ctx context.Context, tenantID string, cut int64, since sequence) (*manifest.Manifest, error) {
	defer readcost.Of(ctx).Wait(readcost.BlocksReady)()
	ctx, cancel := beforeDeadline(ctx)
	defer cancel()
	m, err := s.manifests.pin(ctx, tenantID, since)
	if err == nil && m.Version == 0 {
		err = s.manifests.checkUnlisted(ctx, tenantID)
	}
	if err == nil {
		return m, nil
	}
	return nil, errkind.Transient(fmt.Errorf(
		"cannot query samples before %s from the bucket: failed to read the manifest (block list) of tenant %s: %w",
		formatTime(cut), tenantID, err))
}

// checkNotDeleted returns an errkind.Gone error if the tenant is marked for deletion.
func checkNotDeleted(tenantID string, m *manifest.Manifest) error {
	if !m.Deleting() {
		return nil
	}
	return tenantdeletion.Gone(tenantID, time.UnixMilli(m.TenantDeletion.RequestedAt))
}

// RetentionStart returns the oldest timestamp that queries of the tenant may return, in
// milliseconds since the Unix epoch. It returns math.MinInt64 if the tenant has no retention
// period. It also does so while clock skew is detected, because a wrong clock could hide all
// samples.
func (s *Storage) RetentionStart(tenantID string) int64 {
	return s.retentionStartAt(tenantID, s.retentionTime(tenantID))
}

// checkLength returns an error if a selector's time range exceeds the tenant's maximum query
// length. The range is [mint, maxt] in milliseconds, narrowed by hints if hints is not nil. The
// lookback delta is added to the limit, because PromQL extends every selector by that much.
func checkLength(
	limits tenant.LimitsSource, tenantID string, lookback time.Duration, mint, maxt int64, hints *storage.SelectHints,
) error {
	limit := limits.For(tenantID).MaxQueryLength
	if limit == 0 || ListsSeries(hints) {
		return nil
	}
	if hints != nil {
		mint, maxt = max(mint, hints.Start), min(maxt, hints.End)
	}
	// Unsigned arithmetic avoids an overflow if the ends are far apart.
	if mint > maxt || uint64(maxt)-uint64(mint) <= uint64((limit+lookback).Milliseconds()) {
		return nil
	}
	return errkind.New(errkind.Unprocessable,
		"tenant %s: a selector of the query spans %s (%s to %s), which exceeds the limit of %s (max_query_length); %s",
		tenantID, formatRange(mint, maxt), formatTime(mint), formatTime(maxt), duration.Text(limit), tenant.RaiseHint)
}

// formatRange formats the length of [mint, maxt] for an error message. It also accepts ranges that
// overflow a time.Duration.
func formatRange(mint, maxt int64) string {
	ms := uint64(maxt) - uint64(mint)
	if ms > uint64(time.Duration(1<<63-1).Milliseconds()) {
		return "more than 290 years"
	}
	return duration.Text((time.Duration(ms) * time.Millisecond).Round(time.Second))
}

func formatTime(ms int64) string { return time.UnixMilli(ms).UTC().Format(time.RFC3339) }

// Reads from the bucket time out shortly before the query does. The query then fails with an error
// that names the slow operation, instead of a generic PromQL timeout. The margin is a tenth of the
// remaining time, and at most 2 seconds.
const (
	storeMargin    = 10
	maxStoreMargin = 2 * time.Second
)

// beforeDeadline returns a context that expires shortly before the deadline of ctx, if ctx has a
// deadline.
func beforeDeadline(ctx context.Context) (context.Context, context.CancelFunc) {
	deadline, ok := ctx.Deadline()
	if !ok {
		return context.WithCancel(ctx)
	}
	return context.WithDeadline(ctx, deadline.Add(-min(time.Until(deadline)/storeMargin, maxStoreMargin)))
}
