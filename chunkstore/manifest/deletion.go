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

// RememberDeletions is how long a deletion is remembered at least, for blocks that an ingester ships late.
const RememberDeletions = 30 * 24 * time.Hour

// Deletion names samples that are to be hidden from queries at once and taken out of the blocks later: those of series
// that match a selector, with MinTime ≤ t ≤ MaxTime, that were there when it was asked for. What somebody puts into the
// bucket later is not meant, but what ingesters ship is: they keep what they have until they ship it.
type Deletion struct {
	// ID counts from 1 in each tenant and is never given out twice.
	ID uint64 `json:"id"`
	// Selectors are PromQL series selectors. A series is meant when it matches one of them.
	Selectors []string `json:"selectors"`
	// MinTime and MaxTime are both inclusive, in milliseconds since the Unix epoch. MaxTime is CreatedAt at most.
	MinTime int64 `json:"min_time"`
	MaxTime int64 `json:"max_time"`
	// CreatedAt is in milliseconds since the Unix epoch.
	CreatedAt int64 `json:"created_at"`
	// Urgent asks for it to be applied to the blocks without the usual delay.
	Urgent bool `json:"urgent,omitempty"`
	// Erased are the intervals in which a compactor has removed the samples from blocks, in order.
	Erased []Interval `json:"erased,omitempty"`
	// RemainderOf is the ID of a cancelled deletion if this deletion is one of its erased intervals.
	RemainderOf uint64 `json:"remainder_of,omitempty"`
	// CancelledIn is the manifest version that cancelled that deletion.
	CancelledIn uint64 `json:"cancelled_in,omitempty"`
}

// Concerns reports whether the block can hold samples that d deletes, by what the manifest knows; series are not compared. It
// is true for our blocks unless d is applied to them, and for blocks of others when a part of them is as old as d.
// The remainder of a cancelled deletion concerns only the copies that ingesters upload after the cancellation.
func (d *Deletion) Concerns(b *Block) bool {
	if d.RemainderOf != 0 && !(b.FromIngester() && b.AddedVersion >= d.CancelledIn) {
		return false
	}
	return d.ID > b.DeletedThrough && b.Overlaps(d.MinTime, d.MaxTime) &&
		(b.FromIngester() || b.FromCompactor() || b.madeBy(d.CreatedAt))
}

// madeBy reports whether a part of the block was made at t, in milliseconds since the Unix epoch, or before it.
func (b *Block) madeBy(t int64) bool {
	before := func(id ulid.ULID) bool { return int64(id.Time()) <= t } //nolint:gosec // a ULID's time has 48 bits
	return slices.ContainsFunc(b.Sources, before) || len(b.Sources) == 0 && before(b.ULID)
}

// validate checks all but the ID. Selectors are not parsed.
func (d *Deletion) validate() error {
	switch {
	case len(d.Selectors) == 0 || slices.Contains(d.Selectors, ""):
		return errkind.New(errkind.Invalid, "deletion %d has no selector", d.ID)
	case d.MinTime > d.MaxTime:
		return errkind.New(errkind.Invalid, "deletion %d: min time %d is above max time %d", d.ID, d.MinTime, d.MaxTime)
	case d.MaxTime > d.CreatedAt:
		return errkind.New(errkind.Invalid, "deletion %d: max time %d is above the time of creation %d", d.ID, d.MaxTime, d.CreatedAt)
	}
	for _, erased := range d.Erased {
		if erased.MinTime < d.MinTime || erased.MinTime > erased.MaxTime || erased.MaxTime > d.MaxTime {
			return errkind.New(errkind.Invalid, "deletion %d: invalid erased interval from %d to %d", d.ID, erased.MinTime, erased.MaxTime)
		}
	}
	return nil
}

// DeletionsOf returns the deletions that one of the blocks can hold samples of, by ID. The slice is the caller's. It passes once
// over the blocks, and over none of the deletions that they have been through.
func (m *Manifest) DeletionsOf(blocks ...*Block) (found []Deletion) {
	concerned := make([]bool, len(m.Deletions))
	for _, b := range blocks {
		first, _ := slices.BinarySearchFunc(m.Deletions, b.DeletedThrough+1, compareID)
		for i := first; i < len(concerned); i++ {
			concerned[i] = concerned[i] || m.Deletions[i].Concerns(b)
		}
	}
	for i, yes := range concerned {
		if yes {
			found = append(found, m.Deletions[i])
		}
	}
	return found
}

func compareID(d Deletion, id uint64) int { return cmp.Compare(d.ID, id) }

