package alertmanager

import (
	"context"
	"slices"
	"time"

	"github.com/prometheus/common/model"

	"github.com/duramendb/duramen/chunkstore/tenantdeletion"
	"github.com/duramendb/duramen/ruler/alertmanager/state"
)

// applyDeletions stops the tenants that are being deleted, and drops their state when the deletion has
// finished. It sends one request for all tenants, and none if no tenant is stored.
func (m *Manager) applyDeletions(ctx context.Context) {
	tenants := m.all()
	if !slices.ContainsFunc(tenants, func(t *Tenant) bool {
		t.mu.Lock()
		defer t.mu.Unlock()
		return t.deleting || t.worthSaving()
	}) {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, saveTimeout)
	defer cancel()
	marks, err := access(ctx, m.bucket, func() (map[string]tenantdeletion.Mark, error) {
		return m.deletions.Refresh(ctx)
	})
	if err != nil {
		m.bucketFailed("", err)
		return
	}
	forEach(ctx, tenants, func(t *Tenant) {
		mark, found := marks[t.id]
		t.noteDeletion(found && !mark.Finished(), mark.FinishedAt())
	})
}

// noteDeletion applies the tenant's deletion mark. finishedAt is in Unix milliseconds, or 0.
func (t *Tenant) noteDeletion(inProgress bool, finishedAt int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.deleting && !inProgress {
		t.holdUntil = time.Now().Add(holdTime)
		t.scheduleSave(0)
	}
	t.deleting = inProgress
	t.merge(state.State{DeletedAt: finishedAt})
}

// maintain removes old records, retries what has failed, and follows changes of the ring.
func (t *Tenant) maintain(ctx context.Context) {
	select {
	case <-t.loaded:
	default:
		return
	}
	placement, now := t.m.peers.Placement(t.id), t.m.now()
	clockErr, maxAlerts := t.m.opts.ClockCheck(now), t.m.limits.AlertmanagerMaxAlerts(t.id)

	t.mu.Lock()
	t.notePlacement(placement)
	t.prune(now, clockErr, maxAlerts)
	if time.Since(t.rejectedAt) > rejectionPeriod {
		t.setFault(faultRejected, nil)
	}
	t.retryOrIdle()
	empty := t.isEmpty()
	if empty {
		t.unload()
	} else if slices.ContainsFunc(placement.Others, func(member string) bool { return !t.linkTo(member).ok }) {
		t.schedule(&t.pushJob, 0)
	}
	t.mu.Unlock()

	if !empty && placement.Joined && !placement.IsReplica() {
		t.handOver(ctx)
	}
}

// retryOrIdle retries the work whose memory was denied, or frees the planner. The caller must hold t.mu.
func (t *Tenant) retryOrIdle() {
	switch a := t.active; {
	case a == nil:
	case t.errs[faultConfig] != nil:
		a.outdated = true
	case t.store.Alerts.Len() == 0 && a.marked == 0:
		t.deactivate()
	case a.planner != nil:
		a.planner.RetryDenied()
	}
	if t.active != nil || t.store.Alerts.Len() > 0 {
		t.schedule(&t.flushJob, 0)
	}
}

// prune removes old records. The caller must hold t.mu.
func (t *Tenant) prune(now time.Time, clockErr error, maxAlerts int) {
	inUse := func(string) bool { return t.store.Alerts.Len() > 0 }
	expendable := func(model.Fingerprint) bool { return false }
	if a := t.active; a != nil && !a.outdated && t.errs[faultConfig] == nil && t.store.Complete() {
		inUse = a.planner.InUse
		crowded := maxAlerts > 0 && t.store.Alerts.Len() > maxAlerts/2 || t.errs[faultRejected] != nil
		if crowded || !t.hasReceivers() {
			expendable = a.planner.Settled
		}
	}
	t.applied(t.store.PruneAlerts(now, t.hold(), expendable, inUse))
	if clockErr == nil {
		t.applied(t.store.PruneSilences(now))
	}
}

// handOver unloads a tenant of which this ruler is no longer a replica. It keeps the tenant until the bucket
// and all replicas have its state.
func (t *Tenant) handOver(ctx context.Context) {
	t.mu.Lock()
	accepted := t.accepted
	t.mu.Unlock()
	if t.sync(ctx).missing > 0 || t.saveToBucket(ctx) != nil || t.accessFile(ctx, t.removeFile) != nil {
		return
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	if t.accepted == accepted && !t.onDisk {
		t.unload()
	}
}
