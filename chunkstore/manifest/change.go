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

// RememberRemoved is how long a removed block is remembered at least.
const RememberRemoved = 48 * time.Hour

// Change is what one version does to the one before, all of it or nothing.
type Change struct {
	// Add lists blocks that are completely in the bucket and that the manifest does not know.
	Add []Block
	// Replace takes out blocks whose samples are kept in others: each of their sources is one of a block in Add or of
	// one that stays.
	Replace []ulid.ULID
	// Drop takes out blocks and with them their samples: what is made of them, here or by a peer, does not come back.
	Drop []ulid.ULID
	// ExpiredFor is what Block.ExpiredFor of each block in Drop has to be at least.
	ExpiredFor int64
	// Unlist takes out blocks that a peer is about to delete: where their samples are now is the peer's to know.
	Unlist []ulid.ULID
	// Forget ends the memory of removed blocks whose objects are gone. RememberRemoved has to have passed.
	Forget []ulid.ULID
	// Applied are the IDs of the deletions that were worked into the blocks of Add, each in what it concerned: what they
	// meant is gone for good. DeletedThrough of those blocks is set by the caller. With blocks in Drop instead of one in Add it
	// says that nothing was left of them.
	Applied []uint64
	// NothingErased means that the deletions in Applied matched no sample.
	NothingErased bool
	// KeepUntil is until when the objects of blocks that it takes out stay in the bucket, in milliseconds since the Unix epoch.
	KeepUntil map[ulid.ULID]int64
}

// Swap writes the change into one version and returns a version that has it. The blocks that it takes out are
// remembered as removed, and so are the sources of what it drops, so that neither an announcement nor a listing
// brings samples back.
//
// ErrConflict says that the change does not fit the newest version: a block to take out is not listed, one to add is
// known, a source would be lost, an output of a compactor holds more than its inputs, a deletion that it has worked in
// was cancelled, or what is hidden from queries would change by it. The caller looks at the newest version and thinks
// again; outputs of a lost swap are left to the sweep. A change that has happened already is a
// success, and so it may be repeated after any other error, when it may or may not have happened. Errors are as for Add.
func (o *Owner) Swap(ctx context.Context, tenantID string, change Change) (uint64, error) {
	e, err := newChangeEdit(change)
	if err != nil {
		return 0, err
	}
	what := fmt.Sprintf("swap %d blocks for %d", len(change.Replace)+len(change.Drop)+len(change.Unlist), len(change.Add))
	var version uint64 // no named result: an edit may outlive a call that fails, and write to it
	err = o.edit(ctx, tenantID, what, func(d *draft) error {
		err := e.apply(d)
		version = d.version()
		return err
	})
	if err != nil {
		return 0, err
	}
	return version, nil
}

// changeEdit is a Change as an edit.
type changeEdit struct {
	Change
	fates map[ulid.ULID]fate // of all blocks that it names
}

// fate is what becomes of a block.
type fate uint8

const (
	added fate = iota + 1
	replaced
	dropped
	unlisted
	forgotten
)

// leaves reports whether the block is taken out.
func (f fate) leaves() bool { return f == replaced || f == dropped || f == unlisted }

func newChangeEdit(c Change) (*changeEdit, error) {
	e := &changeEdit{Change: c, fates: map[ulid.ULID]fate{}}
	e.Add = make([]Block, len(c.Add))
	ids := map[fate][]ulid.ULID{replaced: c.Replace, dropped: c.Drop, unlisted: c.Unlist, forgotten: c.Forget}
	for i, b := range c.Add {
		var err error
		if e.Add[i], err = b.prepared(); err != nil {
			return nil, err
		}
		ids[added] = append(ids[added], b.ULID)
	}
	for f, blocks := range ids {
		for _, id := range blocks {
			if e.fates[id] != 0 {
				return nil, errkind.New(errkind.Invalid, "block %s is named twice", id)
			}
			e.fates[id] = f
		}
	}
	for id := range c.KeepUntil {
		if !e.fates[id].leaves() {
			return nil, errkind.New(errkind.Invalid, "block %s is to be kept and is not taken out", id)
		}
	}
	return e, nil
}

