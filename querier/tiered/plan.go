package tiered

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/util/annotations"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/tenantdeletion"
	"github.com/duramendb/duramen/chunkstore/tombstone"
	"github.com/duramendb/duramen/internal/duration"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/internal/readcost"
	"github.com/duramendb/duramen/internal/tracing"
)

// recentRange is how far back a query asks ingesters alone. They keep 12 h; the hour between, of which a
// steady cut takes up to half, is their time to delete while queries run.
const recentRange = 11 * time.Hour

// plan says which tier answers what of [mint, maxt].
type plan struct {
	view ingesterapi.PinnedManifest
	// blocks are those of the manifest that overlap [mint, storeMaxt]; none means that the store is not asked.
	blocks    []manifest.Block
	storeMaxt int64
	// hidden are the deletions of times in [mint, maxt]. The store hides what they mean itself.
	hidden *tombstone.Set
	// manifest is what the plan is made with, nil for a range that is beyond the retention.
	manifest *manifest.Manifest
	// warnings say what is known to be lost, and why deletions may be missing.
	warnings annotations.Annotations
	lost     bool // samples of these times
}

// makePlan divides [mint, maxt] at the cut. It is pure. A nil manifest is right only for a range at or above the cut.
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

// tiers is a planned query: the open queriers of both tiers.
type tiers struct {
	plan

	recent, store storage.ChunkQuerier
	// both is false when recent data is the whole answer and store is unset.
	both bool
	// retained is from when on samples are shown, math.MinInt64 for all.
	retained int64
	// stored is what ingesters said of recent.
	stored []ingesterapi.Stored
}

func (t tiers) Close() error {
	err := t.recent.Close()
	if t.both {
		err = errors.Join(err, t.store.Close())
	}
	return err
}

// open plans a query and opens both tiers, recent data first: it says whether its answer completes the plan. When it does not,
// the error is errOldPlan. fresh asks for a manifest that the bucket has just been asked for. What is beyond the tenant's
// retention is left out.
func (q *Querier) open(ctx context.Context, tenantID string, fresh bool) (_ tiers, err error) {
	s, out := q.storage, tiers{recent: storage.NoopChunkedQuerier(), retained: q.storage.RetentionStart(tenantID)}
	mint, maxt := max(q.mint, out.retained), q.maxt
	if mint > maxt {
		return out, nil
	}
	ctx, span := tracing.Start(ctx, "querier.plan")
	defer func() { describePlan(span, tenantID, out.plan, err) }()
	cut, departures, since := s.manifests.cut(tenantID, q.cacheable)
	if fresh {
		since = s.manifests.nextSequence()
	}
	if out.plan, err = s.plan(ctx, tenantID, cut, mint, maxt, since); err != nil {
		return out, err
	}
	var held ingesterapi.Held
	if out.recent, held, err = q.openRecent(ctx, tenantID, out.view, mint, maxt); err != nil {
		return out, fmt.Errorf("query recent samples of tenant %s: %w", tenantID, err)
	}
	s.manifests.source.NoteVersion(tenantID, held.NewestVersion)
	out.stored = held.Stored
	// Members who have left do not say any more that a manifest is too old for what they held.
	if !held.Fits(out.view, mint) || mint < cut && held.Departures != departures {
		s.manifests.learn(tenantID, held)
		if err := out.recent.Close(); err != nil {
			return out, fmt.Errorf("close the querier of recent samples of tenant %s: %w", tenantID, err)
		}
		return out, errkind.New(errkind.Unavailable, "query tenant %s: ingesters deleted blocks that no manifest lists yet "+
			"(floor %d, deleted up to manifest version %d); %w", tenantID, held.Floor, held.DeletedVersion, errOldPlan)
	}
	if len(out.blocks) > 0 {
		if out.store, err = s.store.ChunkQuerier(tenantID, out.blocks, out.hidden, mint, out.storeMaxt); err != nil {
			return out, errors.Join(fmt.Errorf("query blocks of tenant %s: %w", tenantID, err), out.recent.Close())
		}
		out.both = true
	}
	if out.lost {
		s.metrics.lost.Inc()
	}
	return out, nil
}

// openRecent opens the querier of the recent tier.
func (q *Querier) openRecent(
	ctx context.Context, tenantID string, view ingesterapi.PinnedManifest, mint, maxt int64,
) (storage.ChunkQuerier, ingesterapi.Held, error) {
	replicated, ok := q.storage.recent.(ReplicatedRecent)
	if !ok || !q.cacheable {
		return q.storage.recent.ChunkQuerier(ctx, tenantID, view, mint, maxt)
	}
	recent, held, err := replicated.StableChunkQuerier(ctx, tenantID, view, mint, maxt)
	if err != nil {
		return nil, held, err
	}
	q.stable = append(q.stable, recent)
	return recent, held, nil
}

