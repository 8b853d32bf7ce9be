package manifest

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/internal/errkind"
)

// ErrConflict indicates that a change cannot be applied to the newest version of a manifest. Errors
// that wrap it are of kind Unprocessable, because retrying the same change does not help.
var ErrConflict = errors.New("change conflicts with the manifest (the tenant's current block list)")

// conflict returns an error for a change that cannot be applied to a tenant's current list of
// blocks. The error wraps ErrConflict and is classified as errkind.Unprocessable.
func conflict(format string, args ...any) error {
	return errkind.New(errkind.Unprocessable, "%w: %w", ErrConflict, fmt.Errorf(format, args...))
}

// edit is a function that modifies the draft of a tenant's next manifest. An edit must be idempotent,
// because it is applied again if a write is retried. An edit that returns an error must leave the draft
// unchanged.
type edit func(d *draft) error

// draft is the next version of a tenant's manifest while it is being built. Changes are made to the
// "next" field, which starts as a copy of the "base" field.
type draft struct {
	base, next *Manifest
	at         int64 // Creation time in milliseconds since the Unix epoch.
	changed    bool
	// scanned is true if the draft includes the result of a bucket scan. See Change.FromScan.
	scanned bool

	added, replaced, dropped int // Block counts for the metrics.
}

// draft returns an editable copy of m, which will become the next version of the tenant's manifest.
func (m *Manifest) draft(at int64, swapID string) *draft {
	next := *m
	next.Version, next.SwapID, next.SourcesIn = m.Version+1, swapID, m.nextSourcesIn()
	next.Blocks = slices.Clone(m.Blocks)
	// These slices are shared with m. Clipping them makes append copy. Edits must not modify shared
	// elements in place, and must replace the slice or pointer instead.
	next.Removed, next.Lost, next.Deletions = slices.Clip(m.Removed), slices.Clip(m.Lost), slices.Clip(m.Deletions)
	return &draft{base: m, at: at, next: &next}
}

// applyAll applies a sequence of changes to this draft of a tenant's manifest. It returns one error per
// change, which is nil if the change succeeded.
func (d *draft) applyAll(edits []edit) []error {
	results := make([]error, len(edits))
	for i, apply := range edits {
		results[i] = apply(d)
	}
	return results
}

// finish returns the tenant's manifest with all edits applied. If the edits changed nothing, it returns
// the original manifest.
func (d *draft) finish() *Manifest {
	if !d.changed {
		return d.base
	}
	slices.SortFunc(d.next.Blocks, compareBlocks)
	d.dropRollupsOfRemovedBlocks()
	d.next.trackImports()
	return d.next
}

// trackImports raises ImportedUntil to the end of the listed imports.
func (m *Manifest) trackImports() {
	for i := range m.Blocks {
		if b := &m.Blocks[i]; !b.FromIngester() && !b.FromCompactor() {
			m.ImportedUntil = max(m.ImportedUntil, b.MaxTime)
		}
	}
}

// version returns the version number that the manifest will have after the edits made so far. If the
// edits changed nothing, this is the current version number.
func (d *draft) version() uint64 {
	if d.changed {
		return d.next.Version
	}
	return d.base.Version
}

// addBlock adds b to the new version of the tenant's manifest. It records in the block's entry when and
// in which version the block was added.
func (d *draft) addBlock(b Block) {
	b.AddedAt, b.AddedVersion = d.at, d.next.Version
	d.next.Blocks = append(d.next.Blocks, b)
	d.changed = true
	d.added++
}

// edit applies the change e to the tenant's manifest and waits for the result. The operation argument
// names the change in error messages.
func (o *Owner) edit(ctx context.Context, tenantID, operation string, e edit) error {
	if err := o.submitWithBackoff(ctx, tenantID, e, maxEditBackoff); err != nil {
		return fmt.Errorf("failed to %s in the block manifest of tenant %s: %w", operation, tenantID, err)
	}
	return nil
}

