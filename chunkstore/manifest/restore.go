package manifest

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"

	"github.com/duramendb/duramen/bucket/versions"
	"github.com/duramendb/duramen/internal/errkind"
)

// ErrReadable is returned by Owner.Restore if there is nothing to restore, because the newest version
// of the tenant's manifest is intact. A forced restore skips this check. Restore classifies the error
// as errkind.Invalid.
var ErrReadable = errors.New("the newest version of the tenant's block list is not corrupt")

// Restore replaces a tenant's corrupt manifest with m, and returns the manifest as stored. If the
// existing manifest is intact, Restore returns ErrReadable, unless the "force" argument is true.
// Restore also fails if another writer updates the manifest concurrently.
func (o *Owner) Restore(ctx context.Context, tenantID string, m Manifest, force bool) (*Manifest, error) {
	c, err := o.cache.acquire(tenantID)
	if err != nil {
		return nil, err
	}
	defer o.cache.release(c)
	return o.withLock(ctx, c, "restore", func() (*Manifest, error) { return o.restore(ctx, c, m, force) })
}

func (o *Owner) restore(ctx context.Context, c *tenantState, m Manifest, force bool) (*Manifest, error) {
	entries, err := o.Versions(ctx, c.tenant)
	if err != nil {
		return nil, err
	}

	// Running processes and the disks of ingesters remember the numbers of lost versions, and treat a lower
	// number as older. The time in milliseconds exceeds all these numbers, even after a second loss.
	version := uint64(max(1, o.now().UnixMilli())) //nolint:gosec // positive
	if len(entries) > 0 {
		highest := entries[len(entries)-1].Number
		version = highest + 1
		switch _, err := o.ReadVersion(ctx, c.tenant, highest); {
		case err == nil && !force:
			return nil, errkind.New(errkind.Invalid, "version %d: %w", highest, ErrReadable)
		case err != nil && errkind.Of(err) != errkind.Corrupt:
			return nil, errkind.Transient(err)
		}
	}

	next, err := o.buildRestored(c.tenant, version, m)
	if err != nil {
		return nil, err
	}
	// A rebuild is not an edit, so it cannot be compared with later versions.
	if _, err := o.create(ctx, c, next, nil); err != nil {
		return nil, err
	}

	if len(entries) == 0 { // A concurrent writer uses another number, so the put has not detected it.
		if entries, err = o.Versions(ctx, c.tenant); err != nil {
			return nil, err
		}
		if len(entries) > 0 && entries[0].Number < version {
			return nil, errkind.New(errkind.Unavailable, "manifest version %d may lack the changes of version %d, "+
				"which was written concurrently: rebuild again with -force", version, entries[0].Number)
		}
	}

	c.current.Store(next)
	o.notifyChange(next)
	o.copyRecords(ctx, records{}, next)
	return next, nil
}

// buildRestored prepares a restored or rebuilt manifest for writing to the bucket. It returns a
// validated copy of m with the given version number.
func (o *Owner) buildRestored(tenantID string, version uint64, m Manifest) (*Manifest, error) {
	m.Tenant, m.Version, m.SwapID, m.SourcesIn = tenantID, version, rand.Text(), 0
	m.Lost, m.Blocks = slices.Clone(m.Lost), slices.Clone(m.Blocks)
	// The objects of a rollup may be gone, or its blocks may have new labels. The compactor rebuilds it.
	m.Rollups = nil
	for i, b := range m.Blocks {
		b, err := b.normalized()
		if err != nil {
			return nil, err
		}
		// AddedVersion is the first version that lists the block, so it must be set and must not
		// exceed the version that is being written.
		if b.AddedVersion == 0 || b.AddedVersion > version {
			b.AddedVersion, b.AddedAt = version, o.now().UnixMilli()
		}
		m.Blocks[i] = b
	}

	slices.SortFunc(m.Blocks, compareBlocks)
	slices.SortFunc(m.Lost, compareLost)
	m.Lost = slices.CompactFunc(m.Lost, func(a, b LostRange) bool { return compareLost(a, b) == 0 })
	m.trackImports()
	m.normalize()
	return &m, m.validate()
}

// NewestReadable returns the newest version of a tenant's manifest that can still be decoded. If there
// is none, it returns an empty manifest with version 0. It also returns the highest version number in
// the bucket.
//
// The result may be outdated, so use it only to restore a manifest. A block's entry may lack the
// IDs of the blocks that it was compacted from. The block's meta.json still has these IDs.
func (o *Owner) NewestReadable(ctx context.Context, tenantID string) (m *Manifest, newest uint64, err error) {
	entries, err := o.Versions(ctx, tenantID)
	if err != nil {
		return nil, 0, fmt.Errorf("failed to list the block manifest versions of tenant %s: %w", tenantID, err)
	}

	for i, e := range slices.Backward(entries) {
		m, err := o.versionLog(tenantID).Read(ctx, e.Number)
		if err == nil || m != nil && errkind.Of(err) == errkind.Corrupt {
			return m, entries[len(entries)-1].Number, nil
		}
		if errkind.Of(err) != errkind.Corrupt && !errors.Is(err, versions.ErrAbsent) {
			return nil, 0, fmt.Errorf("failed to read block manifest version %d of tenant %s: %w",
				entries[i].Number, tenantID, err)
		}
	}

	return &Manifest{Tenant: tenantID}, versions.Newest(entries).Number, nil
}