// plan pins a manifest that was compared with the bucket later than since, and plans with it. A range above the cut needs none,
// so that it is answered while the bucket is away; what is known of deletions and losses counts all the same.
func (s *Storage) plan(ctx context.Context, tenantID string, cut, mint, maxt int64, since sequence) (p plan, err error) {
	var (
		m       *manifest.Manifest
		warning error
	)
	if mint < cut {
		if m, err = s.pin(ctx, tenantID, cut, since); err != nil {
			return p, err
		}
		warning = s.manifests.behindWarning(tenantID)
		p = makePlan(m, cut, mint, maxt)
	} else {
		p = makePlan(nil, cut, mint, maxt)
		m, warning = s.manifests.peek(ctx, tenantID)
	}
	p.manifest = m
	if err := refuseDeleted(tenantID, m); err != nil {
		return p, err
	}
	if warning != nil {
		p.warnings.Add(warning)
	}
	for _, r := range m.LostIn(mint, maxt) {
		p.lost = true
		p.warnings.Add(fmt.Errorf("samples from %s to %s may be missing: they were lost: %s",
			formatTime(r.MinTime), formatTime(r.MaxTime), r.Reason))
	}
	p.hidden, err = s.manifests.deletions(m, mint, maxt)
	return p, err
}

// pin returns the manifest for samples before the cut.
func (s *Storage) pin(ctx context.Context, tenantID string, cut int64, since sequence) (*manifest.Manifest, error) {
	defer readcost.Of(ctx).Wait(readcost.BlocksReady)()
	ctx, cancel := beforeDeadline(ctx)
	defer cancel()
	m, err := s.manifests.pin(ctx, tenantID, since)
	if err == nil && m.Version == 0 {
		err = s.manifests.refuseUnlisted(ctx, tenantID)
	}
	if err == nil {
		return m, nil
	}
	return nil, errkind.Transient(fmt.Errorf(
		"query samples before %s, which are in the bucket: manifest of tenant %s: %w", formatTime(cut), tenantID, err))
}

// refuseDeleted returns an error of kind Gone for a tenant that is to be deleted.
func refuseDeleted(tenantID string, m *manifest.Manifest) error {
	if !m.Deleting() {
		return nil
	}
	return tenantdeletion.Gone(tenantID, time.UnixMilli(m.TenantDeletion.RequestedAt))
}

// RetentionStart returns the time from which on a tenant's samples are shown, in milliseconds since the Unix epoch. A clock in doubt
// hides nothing, for it might hide everything.
func (s *Storage) RetentionStart(tenantID string) int64 {
	period := s.limits.RetentionPeriod(tenantID)
	if period <= 0 || !s.cfg.ClockCheck.Trusts(s.now()) {
		return math.MinInt64
	}
	return s.now().UnixMilli() - period.Milliseconds()
}

// checkLength refuses a selector that reaches over more time than a tenant may ask for. lookback is what the engine adds
// to any selector, so that a range of exactly the limit passes. mint and maxt are those of the querier, in milliseconds;
// hints, which may be nil, narrow them.
func checkLength(limits Limits, tenantID string, lookback time.Duration, mint, maxt int64, hints *storage.SelectHints) error {
	most := limits.MaxQueryLength(tenantID)
	if most == 0 || ListsSeries(hints) {
		return nil
	}
	if hints != nil {
		mint, maxt = max(mint, hints.Start), min(maxt, hints.End)
	}
	if mint > maxt || uint64(maxt)-uint64(mint) <= uint64((most+lookback).Milliseconds()) { // the ends may be far apart
		return nil
	}
	return errkind.New(errkind.Unprocessable,
		"tenant %s: a selector of the query reaches over %s, from %s to %s; the limit max_query_length is %s",
		tenantID, formatRange(mint, maxt), formatTime(mint), formatTime(maxt), duration.Text(most))
}

// formatRange and formatTime write times in milliseconds for people; what a time.Duration cannot hold is "more than 290 years".
func formatRange(mint, maxt int64) string {
	ms := uint64(maxt) - uint64(mint)
	if ms > uint64(time.Duration(1<<63-1).Milliseconds()) {
		return "more than 290 years"
	}
	return duration.Text((time.Duration(ms) * time.Millisecond).Round(time.Second))
}

func formatTime(ms int64) string { return time.UnixMilli(ms).UTC().Format(time.RFC3339) }

// The store has to answer a tenth of a query's remaining time earlier, 2 s at most: so the query fails with the store's error,
// which says what it waited for and where, and not with the engine's, which says that time is up.
const (
	storeMargin    = 10
	maxStoreMargin = 2 * time.Second
)

// beforeDeadline returns a context that ends a little before ctx's deadline, if there is one.
func beforeDeadline(ctx context.Context) (context.Context, context.CancelFunc) {
	deadline, ok := ctx.Deadline()
	if !ok {
		return context.WithCancel(ctx)
	}
	return context.WithDeadline(ctx, deadline.Add(-min(time.Until(deadline)/storeMargin, maxStoreMargin)))
}
