package manifest

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/duramendb/duramen/internal/errkind"
)

// maxErasedGap keeps the record of a series deletion request short. The request lists the time
// ranges that it has erased from blocks, and ranges that are at most this far apart are merged.
// Some tolerance is needed, because consecutive blocks are a scrape interval apart.
const maxErasedGap = 5 * time.Minute

// Interval is a range of timestamps in milliseconds since the Unix epoch. Both ends are inclusive.
type Interval struct {
	MinTime int64 `json:"min_time"`
	MaxTime int64 `json:"max_time"`
}

// CancelDeletion cancels a request to delete series. The samples become visible again, unless a
// compactor has already erased them from the blocks.
//
// It returns nil if the request was already removed, and an errkind.NotFound error if the ID never
// existed. It returns an errkind.Unprocessable error for the internal requests that keep erased
// samples hidden (see Deletion.RemainderOf). Other errors are the same as for [Owner.Add].
func (o *Owner) CancelDeletion(ctx context.Context, tenantID string, id uint64) error {
	return o.edit(ctx, tenantID, fmt.Sprintf("cancel deletion %d", id), func(d *draft) error {
		found := d.next.findDeletion(id)
		switch {
		case id == 0 || id >= d.next.NextDeletion:
			return errkind.New(errkind.NotFound, "deletion request %d does not exist", id)
		case found == nil:
			return nil
		case found.RemainderOf != 0:
			return errkind.New(errkind.Unprocessable,
				"the samples of deletion request %d are already erased and cannot be restored", id)
		}

		cancelled := *found
		d.removeDeletions(id)
		// Erased samples must stay hidden, although ingesters keep copies of them for hours. Add a
		// new deletion request, called a remainder, for each erased time range. A remainder applies
		// only to the ingesters' data, including blocks that they upload later.
		d.addRemainders(&cancelled)
		return nil
	})
}

// addRemainders handles the cancellation of a series deletion request that was already partly
// carried out. It adds a new deletion request for each time range that was already erased from
// blocks. Without these requests, the erased samples would reappear in queries if ingesters still
// hold copies.
func (d *draft) addRemainders(cancelled *Deletion) {
	for _, erased := range cancelled.Erased {
		d.next.Deletions = append(d.next.Deletions, Deletion{
			ID: d.next.NextDeletion, Selectors: cancelled.Selectors, MinTime: erased.MinTime, MaxTime: erased.MaxTime,
			CreatedAt: cancelled.CreatedAt, RemainderOf: cancelled.ID, CancelledIn: d.next.Version,
		})
		d.next.NextDeletion++
	}
}

// recordErased notes, in each series deletion request listed in ids, the time ranges from which a
// compaction has permanently removed samples. The "inputs" argument holds the blocks that were
// compacted. If a request is canceled later, the samples in these ranges stay deleted.
func (d *draft) recordErased(ids []uint64, inputs []Block) {
	if len(ids) == 0 {
		return
	}
	d.next.Deletions = slices.Clone(d.next.Deletions)
	for _, id := range ids {
		deletion := d.next.findDeletion(id)
		if deletion.RemainderOf != 0 {
			continue
		}
		erased := slices.Clone(deletion.Erased)
		for i := range inputs {
			if b := &inputs[i]; deletion.Affects(b) {
				erased = append(erased, Interval{max(b.MinTime, deletion.MinTime), min(b.MaxTime-1, deletion.MaxTime)})
			}
		}
		deletion.Erased = mergeIntervals(erased)
	}
}

// mergeIntervals sorts intervals in place, and merges intervals that overlap or are at most
// maxErasedGap apart.
func mergeIntervals(intervals []Interval) (merged []Interval) {
	slices.SortFunc(intervals, func(a, b Interval) int { return cmp.Compare(a.MinTime, b.MinTime) })
	for _, next := range intervals {
		if n := len(merged); n > 0 && next.MinTime <= merged[n-1].MaxTime+maxErasedGap.Milliseconds() {
			merged[n-1].MaxTime = max(merged[n-1].MaxTime, next.MaxTime)
		} else {
			merged = append(merged, next)
		}
	}
	return merged
}