// PendingDeletions returns the deletions that still concern a listed block.
func (m *Manifest) PendingDeletions() []Deletion {
	blocks := make([]*Block, len(m.Blocks))
	for i := range m.Blocks {
		blocks[i] = &m.Blocks[i]
	}
	return m.DeletionsOf(blocks...)
}

// PendingBlocks returns the listed blocks that a deletion still concerns, in the order of the manifest. There are none when it
// is done, or unknown.
func (m *Manifest) PendingBlocks(id uint64) (blocks []ulid.ULID) {
	if d := m.findDeletion(id); d != nil {
		for i := range m.Blocks {
			if d.Concerns(&m.Blocks[i]) {
				blocks = append(blocks, m.Blocks[i].ULID)
			}
		}
	}
	return blocks
}

func (m *Manifest) findDeletion(id uint64) *Deletion {
	if i, ok := slices.BinarySearchFunc(m.Deletions, id, compareID); ok {
		return &m.Deletions[i]
	}
	return nil
}

// Delete records a deletion and returns it as it was recorded: with its ID, with CreatedAt set to now when it is 0, and
// with a MaxTime that is not above CreatedAt. From then on queries that have this version do not show what it means. One
// with equal selectors, times and CreatedAt that is there already is returned in its place, so that a call that names
// CreatedAt may be repeated after an error. Errors are as for Add.
func (o *Owner) Delete(ctx context.Context, tenantID string, d Deletion) (Deletion, error) {
	if d.CreatedAt == 0 {
		d.CreatedAt = o.now().UnixMilli()
	}
	d.ID, d.Selectors, d.MaxTime = 0, slices.Clone(d.Selectors), min(d.MaxTime, d.CreatedAt)
	if err := d.validate(); err != nil {
		return Deletion{}, fmt.Errorf("record deletion in manifest of tenant %s: %w", tenantID, err)
	}
	var recorded Deletion
	err := o.edit(ctx, tenantID, "record deletion", func(draft *draft) error {
		for _, there := range draft.next.Deletions {
			if there.MinTime == d.MinTime && there.MaxTime == d.MaxTime && there.CreatedAt == d.CreatedAt &&
				slices.Equal(there.Selectors, d.Selectors) {
				recorded = there
				return nil
			}
		}
		recorded = d
		recorded.ID = max(1, draft.next.NextDeletion)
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

// ForgetDeletions takes deletions out of the manifest that are done: each concerns no listed block and is older than
// RememberDeletions, or the error is ErrConflict. One that is not there is forgotten already. Other errors are as for Add.
func (o *Owner) ForgetDeletions(ctx context.Context, tenantID string, ids ...uint64) error {
	if len(ids) == 0 {
		return nil
	}
	ids = slices.Clone(ids) // an edit may outlive the call
	return o.edit(ctx, tenantID, fmt.Sprintf("forget %d deletions", len(ids)), func(d *draft) error {
		for _, id := range ids {
			switch there := d.next.findDeletion(id); {
			case there == nil:
			case d.at-there.CreatedAt < RememberDeletions.Milliseconds():
				return conflict("deletion %d, which it forgets, is younger than %v", id, RememberDeletions)
			case len(d.next.PendingBlocks(id)) > 0:
				return conflict("deletion %d, which it forgets, concerns block %s", id, d.next.PendingBlocks(id)[0])
			}
		}
		d.withoutDeletions(ids...)
		return nil
	})
}

// withoutDeletions takes deletions out.
func (d *draft) withoutDeletions(ids ...uint64) {
	before := len(d.next.Deletions)
	d.next.Deletions = slices.DeleteFunc(slices.Clone(d.next.Deletions), func(each Deletion) bool { return slices.Contains(ids, each.ID) })
	d.changed = d.changed || len(d.next.Deletions) < before
	d.next.normalise()
}

// MarkDeletionsUrgent asks for the deletions with these IDs, or all when there are none, to be applied to the blocks without
// the usual delay. Those that concern no block are passed over. Errors are as for Add.
func (o *Owner) MarkDeletionsUrgent(ctx context.Context, tenantID string, ids ...uint64) error {
	ids = slices.Clone(ids) // an edit may outlive the call
	return o.edit(ctx, tenantID, "mark deletions urgent", func(d *draft) error {
		deletions := slices.Clone(d.next.Deletions)
		for i := range deletions {
			each := &deletions[i]
			if !each.Urgent && (len(ids) == 0 || slices.Contains(ids, each.ID)) && len(d.next.PendingBlocks(each.ID)) > 0 {
				each.Urgent, d.changed = true, true
			}
		}
		d.next.Deletions = deletions
		return nil
	})
}