// AddResult is the result of adding a block to a manifest with Owner.Add.
type AddResult struct {
	// Version is the first manifest version that lists the block, or that lists the compacted block
	// that contains it. For a removed block, it is a version that records the removal.
	Version uint64
	// Covered is true if the block was not added because another listed block contains its samples,
	// or because it was removed. The caller no longer needs its local copy of the block.
	Covered bool
}

// Add adds a fully uploaded block to the tenant's manifest, and sets the block's AddedAt and
// AddedVersion fields. If the block was already compacted into another block or was removed, Add skips
// it and sets AddResult.Covered. Add is idempotent. Concurrent calls are batched into one manifest
// write.
//
// After an error, the block may or may not have been added, and the caller must retry. An invalid
// block causes an errkind.Invalid error. See [Owner.Current] for the other errors.
func (o *Owner) Add(ctx context.Context, tenantID string, b Block) (AddResult, error) {
	b, err := b.normalized()
	if err != nil {
		return AddResult{}, err
	}
	var added AddResult
	scope := &sourceScope{touched: []Block{b}}
	err = o.editInScope(ctx, scope, func() error {
		return o.submitWithBackoff(ctx, tenantID, addEdit(b, scope, &added), maxAddBackoff)
	})
	if err != nil {
		return AddResult{}, fmt.Errorf("failed to add block %s in the block manifest of tenant %s: %w",
			b.ULID, tenantID, err)
	}
	return added, nil
}

// addEdit returns a function that adds block b to the tenant's manifest and stores the outcome in
// *added. The function skips b if it is already listed, was compacted into another block, was removed,
// or belongs to a deleted tenant.
func addEdit(b Block, scope *sourceScope, added *AddResult) edit {
	return func(d *draft) error {
		status, known := d.next.blockStatus(b.ULID)
		if !known && d.next.UnloadedSourcesFor(&b) != nil {
			view, complete := scope.view(d.next)
			if !complete {
				return errSourcesNeeded
			}
			status, known = view.blockStatus(b.ULID)
		}

		switch {
		case known:
			*added = AddResult{min(status.Version, d.version()), status.Covered}
		case d.next.PredatesTenantDeletion(&b):
			*added = AddResult{d.version(), true}
		default:
			if b.FromUpload() || b.FromIngester() {
				b.DeletedThrough = d.next.DeletionCursor(&b)
			}
			d.addBlock(b)
			*added = AddResult{Version: d.next.Version}
		}
		return nil
	}
}

// Annotation describes a change to the metadata of a block in the tenant's manifest. It does not
// change the block's samples, and is unrelated to PromQL or alert annotations.
type Annotation struct {
	ULID ulid.ULID
	// SeriesIndexBytes and DirectoryBytes replace the Block fields of the same name. If both are 0,
	// the fields are unchanged.
	SeriesIndexBytes, DirectoryBytes int64
	// NoCompact replaces Block.NoCompact. An empty string allows compaction again, and nil leaves
	// the field unchanged.
	NoCompact *string
	// WasExpiredFor and ExpiredFor are the old and new values for a compare-and-swap of
	// Block.ExpiredFor, the time that the block has been outside the retention period. If they are
	// equal, the field is unchanged.
	WasExpiredFor, ExpiredFor int64
	// WasSeriesExpiry and SeriesExpiry do the same for Block.SeriesExpiry.
	WasSeriesExpiry, SeriesExpiry SeriesExpiry

	archived ArchivedSources // replaces Block.Sources, unless it is zero
}

// errUnlisted indicates that none of the blocks passed to Annotate is in the cached copy of the
// tenant's manifest. That copy may be outdated, so the error triggers a check for a newer version in
// the bucket.
var errUnlisted = errors.New("block is not listed in the manifest (the tenant's block list)")

