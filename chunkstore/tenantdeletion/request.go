package tenantdeletion

import (
	"context"
	"encoding/json"
	"net/http"
	"time"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant"
)

// Requests starts, cancels and reports on tenant deletions. It can run in any process and is safe
// for concurrent use.
type Requests struct {
	bkt   bucket.Bucket
	owner *manifest.Owner
	grace time.Duration
	// onChange notifies other components of this process that a deletion mark may have changed.
	onChange func()
}

// NewRequests returns a Requests, which handles requests to delete tenants. The grace argument is
// the delay before a deleted tenant's data is removed.
//
// The optional onChange callback is called whenever a tenant may have been marked or unmarked for
// deletion. The callback must not block.
func NewRequests(bkt bucket.Bucket, owner *manifest.Owner, grace time.Duration, onChange func()) *Requests {
	if onChange == nil {
		onChange = func() {}
	}
	return &Requests{bkt: bkt, owner: owner, grace: grace, onChange: onChange}
}

// Status describes the progress of a tenant's deletion. It extends the status response of Cortex
// and Mimir. Times are in milliseconds since the Unix epoch, and 0 if unset.
type Status struct {
	TenantID string `json:"tenant_id"`
	// BlocksDeleted is true if the tenant's manifest lists no blocks and no deletion is in
	// progress. Cortex and Mimir have the same field.
	BlocksDeleted bool   `json:"blocks_deleted"`
	State         string `json:"state"`
	RequestedAt   int64  `json:"requested_at,omitempty"`
	GraceUntil    int64  `json:"grace_until,omitempty"`
	FinishedAt    int64  `json:"finished_at,omitempty"`
	DeletedBlocks int    `json:"deleted_blocks,omitempty"`
	DeletedBytes  int64  `json:"deleted_bytes,omitempty"`
	Blocks        int    `json:"blocks"`
}

// Values of Status.State.
const (
	StateNone     = "none"     // No deletion was requested.
	StateGrace    = "grace"    // The deletion can still be cancelled.
	StateDeleting = "deleting" // The deletion can no longer be cancelled.
	StateDeleted  = "deleted"  // The deletion has finished. Any remaining data is new.
)

// Delete requests the deletion of a tenant and returns the status of that deletion. It is
// idempotent. If it fails with a storage error, the request may be only partly recorded, and the
// caller must retry.
func (r *Requests) Delete(ctx context.Context, tenantID string) (Status, error) {
	if tenantID == tenant.System {
		return Status{}, errkind.New(errkind.Unprocessable, "tenant %s cannot be deleted, because all built-in "+
			"alerts would stop; delete its series, or lower its retention_period", tenantID)
	}

	// Update the manifest before the mark. The reconciler treats a Duramen mark without a manifest
	// record as left over from a cancellation.
	if _, err := r.owner.Refresh(ctx, tenantID); err != nil {
		return Status{}, err
	}
	d, err := r.owner.MarkTenantDeleted(ctx, tenantID, r.grace)
	if err == nil {
		err = WriteMark(ctx, r.bkt, tenantID, NewMark(d))
	}
	r.onChange()
	if err != nil {
		return Status{}, err
	}
	return r.Status(ctx, tenantID)
}

// Undelete cancels the deletion of a tenant and returns the new status. It returns an errkind.Gone
// error if the removal of the tenant's data has already started. After any other error, the caller
// must retry, which is safe because Undelete is idempotent.
func (r *Requests) Undelete(ctx context.Context, tenantID string) (Status, error) {
	_, err := r.owner.Refresh(ctx, tenantID) // Another process may have requested the deletion.
	if err == nil {
		err = r.owner.UndeleteTenant(ctx, tenantID)
	}
	if errkind.Of(err) == errkind.Unprocessable {
		err = errkind.Wrap(errkind.Gone, err)
	}
	if err == nil {
		err = RemoveMark(ctx, r.bkt, tenantID)
	}
	if err != nil {
		return Status{}, err
	}
	r.onChange()
	return r.Status(ctx, tenantID)
}

// Status reports how far the deletion of a tenant has progressed. This is recorded in the newest
// version of the tenant's manifest.
func (r *Requests) Status(ctx context.Context, tenantID string) (Status, error) {
	m, err := r.owner.Refresh(ctx, tenantID)
	if err != nil {
		return Status{}, err
	}
	s := Status{TenantID: m.Tenant, State: StateNone, Blocks: len(m.Blocks), BlocksDeleted: len(m.Blocks) == 0}
	if d := m.TenantDeletion; d != nil {
		s.RequestedAt, s.GraceUntil, s.FinishedAt = d.RequestedAt, d.GraceUntil, d.FinishedAt
		s.DeletedBlocks, s.DeletedBytes = d.Blocks, d.Bytes
		switch {
		case d.FinishedAt != 0:
			s.State = StateDeleted
		case d.Blocks > 0:
			s.State, s.BlocksDeleted = StateDeleting, false
		default:
			s.State, s.BlocksDeleted = StateGrace, false
		}
	}
	return s, nil
}

// DeleteHandler serves POST /compactor/delete_tenant, which requests the deletion of the calling
// tenant. Like Cortex and Mimir, it responds with 200 once the request is recorded. The response
// body is a Status. An unknown tenant gets 404.
func (r *Requests) DeleteHandler(p Presence) http.Handler { return handler(r.ifKnown(p, r.Delete)) }

// PreviewHandler serves GET /compactor/delete_tenant_preview. It is like StatusHandler, but an unknown tenant
// gets 404.
func (r *Requests) PreviewHandler(p Presence) http.Handler { return handler(r.ifKnown(p, r.Status)) }

// UndeleteHandler serves POST /compactor/undelete_tenant, which cancels the pending deletion of a
// tenant. It responds with 200 on success, and with 410 if it is too late to cancel.
func (r *Requests) UndeleteHandler(p Presence) http.Handler { return handler(r.ifKnown(p, r.Undelete)) }

// StatusHandler serves GET /compactor/delete_tenant_status. The response body is a Status.
func (r *Requests) StatusHandler() http.Handler { return handler(r.Status) }

// operation is a method of Requests.
type operation func(ctx context.Context, tenantID string) (Status, error)

func handler(do operation) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		tenantID, err := tenant.FromContext(r.Context())
		var s Status
		if err == nil {
			s, err = do(r.Context(), tenantID)
		}
		if err != nil {
			http.Error(w, err.Error(), errkind.Of(err).HTTPStatus())
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(s) // A write error means that the client has disconnected.
	})
}
