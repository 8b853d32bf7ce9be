package manifest

import (
	"slices"

	"github.com/oklog/ulid/v2"
)

// LastDeletion returns the ID of the newest series deletion that was ever recorded, or 0.
func (m *Manifest) LastDeletion() uint64 { return max(1, m.NextDeletion) - 1 }

// DeletionCursor returns the DeletedThrough value for a block that m does not list yet. A deletion covers
// only the samples that the tenant already had. The result depends on no clock, because the times of
// blocks and objects come from other machines, and copy tools change them. See chunkstore/docs/manifest.md.
func (m *Manifest) DeletionCursor(b *Block) uint64 {
	if cursor, wasListed := m.ImportCursors[b.ULID]; wasListed {
		return min(cursor, m.LastDeletion())
	}
	switch {
	case b.FromIngester():
		return min(b.DeletedThrough, m.LastDeletion()) // The manifest may be older than the value in meta.json.
	case b.FromCompactor():
		return b.DeletedThrough // The value comes from meta.json.
	case b.FromUpload() || len(m.Deletions) == 0:
		return m.LastDeletion()
	}

	// Another system may have compacted the block from blocks of the tenant, without applying deletions.
	sources := make(map[ulid.ULID]bool, len(b.Sources))
	for _, id := range b.Sources {
		sources[id] = true
	}
	if slices.ContainsFunc(m.Removed, func(r RemovedBlock) bool { return r.Dropped && sources[r.ULID] }) {
		return 0
	}

	cursor := m.LastDeletion()
	for i := range m.Blocks {
		listed := &m.Blocks[i]
		related := listed.MayShareSources(b) && (len(listed.Sources) == 0 || // The sources are not loaded.
			slices.ContainsFunc(listed.Sources, func(id ulid.ULID) bool { return sources[id] }))
		if related && listed.FromCompactor() {
			return 0 // Its inputs can have samples that the compaction has erased.
		}
		if related {
			cursor = min(cursor, listed.DeletedThrough)
		}
	}
	return cursor
}

// DeletionsIn returns the series deletions that overlap the half-open time range [mint, maxt), whether
// or not they still affect a block. The caller owns the returned slice.
func (m *Manifest) DeletionsIn(mint, maxt int64) []Deletion {
	return slices.DeleteFunc(slices.Clone(m.Deletions),
		func(d Deletion) bool { return d.MaxTime < mint || d.MinTime >= maxt })
}

// importedAfter reports whether the times of a foreign block show that it is newer than t, in milliseconds
// since the Unix epoch. Release 0.1.0 listed such blocks without a deletion cursor.
func (b *Block) importedAfter(t int64) bool {
	if b.FromIngester() || b.FromCompactor() || b.FromUpload() || b.AddedAt != 0 && b.AddedAt < t {
		return false
	}
	older := func(id ulid.ULID) bool { return int64(id.Time()) <= t } //nolint:gosec // a ULID's time has 48 bits
	switch {
	case b.Archived.Count > 0:
		return !older(b.Archived.Oldest)
	case len(b.Sources) == 0:
		return !older(b.ULID)
	default:
		return !slices.ContainsFunc(b.Sources, older)
	}
}
