package tenantdeletion

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/layout"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
)

// maxSweeps is the maximum number of passes in one attempt to erase a deleted tenant's data. Each
// pass lists and deletes the tenant's objects. Another pass is needed if new objects have appeared.
const maxSweeps = 4

// errBusy indicates that a deleted tenant still has objects in the bucket after maxSweeps attempts
// to remove them all. The error is retryable, because a later attempt continues the work.
var errBusy = errkind.New(errkind.Unavailable,
	"deletion is incomplete because new objects keep appearing in the tenant's bucket directory")

// Purge deletes a tenant's data from the bucket, once the grace period of the deletion request has
// ended. It keeps only the tenant's latest manifest and deletion mark file, as a record of the
// deletion. The "finished" result is true if the deletion is complete.
//
// Purge is idempotent, may be interrupted at any point, and may run in several processes at once.
// If the deletion has already finished, Purge only repeats the last step. The steps are:
//  1. Drop all blocks from the manifest.
//  2. Delete all meta.json files, so that no reader mistakes the remaining objects for blocks.
//  3. Delete the other objects in the tenant's directory, except the manifest files.
//  4. Delete the layout.Kinds outside that directory, and call purgeExternal if it is not nil.
//  5. Record in the manifest that the deletion has finished.
//  6. Update the deletion mark and delete the older versions of the manifest.
//
// Errors come from the bucket, the manifest or purgeExternal.
func Purge(
	ctx context.Context, bkt bucket.Bucket, owner *manifest.Owner, tenantID string, now time.Time,
	purgeExternal func(ctx context.Context, tenantID string) error, log *slog.Logger,
) (finished bool, _ error) {
	m, err := owner.Refresh(ctx, tenantID)
	if err != nil {
		return false, err
	}

	p := purge{bkt: bkt, owner: owner, tenant: tenantID, purgeExternal: purgeExternal, log: log}
	switch {
	case m.Deleting() && now.UnixMilli() >= m.TenantDeletion.GraceUntil:
		err = p.run(ctx, m)
	case m.TenantDeletion != nil && m.TenantDeletion.FinishedAt != 0:
	default:
		return false, nil
	}
	if err == nil {
		err = p.finalize(ctx)
	}
	if err != nil {
		return false, fmt.Errorf("failed to delete tenant %s: %w", tenantID, err)
	}
	return true, nil
}

// purge holds the arguments of one call of Purge.
type purge struct {
	bkt    bucket.Bucket
	owner  *manifest.Owner
	tenant string
	log    *slog.Logger

	purgeExternal func(ctx context.Context, tenantID string) error
}

// run deletes all of the tenant's objects from the bucket, except for its manifest files. It then
// records in the manifest that the deletion has finished.
func (p *purge) run(ctx context.Context, m *manifest.Manifest) error {
	// The sweep deletes a legacy mark in the tenant's directory. Write the global mark first, so
	// that requests stay rejected.
	if err := WriteMark(ctx, p.bkt, p.tenant, NewMark(*m.TenantDeletion)); err != nil {
		return err
	}
	for range maxSweeps {
		if err := p.owner.DropAllBlocks(ctx, p.tenant); err != nil {
			return err
		}
		n, err := p.sweep(ctx)
		if err != nil {
			return err
		}
		if n > 0 {
			p.log.Info("purged objects of deleted tenant", "tenant", p.tenant, "objects", n)
			continue
		}

		if err := layout.PurgeExternal(ctx, p.bkt, p.tenant); err != nil {
			return err
		}
		if p.purgeExternal != nil {
			if err := p.purgeExternal(ctx, p.tenant); err != nil {
				return err
			}
		}
		err = p.owner.FinishTenantDeletion(ctx, p.tenant)
		// A conflict means that an ingester has added a block since the sweep.
		if !errors.Is(err, manifest.ErrConflict) {
			return err
		}
	}
	return errBusy
}

// sweep makes one pass over the tenant's objects in the bucket and deletes them, meta.json files
// first. It keeps only the manifest files, which hold the tenant's list of blocks. It returns the
// number of deleted objects.
func (p *purge) sweep(ctx context.Context) (n int, _ error) {
	var metas, rest []string
	err := p.bkt.List(ctx, p.tenant+"/", true, func(o bucket.Object) error {
		switch {
		case strings.HasPrefix(o.Key, manifest.Prefix(p.tenant)):
		case strings.HasSuffix(o.Key, "/meta.json"):
			metas = append(metas, o.Key)
		default:
			rest = append(rest, o.Key)
		}
		return nil
	})
	if err != nil {
		return 0, errkind.Transient(err)
	}

	for _, keys := range [][]string{metas, rest} {
		if len(keys) == 0 {
			continue
		}
		if err := p.bkt.Delete(ctx, keys...); err != nil {
			return n, errkind.Transient(err)
		}
		n += len(keys)
	}
	return n, nil
}

// finalize completes the deletion of a tenant. It records the completion in the tenant's deletion
// marker file. It then deletes all but the newest version of the tenant's manifest.
func (p *purge) finalize(ctx context.Context) error {
	m, err := p.owner.Refresh(ctx, p.tenant)
	if err != nil || m.TenantDeletion == nil || m.TenantDeletion.FinishedAt == 0 {
		return err // The refresh failed, or a new deletion has been requested.
	}

	mark, found, err := readMark(ctx, p.bkt, MarkKey(p.tenant))
	if err != nil {
		return err
	}
	if !found || mark.FinishedAt() != m.TenantDeletion.FinishedAt {
		if err := WriteMark(ctx, p.bkt, p.tenant, NewMark(*m.TenantDeletion)); err != nil {
			return err
		}
		p.log.Info("tenant deleted", "tenant", p.tenant, "blocks", m.TenantDeletion.Blocks,
			"bytes", m.TenantDeletion.Bytes)
	}

	if len(m.Blocks) > 0 {
		return nil // The tenant ID is in use again, so its versions are pruned normally.
	}
	var old []string
	err = p.bkt.List(ctx, manifest.Prefix(p.tenant), false, func(o bucket.Object) error {
		if version, ok := manifest.ParseKey(p.tenant, o.Key); ok && version < m.Version {
			old = append(old, o.Key)
		}
		return nil
	})
	if err == nil && len(old) > 0 {
		err = p.bkt.Delete(ctx, old...)
	}
	return errkind.Transient(err)
}
