package manifest

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/internal/errkind"
)

// RememberRemoved is the minimum time for which a tenant's manifest keeps a record of a block that
// was removed from it. See Manifest.Removed.
const RememberRemoved = 48 * time.Hour

// Change describes the blocks that Owner.Swap adds to and removes from a manifest. A change is
// applied atomically.
type Change struct {
	// Add lists the blocks to add. Each block must be fully uploaded and must not be known to the
	// manifest.
	Add []Block
	// Replace lists blocks to remove whose samples are preserved in other blocks, for example after
	// a compaction. Every ULID in their Sources must also be in the Sources of a block that is
	// added or that stays in the manifest.
	Replace []ulid.ULID
	// Drop lists blocks to remove together with their samples. Blocks that are compacted from them
	// later, by Duramen or by another product, are not added to the manifest.
	Drop []ulid.ULID
	// ExpiredFor is how long each block in Drop must have been outside the retention period, in
	// milliseconds. It is compared with Block.ExpiredFor.
	ExpiredFor int64
	// SeriesExpiry is set if the change erases the series that retention by selector has expired. Each block
	// that the change removes must still have this Block.SeriesExpiry.
	SeriesExpiry SeriesExpiry
	// Unlist lists blocks to remove because Cortex, Mimir or Thanos is about to delete them. Swap
	// does not check that their samples are preserved in other blocks.
	Unlist []ulid.ULID
	// Forget lists entries to delete from Manifest.Removed. The objects of these blocks must be
	// gone, and RememberRemoved must have passed since their removal.
	Forget []ulid.ULID
	// Applied lists the IDs of the deletions whose samples were erased while the blocks in Add were
	// written. Each deletion was applied only to the input blocks that it affects. The caller must
	// set DeletedThrough of the blocks in Add. If the deletions left no samples, Add is empty and
	// the input blocks are in Drop.
	Applied []uint64
	// NothingErased means that the deletions in Applied matched no sample.
	NothingErased bool
	// SameSamples means that the only block in Add has exactly the samples, the labels and the time range of
	// the only block in Replace. The rollups of that block then stay listed.
	SameSamples bool
	// KeepUntil maps blocks that the change removes to the time until which their objects must stay
	// in the bucket, in milliseconds since the Unix epoch.
	KeepUntil map[ulid.ULID]int64
	// RemoveLost lists entries to delete from Manifest.Lost. The ranges in AddLost are added afterwards.
	RemoveLost, AddLost []LostRange
	// FromScan means that a scan has planned the change for a tenant without a manifest. The blocks in the
	// bucket that it omits then cause no lost range besides AddLost.
	FromScan bool
}

// Swap atomically adds and removes blocks in the tenant's manifest, for example after a compaction. It
// returns the number of a manifest version that contains the change. The manifest remembers removed
// blocks, so that they cannot be added again.
//
// Swap returns ErrConflict if the change cannot be applied to the newest manifest:
//   - A block to remove is not in the manifest, or a block to add is already known.
//   - The samples of a replaced block would be lost.
//   - A compacted block covers more source blocks or more time than its inputs.
//   - The change applies a series deletion request that has been cancelled.
//   - The change would alter which samples are hidden by series deletion requests.
//
// After a conflict, the caller must compute a new change from the newest manifest. Unused new
// blocks are deleted in the background.
//
// See Add for other errors. After such an error, the change may or may not have been applied.
// Retrying is safe, because repeating an applied change succeeds.
func (o *Owner) Swap(ctx context.Context, tenantID string, change Change) (uint64, error) {
	e, err := newChangeEdit(change)
	if err != nil {
		return 0, err
	}

	operation := fmt.Sprintf("swap %d blocks for %d",
		len(change.Replace)+len(change.Drop)+len(change.Unlist), len(change.Add))
	var version uint64 // Not a named result, because the edit may run and write to it after a failed call has returned.
	err = o.editInScope(ctx, &e.scope, func() error {
		return o.edit(ctx, tenantID, operation, func(d *draft) error {
			err := e.apply(d)
			version = d.version()
			return err
		})
	})
	if err != nil {
		return 0, err
	}
	return version, nil
}

// changeEdit is a pending update of a tenant's manifest. It validates a Change and applies it to the
// new manifest before that is written to the bucket.
type changeEdit struct {
	Change
	actions map[ulid.ULID]blockAction // Has an entry for every block in the change.
	scope   sourceScope
}

