package manifest

import (
	"context"
	"fmt"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/internal/errkind"
)

// Deleting reports whether the deletion of the tenant has been requested and has not finished.
func (m *Manifest) Deleting() bool {
	return m.TenantDeletion != nil && m.TenantDeletion.FinishedAt == 0
}

// tenantDeletionFinished reports whether the tenant was deleted and that deletion has finished.
func (m *Manifest) tenantDeletionFinished() bool {
	return m.TenantDeletion != nil && m.TenantDeletion.FinishedAt != 0
}

// PredatesTenantDeletion reports whether block b is left over from a deleted tenant, as opposed to
// belonging to a new tenant with the same ID. A leftover block was created before the deletion
// finished, and has no samples newer than the end of the deletion's grace period. An operator's
// upload is never a leftover, because uploads are rejected until the deletion has finished.
func (m *Manifest) PredatesTenantDeletion(b *Block) bool {
	return m.tenantDeletionFinished() && !b.FromUpload() &&
		ulid.Time(b.ULID.Time()).UnixMilli() < m.TenantDeletion.FinishedAt && b.MaxTime <= m.TenantDeletion.GraceUntil
}

// MarkTenantDeleted records a request to delete the tenant and returns the stored request. From
// then on, queries for the tenant must be rejected. UndeleteTenant can cancel the request during
// the grace period. If the tenant is already being deleted, the earlier request stays unchanged.
//
// It returns an errkind.Unavailable error while the local clock appears to be wrong. See Add for
// the other errors.
func (o *Owner) MarkTenantDeleted(ctx context.Context, tenantID string, grace time.Duration) (TenantDeletion, error) {
	// A deadline computed from a slow clock could expire as soon as the clock is corrected, which
	// would leave no grace period.
	if o.clockCheck != nil {
		if err := o.clockCheck(o.now()); err != nil {
			return TenantDeletion{}, errkind.Wrap(errkind.Unavailable,
				fmt.Errorf("delete tenant %s: %w", tenantID, err))
		}
	}

	var deletion TenantDeletion
	err := o.edit(ctx, tenantID, "record tenant deletion", func(d *draft) error {
		if !d.next.Deleting() {
			d.next.TenantDeletion = &TenantDeletion{RequestedAt: d.at, GraceUntil: d.at + grace.Milliseconds()}
			d.changed = true
		}
		deletion = *d.next.TenantDeletion
		return nil
	})
	if err != nil {
		return TenantDeletion{}, err // Do not read deletion, because the edit may outlive the call.
	}
	return deletion, nil
}

// UndeleteTenant cancels the deletion of a tenant that was requested with MarkTenantDeleted. It
// returns ErrConflict if it is too late, because the tenant's blocks have been dropped or the
// deletion has finished. It returns nil if no deletion was requested.
func (o *Owner) UndeleteTenant(ctx context.Context, tenantID string) error {
	return o.edit(ctx, tenantID, "undelete tenant", func(d *draft) error {
		t := d.next.TenantDeletion
		switch {
		case t == nil:
			return nil
		case t.FinishedAt != 0:
			return conflict("tenant deletion already finished at %s", formatMillis(t.FinishedAt))
		case t.Blocks > 0:
			return conflict("grace period ended at %s and the tenant's blocks are being deleted",
				formatMillis(t.GraceUntil))
		}
		d.next.TenantDeletion = nil
		d.changed = true
		return nil
	})
}

// DropAllBlocks permanently empties the manifest of a tenant that is being deleted. It returns
// ErrConflict if the tenant is not marked for deletion, or if the deletion's grace period has not ended
// according to the local clock.
func (o *Owner) DropAllBlocks(ctx context.Context, tenantID string) error {
	return o.edit(ctx, tenantID, "drop all blocks", func(d *draft) error {
		t := d.next.TenantDeletion
		switch {
		case t == nil:
			return conflict("tenant is not marked for deletion")
		case t.FinishedAt != 0 || t.Blocks > 0 && len(d.next.Blocks) == 0:
			return nil
		case d.at != 0 && d.at < t.GraceUntil:
			return conflict("grace period does not end until %s", formatMillis(t.GraceUntil))
		case len(d.next.Blocks) == 0:
			return nil
		}

		deletion, remembered := *t, d.next.buildIndex().removed
		for i := range d.next.Blocks {
			b := &d.next.Blocks[i]
			deletion.Blocks++
			deletion.Bytes += b.SizeBytes + b.SeriesIndexBytes
			if _, ok := remembered[b.ULID]; !ok {
				d.next.Removed = append(d.next.Removed, RemovedBlock{ULID: b.ULID, RemovedAt: d.at, Dropped: true})
			}
		}
		d.dropped += len(d.next.Blocks)
		d.next.Blocks = nil
		d.next.TenantDeletion = &deletion
		d.changed = true
		return nil
	})
}

// FinishTenantDeletion records that all data of a tenant has been deleted, so that the tenant ID can be
// used again. The record goes into the tenant's manifest. Earlier records of removed blocks, data loss
// and series deletion requests are cleared.
//
// It returns ErrConflict if the tenant is not marked for deletion or still has blocks.
func (o *Owner) FinishTenantDeletion(ctx context.Context, tenantID string) error {
	return o.edit(ctx, tenantID, "finish tenant deletion", func(d *draft) error {
		t := d.next.TenantDeletion
		switch {
		case t == nil:
			return conflict("tenant is not marked for deletion")
		case t.FinishedAt != 0:
			return nil
		case len(d.next.Blocks) > 0:
			return conflict("%d blocks are still listed in the tenant's manifest", len(d.next.Blocks))
		}
		finished := *t
		finished.FinishedAt = max(d.at, t.GraceUntil, 1)
		d.next.TenantDeletion = &finished
		d.next.Removed, d.next.Lost, d.next.Deletions, d.next.ImportCursors = nil, nil, nil, nil
		d.changed = true
		return nil
	})
}

func formatMillis(ms int64) string { return time.UnixMilli(ms).UTC().Format(time.RFC3339) }