// Annotate atomically updates the metadata of blocks in the tenant's manifest. It ignores blocks that
// are not listed, and writes nothing if nothing changes. If two updates set the same field of a block,
// the later update wins. Annotate returns the same errors as Owner.Add.
func (o *Owner) Annotate(ctx context.Context, tenantID string, annotations ...Annotation) error {
	if len(annotations) == 0 {
		return nil
	}
	for _, n := range annotations {
		if err := validateSeriesIndex(n.ULID, n.SeriesIndexBytes, n.DirectoryBytes); err != nil {
			return fmt.Errorf("failed to update block metadata in the block manifest of tenant %s: %w", tenantID, err)
		}
	}

	err := o.edit(ctx, tenantID,
		fmt.Sprintf("annotate block %s and %d more", annotations[0].ULID, len(annotations)-1), func(d *draft) error {
			positions, found := d.next.positions(), false
			for _, n := range annotations {
				if i, listed := positions[n.ULID]; listed {
					found = true
					d.changed = n.apply(&d.next.Blocks[i]) || d.changed
				}
			}
			if !found {
				return errUnlisted
			}
			return nil
		})
	if errors.Is(err, errUnlisted) {
		return nil
	}
	return err
}

// apply updates the metadata of block b with the values in n, such as the reason why the block must
// not be compacted. It reports whether b changed.
func (n *Annotation) apply(b *Block) (changed bool) {
	if n.SeriesIndexBytes != 0 && (b.SeriesIndexBytes != n.SeriesIndexBytes || b.DirectoryBytes != n.DirectoryBytes) {
		b.SeriesIndexBytes, b.DirectoryBytes, changed = n.SeriesIndexBytes, n.DirectoryBytes, true
	}
	if n.NoCompact != nil && b.NoCompact != *n.NoCompact {
		b.NoCompact, changed = *n.NoCompact, true
	}
	if n.ExpiredFor != n.WasExpiredFor && b.ExpiredFor == n.WasExpiredFor {
		b.ExpiredFor, changed = n.ExpiredFor, true
	}
	if n.SeriesExpiry != n.WasSeriesExpiry && b.SeriesExpiry == n.WasSeriesExpiry {
		b.SeriesExpiry, changed = n.SeriesExpiry, true
	}
	if n.archived.Count > 0 && b.Archived != n.archived {
		b.Archived, b.Sources, changed = n.archived, nil, true
	}
	return changed
}

// RecordLostRange records that acknowledged samples in a time range were lost, so that queries can
// return a warning. Ranges with the same reason are merged if they overlap or are adjacent.
// Recording a range that is already covered changes nothing. Errors are as for Add.
func (o *Owner) RecordLostRange(ctx context.Context, tenantID string, lost LostRange) error {
	if lost.MinTime >= lost.MaxTime {
		return errkind.New(errkind.Invalid,
			"cannot record lost samples of tenant %s: time range from %d to %d is empty; the start must be "+
				"before the end", tenantID, lost.MinTime, lost.MaxTime)
	}
	return o.edit(ctx, tenantID, "record lost samples", func(d *draft) error {
		if ranges := MergeLostRange(d.next.Lost, lost); !slices.Equal(ranges, d.next.Lost) {
			d.next.Lost, d.changed = ranges, true
		}
		return nil
	})
}

// MergeLostRange returns ranges with lost added, in the order of Manifest.Lost. It merges ranges that
// have the same reason and overlap or are adjacent. It does not modify ranges.
func MergeLostRange(ranges []LostRange, lost LostRange) []LostRange {
	merged, kept := lost, []LostRange(nil)
	for _, l := range ranges {
		switch {
		case l.Reason != lost.Reason || l.MinTime > lost.MaxTime || l.MaxTime < lost.MinTime:
			kept = append(kept, l)
		case l.MinTime <= lost.MinTime && lost.MaxTime <= l.MaxTime:
			return ranges
		default:
			merged.MinTime, merged.MaxTime = min(merged.MinTime, l.MinTime), max(merged.MaxTime, l.MaxTime)
		}
	}
	kept = append(kept, merged)
	slices.SortFunc(kept, compareLost)
	return kept
}