// blockAction describes how an update of a tenant's manifest affects one block.
type blockAction uint8

const (
	actionAdd blockAction = iota + 1
	actionReplace
	actionDrop
	actionUnlist
	actionForget
)

// removes reports whether f takes a block out of the tenant's list of blocks (Manifest.Blocks).
func (f blockAction) removes() bool {
	return f == actionReplace || f == actionDrop || f == actionUnlist
}

// newChangeEdit validates c, a change to a tenant's list of blocks, and prepares it to be applied.
// It returns an errkind.Invalid error if c is malformed, for example if a block appears twice.
func newChangeEdit(c Change) (*changeEdit, error) {
	e := &changeEdit{Change: c, actions: map[ulid.ULID]blockAction{}}
	e.Add = make([]Block, len(c.Add))
	ids := map[blockAction][]ulid.ULID{
		actionReplace: c.Replace, actionDrop: c.Drop, actionUnlist: c.Unlist, actionForget: c.Forget,
	}
	for i, b := range c.Add {
		var err error
		if e.Add[i], err = b.normalized(); err != nil {
			return nil, err
		}
		ids[actionAdd] = append(ids[actionAdd], b.ULID)
	}

	for f, blocks := range ids {
		for _, id := range blocks {
			if e.actions[id] != 0 {
				return nil, errkind.New(errkind.Invalid,
					"block %s appears twice in one update of the tenant's block list; it may appear only once", id)
			}
			e.actions[id] = f
		}
	}

	if c.SameSamples && (len(c.Add) != 1 || len(c.Replace) != 1) {
		return nil, errkind.New(errkind.Invalid, "a change with the same samples must replace exactly one block")
	}
	for id := range c.KeepUntil {
		if !e.actions[id].removes() {
			return nil, errkind.New(errkind.Invalid,
				"invalid update of the tenant's block list: it sets a deletion time for block %s without removing "+
					"the block from the list", id)
		}
	}
	return e, nil
}

// apply validates a set of block additions and removals, and applies them to d, the draft of a
// tenant's next block list. If apply returns an error, d is unchanged.
func (e *changeEdit) apply(d *draft) error {
	e.scope.touched = slices.Clone(e.Add)
	for i := range d.next.Blocks {
		// Unlist needs no sources. Another system may already have deleted the block's meta.json.
		if b := &d.next.Blocks[i]; e.actions[b.ULID] == actionReplace || e.actions[b.ULID] == actionDrop {
			e.scope.touched = append(e.scope.touched, *b)
		}
	}
	m, complete := e.scope.view(d.next)
	k := m.buildIndex()
	if e.alreadyApplied(k) {
		e.writeLost(d)
		return nil
	}
	// Retention does not record archived sources as dropped. A source that returns expires again.
	needsSources := len(e.Add)+len(e.Replace) > 0 || len(e.Drop) > 0 && e.ExpiredFor == 0
	if needsSources && !complete {
		return errSourcesNeeded
	}

	for id, f := range e.actions {
		i, isListed := k.positions[id]
		switch {
		case f == actionAdd && k.knows(id):
			return conflict(
				"cannot add block %s: already known to the manifest as a listed, compacted or removed block", id)
		case f.removes() && !isListed:
			return conflict("cannot remove block %s: not listed in the manifest", id)
		case f.removes() && e.SeriesExpiry.Pending() && m.Blocks[i].SeriesExpiry != e.SeriesExpiry:
			return conflict("cannot erase expired series from block %s: its retention grace period has changed", id)
		case f == actionDrop && m.Blocks[i].ExpiredFor < e.ExpiredFor:
			return conflict("cannot drop block %s for retention: expired for only %d ms, less than the retention "+
				"grace period", id, m.Blocks[i].ExpiredFor)
		}
	}

	for _, r := range m.Removed {
		switch {
		case e.actions[r.ULID] != actionForget:
		case d.at-r.RemovedAt < RememberRemoved.Milliseconds():
			return conflict("cannot forget block %s: removed less than %v ago, so the manifest must keep its "+
				"removal record", r.ULID, RememberRemoved)
		case d.at < r.KeepUntil:
			return conflict("cannot forget block %s: it is kept until %d (Unix milliseconds), so the manifest must "+
				"keep its removal record", r.ULID, r.KeepUntil)
		}
	}

	var out []Block
	after := Coverage{}
	for i := range m.Blocks {
		if b := &m.Blocks[i]; e.actions[b.ULID].removes() {
			out = append(out, *b)
		} else {
			after.Add(b)
		}
	}

	if err := e.check(m, out, after); err != nil {
		return err
	}
	e.write(d, out)
	e.writeLost(d)
	d.scanned = d.scanned || e.FromScan
	return nil
}

