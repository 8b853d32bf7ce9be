package compactor

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/compactor/plan"
	"github.com/duramendb/duramen/tenant"
)

// seriesExpiry is like expiry, but computes Block.SeriesExpiry. The grace period of a block restarts
// whenever plan.NextStage returns a different set of series.
func seriesExpiry(
	m *manifest.Manifest, rules *tenant.RetentionRules, now time.Time, elapsed, grace time.Duration,
) (notes []manifest.Annotation, due bool) {
	limit := max(1, grace.Milliseconds())
	for i := range m.Blocks {
		b := &m.Blocks[i]
		next := b.SeriesExpiry
		switch stage := plan.NextStage(b, rules, now.UnixMilli()); {
		case stage == nil:
			next = manifest.SeriesExpiry{}
		case stage.ID != next.Stage:
			next = manifest.SeriesExpiry{Stage: stage.ID, ExpiredFor: 1}
		case !next.Erased && next.ExpiredFor < limit:
			next.ExpiredFor = min(limit, next.ExpiredFor+elapsed.Milliseconds())
		}
		if was := b.SeriesExpiry; next != was {
			notes = append(notes, manifest.Annotation{ULID: b.ULID, WasSeriesExpiry: was, SeriesExpiry: next})
			due = due || next.Stage != was.Stage || next.ExpiredFor == limit
		}
	}
	return notes, due
}

// logSeriesExpiry logs the grace periods that the saved notes have started.
func (e *expirer) logSeriesExpiry(tenantID string, notes []manifest.Annotation, grace time.Duration) {
	started := 0
	for _, n := range notes {
		if n.SeriesExpiry.Pending() && n.SeriesExpiry.Stage != n.WasSeriesExpiry.Stage {
			started++
		}
	}
	if started > 0 {
		e.log.Info("grace period of retention by selector started", "tenant", tenantID, "blocks", started,
			"grace_period", grace)
	}
}

// markIfUnaffected completes a job for retention by selector without a rewrite if its block contains no
// expired series. The block then keeps its rollup and its cache entries.
func (r *runner) markIfUnaffected(ctx context.Context, a *jobRun, job *plan.Job) (done bool, _ error) {
	if job.Expired == nil || len(job.Deletions) > 0 {
		return false, nil
	}
	b, found := job.Inputs[0], false
	visit := func(lset labels.Labels, _ int64) bool {
		found = job.Expired.Expires(lset)
		return !found
	}
	if err := merge.Scan(ctx, r.mergeConfig(), r.bkt, a.tenant.id, b, a.progress, visit); err != nil || found {
		return false, err
	}

	note := manifest.Annotation{ULID: b.ULID, WasSeriesExpiry: b.SeriesExpiry, SeriesExpiry: b.SeriesExpiry}
	note.SeriesExpiry.Erased = true
	return true, r.manifests.Annotate(ctx, a.tenant.id, note)
}

// swapExpired is like swap for a job that erased expired series. A rewrite can take hours, so the rules,
// the clock and the block's grace period are checked again. m is the manifest of the job's plan.
func (r *runner) swapExpired(
	ctx context.Context, t *tenantState, m *manifest.Manifest, job *plan.Job, change manifest.Change,
) error {
	p := r.scanner.plan(m, r.now(), r.scanner.planLimits(t))
	if !slices.ContainsFunc(p.Jobs, func(j plan.Job) bool { return j.ID == job.ID }) {
		return fmt.Errorf("%w, or its retention rules have changed", errStale)
	}
	b := &job.Inputs[0]
	change.SeriesExpiry = b.SeriesExpiry
	if err := r.swap(ctx, t.id, change); err != nil {
		return err
	}

	r.metrics.retentionRewrites.Inc()
	r.log.Info("expired series erased", "tenant", t.id, "block", b.ULID, "min_time", time.UnixMilli(b.MinTime).UTC(),
		"max_time", time.UnixMilli(b.MaxTime).UTC(), "retention", time.Duration(job.Expired.AgeMillis)*time.Millisecond)
	return nil
}
