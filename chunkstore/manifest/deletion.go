package manifest

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/internal/errkind"
)

// RememberDeletions is the minimum time for which a request to delete series is kept, so that the
// request also applies to blocks that an ingester uploads late.
const RememberDeletions = 30 * 24 * time.Hour

// Deletion is a request to delete the samples of matching series in [MinTime, MaxTime]. Queries
// hide the samples immediately, and compactors erase them from the blocks later.
//
// The request covers only the samples that existed when it was made. Block.DeletedThrough exempts the
// blocks of later samples. See Manifest.DeletionCursor.
type Deletion struct {
	// ID identifies the deletion within its tenant. IDs start at 1 and are never reused.
	ID uint64 `json:"id"`
	// Selectors are PromQL series selectors. The deletion covers series that match at least one
	// selector.
	Selectors []string `json:"selectors"`
	// MinTime and MaxTime are both inclusive, in milliseconds since the Unix epoch. MaxTime must
	// not exceed CreatedAt.
	MinTime int64 `json:"min_time"`
	MaxTime int64 `json:"max_time"`
	// CreatedAt is the time of the request, in milliseconds since the Unix epoch.
	CreatedAt int64 `json:"created_at"`
	// Urgent makes compactors erase the samples without the usual delay.
	Urgent bool `json:"urgent,omitempty"`
	// Erased are the intervals in which a compactor has removed the samples from blocks, in order.
	Erased []Interval `json:"erased,omitempty"`
	// RemainderOf is the ID of the cancelled deletion from which this deletion was derived, or 0. A
	// derived deletion keeps samples hidden that had already been erased at the time of the
	// cancellation.
	RemainderOf uint64 `json:"remainder_of,omitempty"`
	// CancelledIn is the manifest version in which deletion RemainderOf was cancelled.
	CancelledIn uint64 `json:"cancelled_in,omitempty"`
}

// Affects reports whether the series deletion request d still has to be applied to block b. It uses
// only block metadata, such as the time range, and does not evaluate the series selectors.
func (d *Deletion) Affects(b *Block) bool {
	// The remainder of a cancelled deletion affects only blocks that ingesters uploaded after the
	// cancellation, and only those that the cancelled deletion would have affected.
	late := b.FromIngester() && b.AddedVersion >= d.CancelledIn
	if d.RemainderOf != 0 && (!late || d.RemainderOf <= b.DeletedThrough) {
		return false
	}
	return d.ID > b.DeletedThrough && b.Overlaps(d.MinTime, d.MaxTime) && !b.importedAfter(d.CreatedAt)
}

// validate checks that a request to delete series has non-empty selectors and consistent time
// ranges. It does not check the request's ID or the syntax of the selectors.
func (d *Deletion) validate() error {
	switch {
	case len(d.Selectors) == 0 || slices.Contains(d.Selectors, ""):
		return errkind.New(errkind.Invalid, "deletion request %d has no series selector", d.ID)
	case d.MinTime > d.MaxTime:
		return errkind.New(errkind.Invalid, "deletion request %d: min time %d is after max time %d",
			d.ID, d.MinTime, d.MaxTime)
	case d.MaxTime > d.CreatedAt:
		return errkind.New(errkind.Invalid, "deletion request %d: max time %d must not be after its creation time %d",
			d.ID, d.MaxTime, d.CreatedAt)
	}
	for _, erased := range d.Erased {
		if erased.MinTime < d.MinTime || erased.MinTime > erased.MaxTime || erased.MaxTime > d.MaxTime {
			return errkind.New(errkind.Invalid,
				"deletion request %d is invalid: its already erased time range (%d to %d) must be within the "+
					"requested time range and must not end before it starts", d.ID, erased.MinTime, erased.MaxTime)
		}
	}
	return nil
}

// DeletionsOf returns the series deletion requests that still have to be applied to at least one of
// the blocks, sorted by ID. The caller owns the returned slice.
func (m *Manifest) DeletionsOf(blocks ...*Block) (found []Deletion) {
	affected := make([]bool, len(m.Deletions))
	for _, b := range blocks {
		first, _ := slices.BinarySearchFunc(m.Deletions, b.DeletedThrough+1, compareID)
		for i := first; i < len(affected); i++ {
			affected[i] = affected[i] || m.Deletions[i].Affects(b)
		}
	}

	for i, isAffected := range affected {
		if isAffected {
			found = append(found, m.Deletions[i])
		}
	}
	return found
}

func compareID(d Deletion, id uint64) int { return cmp.Compare(d.ID, id) }

// PendingDeletions returns the series deletion requests that have not yet been applied to all of
// the tenant's blocks.
func (m *Manifest) PendingDeletions() []Deletion {
	blocks := make([]*Block, len(m.Blocks))
	for i := range m.Blocks {
		blocks[i] = &m.Blocks[i]
	}
	return m.DeletionsOf(blocks...)
}