// writeLost applies RemoveLost and AddLost to d. It is idempotent.
func (e *changeEdit) writeLost(d *draft) {
	var lost []LostRange
	for _, l := range d.next.Lost {
		if !slices.Contains(e.RemoveLost, l) {
			lost = append(lost, l)
		}
	}
	for _, l := range e.AddLost {
		lost = MergeLostRange(lost, l)
	}
	if !slices.Equal(lost, d.next.Lost) {
		d.next.Lost, d.changed = lost, true
	}
}

// alreadyApplied reports whether all block additions and removals of this change have already been
// made. It checks them against k, a lookup table for the tenant's manifest.
func (e *changeEdit) alreadyApplied(k *blockIndex) bool {
	for id, f := range e.actions {
		_, isListed := k.positions[id]
		_, remembered := k.removed[id]
		pending := f == actionForget && remembered || f != actionForget && !k.knows(id) || f.removes() && isListed
		if pending {
			return false
		}
	}
	return true
}

// check verifies that replacing blocks, as a compaction does, neither loses nor invents samples. The
// replacement must also respect the series deletion requests in m, the tenant's manifest.
//
// The "out" argument lists the blocks to remove. The "after" argument describes the remaining
// blocks, and check modifies it to include the new blocks (e.Add).
func (e *changeEdit) check(m *Manifest, out []Block, after Coverage) error {
	for i := range e.Add {
		after.Add(&e.Add[i])
	}
	for i := range out {
		b := &out[i]
		for _, source := range b.Sources {
			if e.actions[b.ULID] == actionReplace && !after.HoldsPart(source, b.Shard) {
				return conflict("cannot replace blocks: the samples from source %s of block %s would be in no block "+
					"of the manifest", source, b.ULID)
			}
		}
	}

	for _, id := range e.Applied {
		if m.findDeletion(id) == nil {
			return conflict("applied deletion %d is no longer in the manifest; the series deletion may have been "+
				"cancelled during the compaction", id)
		}
	}

	for _, b := range e.Add {
		if b.DeletedThrough > 0 && b.DeletedThrough >= m.NextDeletion {
			return conflict("applied deletion %d of block %s is not in the manifest yet: the block refers to a "+
				"series deletion that does not exist", b.DeletedThrough, b.ULID)
		}
		if !b.FromCompactor() {
			continue
		}
		if err := checkOutput(&b, out); err != nil {
			return err
		}

		// Queries must see exactly the same samples in the output as in its inputs.
		b.DeletedThrough = m.deletedThrough(&b, out)
		for i := range m.Deletions {
			if err := e.checkDeletion(&m.Deletions[i], &b, out); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkOutput verifies that b, the output of a compaction, is consistent with the input blocks. Its
// time range must lie within theirs, and each ULID in b.Sources must be a source of an input block.
func checkOutput(b *Block, inputs []Block) error {
	sources, mint, maxt := Coverage{}, int64(math.MaxInt64), int64(math.MinInt64)
	for i := range inputs {
		sources.Add(&inputs[i])
		mint, maxt = min(mint, inputs[i].MinTime), max(maxt, inputs[i].MaxTime)
	}
	for _, source := range b.Sources {
		if len(sources[source]) == 0 {
			return conflict("source %s of output block %s is not in any input block of the compaction", source, b.ULID)
		}
	}
	if b.MinTime < mint || b.MaxTime > maxt {
		return conflict("time range of output block %s (%d to %d) exceeds that of its inputs (%d to %d)",
			b.ULID, b.MinTime, b.MaxTime, mint, maxt)
	}
	return nil
}

// write applies this change to d, a draft of the next version of the tenant's manifest. The change must
// already be validated. The "gone" argument lists the blocks that the change removes.
func (e *changeEdit) write(d *draft, gone []Block) {
	if !e.NothingErased {
		d.recordErased(e.Applied, gone)
	}

	d.next.Blocks = slices.DeleteFunc(d.next.Blocks, func(b Block) bool { return e.actions[b.ULID].removes() })
	for _, b := range e.Add {
		b.DeletedThrough = d.next.deletedThrough(&b, gone)
		// The output has been expired only as long as its most recently expired input.
		if b.FromCompactor() && len(gone) > 0 {
			b.ExpiredFor = slices.MinFunc(gone,
				func(a, b Block) int { return cmp.Compare(a.ExpiredFor, b.ExpiredFor) }).ExpiredFor
			b.SeriesExpiry = e.seriesExpiryOf(gone)
		}
		d.addBlock(b)
	}
	if e.SameSamples {
		d.moveRollups(e.Replace[0], e.Add[0].ULID)
	}

	d.next.Removed = slices.DeleteFunc(slices.Clone(d.next.Removed),
		func(r RemovedBlock) bool { return e.actions[r.ULID] == actionForget })
	d.changed = true

	// Record the removed blocks. Also record the sources of dropped blocks, unless a listed block
	// still contains them.
	view, _ := e.scope.view(d.next)
	k := view.buildIndex()
	for i := range gone {
		b := &gone[i]
		f := e.actions[b.ULID]
		d.recordRemoved(RemovedBlock{b.ULID, d.at, f == actionDrop, e.KeepUntil[b.ULID]}, k)
		if f == actionReplace {
			d.replaced++
			continue
		}
		d.dropped++
		for _, source := range b.Sources {
			if _, isListed := k.positions[source]; f == actionDrop && !isListed && len(k.coverage[source]) == 0 {
				d.recordRemoved(RemovedBlock{ULID: source, RemovedAt: d.at, Dropped: true}, k)
			}
		}
	}
}

// recordRemoved adds the removed block r to the draft of the tenant's next manifest, and to the lookup
// table k. The caller must have cloned d.next.Removed, because the slice is modified in place.
func (d *draft) recordRemoved(r RemovedBlock, k *blockIndex) {
	wasDropped, remembered := k.removed[r.ULID]
	// If the block was removed earlier, its entry changes only if its samples have now been deleted
	// too.
	if !remembered {
		d.next.Removed = append(d.next.Removed, r)
	} else if r.Dropped && !wasDropped {
		existing := &d.next.Removed[slices.IndexFunc(d.next.Removed,
			func(other RemovedBlock) bool { return other.ULID == r.ULID })]
		// RemovedAt must not change, because it determines when the objects are deleted.
		existing.Dropped, existing.KeepUntil = true, max(r.KeepUntil, existing.KeepUntil)
	}
	k.removed[r.ULID] = r.Dropped || wasDropped
}

// checkDeletion verifies that a compaction does not change the effect of series deletion d. It
// returns ErrConflict if replacing the input blocks by the output block would make deleted samples
// visible again, or would hide samples that were not deleted.
func (e *changeEdit) checkDeletion(d *Deletion, output *Block, inputs []Block) error {
	applied, concerned := slices.Contains(e.Applied, d.ID), d.Affects(output)
	for i := range inputs {
		input := &inputs[i]
		if !input.Overlaps(max(d.MinTime, output.MinTime), min(d.MaxTime, output.MaxTime-1)) {
			continue
		}
		switch before := d.Affects(input); {
		case before && !concerned && !applied:
			return conflict("series deletion %d affects input block %s, but would not affect output block %s",
				d.ID, input.ULID, output.ULID)
		case !before && concerned && input.DeletedThrough < d.ID:
			return conflict("series deletion %d does not affect input block %s, but would affect output block %s",
				d.ID, input.ULID, output.ULID)
		}
	}
	return nil
}

// deletedThrough returns the ID of the last series deletion request that queries can ignore when
// they read a new block. They can also ignore all requests with lower IDs. The "output" argument is
// the new block, and "inputs" are the blocks that it was compacted from.
func (m *Manifest) deletedThrough(output *Block, inputs []Block) uint64 {
	through := output.DeletedThrough
	if !output.FromCompactor() || m.NextDeletion == 0 {
		return through
	}
	// For a compacted block, also skip later deletions that affect none of the input blocks. These
	// deletions would otherwise start to hide samples that they never covered.
	for i := range m.Deletions {
		d := &m.Deletions[i]
		if d.ID <= through {
			continue
		}
		if slices.ContainsFunc(inputs, func(b Block) bool { return d.Affects(&b) }) {
			return d.ID - 1
		}
	}
	return m.NextDeletion - 1
}
