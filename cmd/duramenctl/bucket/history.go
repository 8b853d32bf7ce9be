package bucket

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/reconcile"
	"github.com/duramendb/duramen/internal/errkind"
)

// keepVersions is how many recent versions of a tenant's manifest are copied at most. It equals the
// number of versions that manifest.Owner keeps in the bucket.
const keepVersions = 5

// loadManifests returns the tenant's latest manifest from both the source and the destination bucket. A
// missing manifest is returned as version 0. If the destination's manifest was changed independently of
// the source, loadManifests returns errDiverged, unless the -replace-diverged flag is set.
func (c *copier) loadManifests(ctx context.Context, tenantID string, p *plan) (from, to *manifest.Manifest, err error) {
	if from, err = c.srcManifests.Refresh(ctx, tenantID); err != nil {
		return nil, nil, fmt.Errorf("source: %w", markCorrupt(err))
	}
	if to, err = c.dstManifests.Refresh(ctx, tenantID); err != nil {
		return from, nil, fmt.Errorf("destination: %w", markCorrupt(err))
	}

	err = c.checkAncestor(ctx, from, to)
	if errors.Is(err, errDiverged) && c.o.replaceDiverged && from.Version > 0 {
		p.divergence = describeDivergence(from, to)
		// A kept block counts each ID that the destination has used as applied, so later deletions need higher IDs.
		replacement := *from
		replacement.NextDeletion = max(from.NextDeletion, to.NextDeletion)
		replacement.Lost = reconcile.LostAfterReplacing(from, to)
		from = c.renumber(&replacement, to)
		return from, &manifest.Manifest{Version: from.Version}, nil
	}
	if err != nil {
		return from, to, err
	}
	return c.renumber(from, to), to, nil
}

// renumber returns the source manifest with the version that it gets in the destination. After -replace-diverged,
// the numbers of the destination can be ahead. A higher number of the source is kept. A server on the destination
// may then find the manifest only after a restart, because it probes version numbers one by one.
func (c *copier) renumber(from, to *manifest.Manifest) *manifest.Manifest {
	if from.Version > to.Version || from.Version == to.Version && from.SwapID == to.SwapID {
		return from
	}
	next, source := *from, origin{Version: from.Version, SwapID: from.SwapID}
	previous, renumbered := c.record.Origins[to.SwapID]
	if previous == source {
		next.Version, next.SwapID = to.Version, to.SwapID
		return &next
	}
	next.Version, next.SwapID = to.Version+1, rand.Text()
	c.record.Origins = map[string]origin{next.SwapID: source}
	if renumbered { // The copy may be interrupted before it writes the manifest.
		c.record.Origins[to.SwapID] = previous
	}
	return &next
}

// markCorrupt wraps err in errCorruptManifest if err reports corruption, and otherwise returns err
// unchanged.
func markCorrupt(err error) error {
	if errkind.Of(err) == errkind.Corrupt {
		return fmt.Errorf("%w: %w", errCorruptManifest, err)
	}
	return err
}

// versionGone reports whether err means that a superseded manifest version is deleted or corrupt. A rebuild
// leaves the corrupt version in the bucket.
func versionGone(err error) bool {
	return errors.Is(err, bucket.ErrNotFound) || errkind.Of(err) == errkind.Corrupt
}

