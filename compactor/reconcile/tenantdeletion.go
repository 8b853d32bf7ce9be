package reconcile

import (
	"context"
	"time"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/tenantdeletion"
)

// scanDeletedTenant performs the next step of a tenant's deletion, if one was requested. The caller
// must hold t.mu.
//
// The result is true while the deletion is in progress. The caller must then skip its regular
// cleanup of the tenant, because the data must stay intact until the deletion's grace period ends.
func (r *Reconciler) scanDeletedTenant(
	ctx context.Context, tenantID string, t *tenantState, now scanTime, marks map[string]tenantdeletion.Mark,
) (bool, error) {
	m, err := r.owner.Poll(ctx, tenantID)
	if err != nil {
		return false, nil //nolint:nilerr // The regular scan hits the same error and reports it.
	}

	// A deletion is recorded both in the manifest and in a marker object. Keep the two consistent.
	mark, marked := marks[tenantID]
	pending := marked && !mark.Finished() // A finished mark refers to data that is already deleted.
	if pending || m != nil && m.Deleting() {
		// Refresh the manifest after reading the mark. It then includes any deletion request that
		// was recorded before the mark, and any cancellation by another process.
		if m, err = r.owner.Refresh(ctx, tenantID); err == nil && pending && !m.Deleting() {
			m, err = r.resolveMark(ctx, tenantID, m, mark)
		}
		if err != nil {
			return false, err
		}
	}

	switch {
	case m == nil || m.TenantDeletion == nil:
		t.purgeFinished = false
	case m.Deleting():
		t.purgeFinished = false
		return true, r.advanceDeletion(ctx, tenantID, t, m, pending, now)
	case !t.purgeFinished:
		_, err = tenantdeletion.Purge(ctx, r.bkt, r.owner, tenantID, now.Time, r.opts.PurgeExternalObjects, r.log)
		t.purgeFinished = err == nil
	}
	return false, err
}

// resolveMark handles the case that the bucket has a deletion marker file for a tenant that Duramen
// is not currently deleting. If Cortex or Mimir wrote the file to request the tenant's deletion,
// resolveMark schedules that deletion. A file left over from a canceled or finished deletion
// schedules nothing.
//
// resolveMark returns the tenant's up-to-date manifest.
func (r *Reconciler) resolveMark(
	ctx context.Context, tenantID string, m *manifest.Manifest, mark tenantdeletion.Mark,
) (*manifest.Manifest, error) {
	switch {
	case m.TenantDeletion != nil && m.TenantDeletion.FinishedAt >= mark.DeletionTime*1000:
		return m, nil // The deletion has finished. Purge updates the mark.
	case mark.Duramen != nil:
		return m, tenantdeletion.RemoveMark(ctx, r.bkt, tenantID)
	}
	d, err := r.owner.MarkTenantDeleted(ctx, tenantID, r.cfg.TenantDeletionGracePeriod)
	if err != nil {
		return nil, err
	}
	r.log.Warn("tenant marked for deletion by another system that uses this bucket, such as Cortex or Mimir",
		"tenant", tenantID, "grace_until", time.UnixMilli(d.GraceUntil).UTC())
	return r.owner.Current(ctx, tenantID)
}

// advanceDeletion performs the next step in deleting a tenant. It rewrites the tenant's deletion
// marker file if that is missing. Once the grace period has ended and writes have stopped, it
// deletes the tenant's data from the bucket.
func (r *Reconciler) advanceDeletion(
	ctx context.Context, tenantID string, t *tenantState, m *manifest.Manifest, marked bool, now scanTime,
) error {
	r.owner.MarkCompared(tenantID) // Unlisted blocks of this tenant are excluded on purpose.
	t.nextScan = time.Time{}
	if !marked && t.markMissing {
		// Restore the mark only if two consecutive scans found it missing. A single miss may be a
		// race with a request or a cancellation.
		if err := tenantdeletion.WriteMark(ctx, r.bkt, tenantID,
			tenantdeletion.NewMark(*m.TenantDeletion)); err != nil {
			return err
		}
	}
	t.markMissing = !marked

	if now.clockSkewed || now.UnixMilli() < m.TenantDeletion.GraceUntil {
		return nil
	}
	if r.opts.Stop != nil && !r.opts.Stop(tenantID) {
		r.log.Info("tenant purge is waiting for writes to stop before it deletes the tenant's data", "tenant", tenantID)
		return nil
	}
	finished, err := tenantdeletion.Purge(ctx, r.bkt, r.owner, tenantID, now.Time, r.opts.PurgeExternalObjects, r.log)
	if finished {
		t.purgeFinished = true
		r.metrics.purged.Inc()
	}
	return err
}