// PendingBlocks returns the blocks to which the series deletion request with the given ID still has
// to be applied, in manifest order. It returns nil if the request is complete or unknown.
func (m *Manifest) PendingBlocks(id uint64) (blocks []ulid.ULID) {
	if d := m.findDeletion(id); d != nil {
		for i := range m.Blocks {
			if d.Affects(&m.Blocks[i]) {
				blocks = append(blocks, m.Blocks[i].ULID)
			}
		}
	}
	return blocks
}

// findDeletion returns the series deletion request with the given ID, or nil if there is none. The
// result points into m.Deletions.
func (m *Manifest) findDeletion(id uint64) *Deletion {
	if i, ok := slices.BinarySearchFunc(m.Deletions, id, compareID); ok {
		return &m.Deletions[i]
	}
	return nil
}

// Delete records a request to delete series in the tenant's manifest. Queries that use the updated
// manifest no longer return the deleted samples.
//
// Delete returns the request as stored. It assigns an ID, defaults CreatedAt to the current time,
// and caps MaxTime at CreatedAt. It returns the same errors as Owner.Add.
//
// If a request with the same selectors, time range and CreatedAt exists, Delete returns that
// request. Retries are therefore safe if the caller sets CreatedAt.
func (o *Owner) Delete(ctx context.Context, tenantID string, d Deletion) (Deletion, error) {
	if d.CreatedAt == 0 {
		d.CreatedAt = o.now().UnixMilli()
	}
	d.ID = 0
	d.Selectors = slices.Clone(d.Selectors)
	d.MaxTime = min(d.MaxTime, d.CreatedAt)
	if err := d.validate(); err != nil {
		return Deletion{}, fmt.Errorf("invalid series deletion request for tenant %s: %w", tenantID, err)
	}

	var recorded Deletion
	err := o.edit(ctx, tenantID, "record deletion", func(draft *draft) error {
		for _, existing := range draft.next.Deletions {
			if existing.MinTime == d.MinTime && existing.MaxTime == d.MaxTime && existing.CreatedAt == d.CreatedAt &&
				slices.Equal(existing.Selectors, d.Selectors) {
				recorded = existing
				return nil
			}
		}

		recorded = d
		recorded.ID = draft.next.LastDeletion() + 1
		draft.next.NextDeletion = recorded.ID + 1
		draft.next.Deletions = append(draft.next.Deletions, recorded)
		draft.changed = true
		return nil
	})
	if err != nil {
		return Deletion{}, err
	}
	return recorded, nil
}

// ForgetDeletions removes completed series deletion requests from the tenant's manifest. Unknown IDs
// are ignored.
//
// It returns ErrConflict if a request still applies to one of the tenant's blocks. It also returns
// ErrConflict if a request is younger than the RememberDeletions period, because an affected block
// may still be uploaded late. See Owner.Add for the other errors.
func (o *Owner) ForgetDeletions(ctx context.Context, tenantID string, ids ...uint64) error {
	if len(ids) == 0 {
		return nil
	}
	ids = slices.Clone(ids) // The edit may outlive the call.
	return o.edit(ctx, tenantID, fmt.Sprintf("forget %d deletions", len(ids)), func(d *draft) error {
		for _, id := range ids {
			switch existing := d.next.findDeletion(id); {
			case existing == nil:
			case d.at-existing.CreatedAt < RememberDeletions.Milliseconds():
				return conflict("cannot forget deletion %d: created less than %v ago, so the manifest must keep it "+
					"for blocks that are uploaded late", id, RememberDeletions)
			case len(d.next.PendingBlocks(id)) > 0:
				return conflict("cannot forget deletion %d: it still affects block %s", id, d.next.PendingBlocks(id)[0])
			}
		}
		d.removeDeletions(ids...)
		return nil
	})
}

// removeDeletions removes the series deletion requests with the given IDs from d, an edited copy of a
// tenant's manifest.
func (d *draft) removeDeletions(ids ...uint64) {
	before := len(d.next.Deletions)
	d.next.Deletions = slices.DeleteFunc(slices.Clone(d.next.Deletions),
		func(each Deletion) bool { return slices.Contains(ids, each.ID) })
	d.changed = d.changed || len(d.next.Deletions) < before
	d.next.normalize()
}

// MarkDeletionsUrgent makes compactors apply the given series deletion requests without the usual
// delay. If ids is empty, it marks all of the tenant's requests. It skips requests that have no
// blocks left to rewrite. See [Owner.Current] for the errors.
func (o *Owner) MarkDeletionsUrgent(ctx context.Context, tenantID string, ids ...uint64) error {
	ids = slices.Clone(ids) // The edit may outlive the call.
	return o.edit(ctx, tenantID, "mark deletions urgent", func(d *draft) error {
		deletions := slices.Clone(d.next.Deletions)
		for i := range deletions {
			deletion := &deletions[i]
			if !deletion.Urgent && (len(ids) == 0 || slices.Contains(ids, deletion.ID)) &&
				len(d.next.PendingBlocks(deletion.ID)) > 0 {
				deletion.Urgent, d.changed = true, true
			}
		}
		d.next.Deletions = deletions
		return nil
	})
}