// checkAncestor checks that the destination of a bucket copy has not been modified independently of the
// source. The "from" and "to" arguments are a tenant's manifest in the source and in the destination.
// The destination's manifest must be a copy of the source's current or earlier version. Otherwise
// checkAncestor returns errDiverged.
func (c *copier) checkAncestor(ctx context.Context, from, to *manifest.Manifest) error {
	source, renumbered := c.record.Origins[to.SwapID]
	if renumbered {
		to = &manifest.Manifest{Version: source.Version, SwapID: source.SwapID}
	}
	switch {
	case to.Version == 0:
		return nil
	case from.Version == 0:
		return fmt.Errorf("%w: the destination has manifest version %d, but the source has no manifest (block list) "+
			"for this tenant", errDiverged, to.Version)
	case to.Version > from.Version:
		return fmt.Errorf("%w: the destination's manifest (version %d) is newer than the source's (version %d), so "+
			"the tenant's block list cannot be copied", errDiverged, to.Version, from.Version)
	}

	same, err := c.srcManifests.ReadVersion(ctx, from.Tenant, to.Version)
	switch {
	case err == nil && same.SwapID != to.SwapID:
		return fmt.Errorf("%w: version %d of the tenant's manifest (block list) differs between the source and the "+
			"destination", errDiverged, to.Version)
	case err == nil:
		return nil
	case !versionGone(err):
		return fmt.Errorf("source: %w", err)
	case renumbered || slices.Contains(c.record.SwapIDs, to.SwapID):
		return nil
	}

	// The source has already deleted that version, and no copy has recorded it. For two days, the latest
	// version still has a record of every block that the deleted version listed.
	if from, err = from.WithSources(ctx, c.src, nil); err != nil {
		return fmt.Errorf("source: %w", err)
	}
	for _, b := range to.Blocks {
		srcBlock, listed := from.Find(b.ULID)
		if listed && (srcBlock.AddedVersion != b.AddedVersion || srcBlock.AddedAt != b.AddedAt) || !from.Knows(b.ULID) {
			return fmt.Errorf("%w: version %d of the destination's block manifest lists block %s, which was not "+
				"copied from the source", errDiverged, to.Version, b.ULID)
		}
	}
	return nil
}

// copyManifests copies the recent versions of a tenant's manifest from the source bucket to the
// destination, oldest first. It skips an older version if that version lists a block that was not
// copied.
func (c *copier) copyManifests(ctx context.Context, from, to *manifest.Manifest) error {
	var versions []*manifest.Manifest
	for n := max(from.Version-min(from.Version, keepVersions-1), to.Version+1, 1); n < from.Version; n++ {
		m, err := c.srcManifests.ReadVersion(ctx, from.Tenant, n)
		if versionGone(err) {
			continue
		}
		if err != nil {
			return fmt.Errorf("source: %w", err)
		}
		copied := true // False if the version lists a block that has since been compacted or removed.
		for _, b := range m.Blocks {
			_, listed := from.Find(b.ULID)
			copied = copied && listed
		}
		if copied {
			versions = append(versions, m)
		}
	}
	versions = append(versions, from)

	c.record.SwapIDs = []string{to.SwapID}
	for _, m := range versions {
		c.record.SwapIDs = append(c.record.SwapIDs, m.SwapID)
	}
	if err := c.saveRecord(ctx, from.Tenant); err != nil {
		return err
	}
	for _, m := range versions {
		if err := c.putManifest(ctx, *m); err != nil {
			return err
		}
	}
	return nil
}

// putManifest writes m, one version of a tenant's list of blocks, to the destination bucket. The
// stored copy is self-contained and does not refer to earlier versions. If the write returns an
// error, putManifest reads the object back, because the write may have succeeded anyway.
func (c *copier) putManifest(ctx context.Context, m manifest.Manifest) error {
	m.SourcesIn = 0
	m.Rollups = nil // Rollups are not copied, because a compactor on the destination rebuilds them.
	loaded, err := m.WithSources(ctx, c.dst, nil)
	if err != nil {
		return err
	}
	// The destination may have a format level without these fields. Its compactor starts new grace periods,
	// and archives the sources again.
	m.Blocks = slices.Clone(loaded.Blocks)
	for i := range m.Blocks {
		m.Blocks[i].SeriesExpiry = manifest.SeriesExpiry{}
		m.Blocks[i].Archived = manifest.ArchivedSources{}
	}
	raw, err := manifest.Encode(&m)
	if err != nil {
		return err
	}
	err = c.dst.PutIfAbsent(ctx, manifest.Key(m.Tenant, m.Version), raw)
	if err == nil && c.o.verify == verifySizes {
		return nil
	}
	stored, readErr := c.dstManifests.ReadVersion(ctx, m.Tenant, m.Version)
	switch {
	case errors.Is(readErr, bucket.ErrNotFound) && err != nil:
		return err
	case readErr != nil:
		return errors.Join(err, readErr)
	case stored.SwapID != m.SwapID:
		return fmt.Errorf("%w: another writer created version %d of the tenant's block manifest in the destination "+
			"during the copy", errDiverged, m.Version)
	}
	return nil
}