func (e *changeEdit) apply(d *draft) error {
	m, k := d.next, d.next.lookup()
	if e.done(k) {
		return nil
	}
	for id, f := range e.fates {
		i, isListed := k.positions[id]
		switch {
		case f == added && k.knows(id):
			return conflict("block %s, which it adds, is known already", id)
		case f.leaves() && !isListed:
			return conflict("block %s, which it takes out, is not listed", id)
		case f == dropped && m.Blocks[i].ExpiredFor < e.ExpiredFor:
			return conflict("block %s, which it drops for its age, is expired for %d ms only", id, m.Blocks[i].ExpiredFor)
		}
	}
	for _, r := range m.Removed {
		switch {
		case e.fates[r.ULID] != forgotten:
		case d.at-r.RemovedAt < RememberRemoved.Milliseconds():
			return conflict("block %s, which it forgets, was removed less than %v ago", r.ULID, RememberRemoved)
		case d.at < r.KeepUntil:
			return conflict("block %s, which it forgets, is kept until %d", r.ULID, r.KeepUntil)
		}
	}
	var out []Block
	after := Coverage{}
	for i := range m.Blocks {
		if b := &m.Blocks[i]; e.fates[b.ULID].leaves() {
			out = append(out, *b)
		} else {
			after.Add(b)
		}
	}
	if err := e.check(m, out, after); err != nil {
		return err
	}
	e.write(d, out)
	return nil
}

// done reports whether the change is in the version already, or in one before it.
func (e *changeEdit) done(k *lookup) bool {
	for id, f := range e.fates {
		_, isListed := k.positions[id]
		_, remembered := k.removed[id]
		if f == forgotten && remembered || f != forgotten && !k.knows(id) || f.leaves() && isListed {
			return false
		}
	}
	return true
}

