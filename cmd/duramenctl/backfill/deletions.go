package backfill

import (
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb/chunks"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/tombstone"
)

// asNew returns l with a ULID and a history that the tenant does not know. The ULID changes only with
// the content, the labels or the next deletion or loss, so that an interrupted upload can be resumed.
func (l localBlock) asNew(m *manifest.Manifest, external map[string]string) (localBlock, error) {
	id := l.ULID
	content, err := hashData(l.dir)
	if err != nil {
		return l, fmt.Errorf("read block %s: %w", id, err)
	}
	sum := sha256.Sum256(fmt.Appendln(nil,
		id, content, l.externalLabels(external), m.LastDeletion(), m.LostIn(l.MinTime, l.MaxTime-1)))
	copy(id[6:], sum[:])
	l.original, l.Meta = l.ULID, l.Renamed(id)
	return l, nil
}

// withNewDeletions returns m, or the newest manifest if it has further deletions. A run can take hours.
func (u *uploader) withNewDeletions(ctx context.Context, m *manifest.Manifest) (*manifest.Manifest, error) {
	newest, err := u.Manifests.Refresh(ctx, m.Tenant)
	if err != nil || newest.LastDeletion() == m.LastDeletion() {
		return m, err
	}
	return newest.WithSources(ctx, u, nil)
}

// hasDeletedSources reports whether a matching deletion may cover a block from which l was compacted.
func hasDeletedSources(m *manifest.Manifest, l localBlock, matching []manifest.Deletion) bool {
	foreign := l.ManifestBlock(0)
	foreign.Writer = ""
	return len(matching) > 0 && matching[len(matching)-1].ID > m.DeletionCursor(&foreign)
}

// matchingDeletions returns the series deletions of m that overlap a chunk of a matching series in l.
func (u *uploader) matchingDeletions(
	ctx context.Context, m *manifest.Manifest, l localBlock,
) (matching []manifest.Deletion, err error) {
	deletions := m.DeletionsIn(l.MinTime, l.MaxTime)
	set, err := tombstone.New(deletions)
	if err != nil || set.Empty() {
		return nil, err
	}
	matched := map[uint64]bool{}
	err = l.eachSeries(ctx, l.externalLabels(u.labels), func(lset labels.Labels, metas []chunks.Meta) {
		for _, i := range set.Matching(lset, nil) {
			d := &deletions[i]
			matched[d.ID] = matched[d.ID] || slices.ContainsFunc(metas,
				func(c chunks.Meta) bool { return c.OverlapsClosedInterval(d.MinTime, d.MaxTime) })
		}
	})
	return slices.DeleteFunc(deletions, func(d manifest.Deletion) bool { return !matched[d.ID] }), err
}

// deletionWarnings explains what the matching deletions mean for l. If compacted is true, other blocks
// of m have replaced l.
func deletionWarnings(m *manifest.Manifest, l localBlock, matching []manifest.Deletion, compacted bool) []string {
	const advice = "add -as-new to upload them again"
	var warnings []string
	entry, listed := m.Find(l.ULID)
	for _, d := range matching {
		name := fmt.Sprintf("deletion %d (%s)", d.ID, strings.Join(d.Selectors, ", "))
		switch {
		case listed && d.Affects(entry):
			warnings = append(warnings, name+" has deleted samples of this block, and they stay deleted; "+advice)
		case compacted:
			warnings = append(warnings, name+" matches samples of this block; they stay deleted if the deletion "+
				"followed the first upload; "+advice)
		default:
			warnings = append(warnings, name+" matches samples of this block, but does not cover a later upload; "+
				"repeat the deletion if they must not be queryable")
		}
	}
	if compacted && len(warnings) == 0 && uint64(len(m.Deletions)) < m.LastDeletion() {
		warnings = append(warnings,
			"a deletion that is no longer listed may have erased samples of this block; "+advice)
	}
	return warnings
}
