package alertmanager

import (
	"context"
	"slices"
	"time"

	"github.com/duramendb/duramen/chunkstore/tenantdeletion"
)

// applyDeletions stops the tenants that are being deleted, and drops their state when the deletion has
// finished. It sends one request for all tenants, and none if no tenant is stored.
func (m *Manager) applyDeletions(ctx context.Context) {
	tenants := m.all()
	if !slices.ContainsFunc(tenants, func(t *Tenant) bool {
		t.mu.Lock()
		defer t.mu.Unlock()
		return t.deleting || t.storage.worthSaving()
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
		t.storage.noteDeletion(found && !mark.Finished(), mark.FinishedAt())
	})
}

// maintain removes old records, retries what has failed, and follows changes of the ring.
func (t *Tenant) maintain(ctx context.Context) {
	select {
	case <-t.loaded:
	default:
		return
	}
	placement, now := t.m.peers.Placement(t.id), t.m.now()
	clockErr, maxAlerts := t.m.opts.ClockCheck(now), t.m.limits.For(t.id).AlertmanagerMaxAlerts

	t.mu.Lock()
	t.replicator.notePlacement(placement)
	t.prune(now, clockErr, maxAlerts)
	if time.Since(t.rejectedAt) > rejectionPeriod {
		t.setFault(faultRejected, nil)
	}
	t.sender.retryOrIdle()
	empty := t.isEmpty()
	if empty {
		t.unload()
	} else {
		t.replicator.retryLinks(placement)
	}
	t.mu.Unlock()

	if !empty && placement.Joined && !placement.IsReplica() {
		t.handOver(ctx)
	}
}

// prune removes old records. The caller must hold t.mu.
func (t *Tenant) prune(now time.Time, clockErr error, maxAlerts int) {
	expendable, inUse := t.sender.prunable(maxAlerts)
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
	if t.replicator.sync(ctx).missing > 0 || t.storage.saveToBucket(ctx) != nil ||
		t.storage.accessFile(ctx, t.storage.removeFile) != nil {
		return
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	if t.accepted == accepted && !t.storage.onDisk {
		t.unload()
	}
}