// check makes sure that nothing is lost and nothing invented. after are the blocks that stay, out those that are taken out.
func (e *changeEdit) check(m *Manifest, out []Block, after Coverage) error {
	for i := range e.Add {
		after.Add(&e.Add[i])
	}
	for i := range out {
		b := &out[i]
		for _, source := range b.Sources {
			if e.fates[b.ULID] == replaced && !after.HoldsPart(source, b.Shard) {
				return conflict("source %s of block %s, which it replaces, would be in no block", source, b.ULID)
			}
		}
	}
	for _, id := range e.Applied {
		if m.findDeletion(id) == nil {
			return conflict("deletion %d, which it has worked in, is not in the manifest any more", id)
		}
	}
	for _, b := range e.Add {
		if b.DeletedThrough > 0 && b.DeletedThrough >= m.NextDeletion {
			return conflict("deletion %d, which block %s has worked in, is not in the manifest yet", b.DeletedThrough, b.ULID)
		}
		if !b.FromCompactor() {
			continue
		}
		if err := checkOutput(&b, out); err != nil {
			return err
		}
		// It has to show to queries what its inputs show, and nothing else.
		b.DeletedThrough = m.deletedThrough(&b, out)
		for i := range m.Deletions {
			if err := e.checkDeletion(&m.Deletions[i], &b, out); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkOutput makes sure that a compactor's output is made of what is taken out, and of nothing else.
func checkOutput(b *Block, inputs []Block) error {
	sources, mint, maxt := Coverage{}, int64(math.MaxInt64), int64(math.MinInt64)
	for i := range inputs {
		sources.Add(&inputs[i])
		mint, maxt = min(mint, inputs[i].MinTime), max(maxt, inputs[i].MaxTime)
	}
	for _, source := range b.Sources {
		if len(sources[source]) == 0 {
			return conflict("source %s of output %s is in no block that it takes out", source, b.ULID)
		}
	}
	if b.MinTime < mint || b.MaxTime > maxt {
		return conflict("output %s reaches from %d to %d, its inputs from %d to %d", b.ULID, b.MinTime, b.MaxTime, mint, maxt)
	}
	return nil
}

// write does what has been checked; gone is taken out.
func (e *changeEdit) write(d *draft, gone []Block) {
	if !e.NothingErased {
		d.recordErased(e.Applied, gone)
	}
	d.next.Blocks = slices.DeleteFunc(d.next.Blocks, func(b Block) bool { return e.fates[b.ULID].leaves() })
	for _, b := range e.Add {
		b.DeletedThrough = d.next.deletedThrough(&b, gone)
		if b.FromCompactor() && len(gone) > 0 { // it is as old as the youngest of its inputs
			b.ExpiredFor = slices.MinFunc(gone, func(a, b Block) int { return cmp.Compare(a.ExpiredFor, b.ExpiredFor) }).ExpiredFor
		}
		d.list(b)
	}
	d.next.Removed = slices.DeleteFunc(slices.Clone(d.next.Removed), func(r RemovedBlock) bool { return e.fates[r.ULID] == forgotten })
	d.changed = true

	// What left is remembered, and with what was dropped its sources, unless other blocks have them.
	k := d.next.lookup()
	for i := range gone {
		b := &gone[i]
		f := e.fates[b.ULID]
		d.remember(RemovedBlock{b.ULID, d.at, f == dropped, e.KeepUntil[b.ULID]}, k)
		if f == replaced {
			d.replaced++
			continue
		}
		d.dropped++
		for _, source := range b.Sources {
			if _, isListed := k.positions[source]; f == dropped && !isListed && !k.coverage.HoldsPart(source, "") {
				d.remember(RemovedBlock{ULID: source, RemovedAt: d.at, Dropped: true}, k)
			}
		}
	}
}

// remember notes a removed block. d.next.Removed is the draft's own, and k says what is in it.
func (d *draft) remember(r RemovedBlock, k *lookup) {
	wasDropped, remembered := k.removed[r.ULID]
	if !remembered {
		d.next.Removed = append(d.next.Removed, r)
	} else if r.Dropped && !wasDropped {
		there := &d.next.Removed[slices.IndexFunc(d.next.Removed, func(other RemovedBlock) bool { return other.ULID == r.ULID })]
		// RemovedAt stays: it says when the objects go.
		there.Dropped, there.KeepUntil = true, max(r.KeepUntil, there.KeepUntil)
	}
	k.removed[r.ULID] = r.Dropped || wasDropped
}

func (e *changeEdit) checkDeletion(d *Deletion, output *Block, inputs []Block) error {
	applied, concerned := slices.Contains(e.Applied, d.ID), d.Concerns(output)
	for i := range inputs {
		input := &inputs[i]
		if !input.Overlaps(max(d.MinTime, output.MinTime), min(d.MaxTime, output.MaxTime-1)) {
			continue
		}
		switch before := d.Concerns(input); {
		case before && !concerned && !applied:
			return conflict("deletion %d, which concerns block %s, would not concern output %s", d.ID, input.ULID, output.ULID)
		case !before && concerned && input.DeletedThrough < d.ID:
			return conflict("deletion %d, which does not concern block %s, would concern output %s", d.ID, input.ULID, output.ULID)
		}
	}
	return nil
}

// deletedThrough returns DeletedThrough of a block that is to be listed: that which its maker has set or, for an output of a
// compactor, more, as long as the deletions that follow concern none of its inputs. Their samples were not meant, and
// in a block of ours they would be.
func (m *Manifest) deletedThrough(output *Block, inputs []Block) uint64 {
	through := output.DeletedThrough
	if !output.FromCompactor() || m.NextDeletion == 0 {
		return through
	}
	for i := range m.Deletions {
		d := &m.Deletions[i]
		if d.ID <= through {
			continue
		}
		if slices.ContainsFunc(inputs, func(b Block) bool { return d.Concerns(&b) }) {
			return d.ID - 1
		}
	}
	return m.NextDeletion - 1
}
