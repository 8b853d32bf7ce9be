package plan

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/duramendb/duramen/chunkstore/manifest"
)

// These constants control when late-arriving blocks are merged into an already compacted block,
// called the base. Each merge rewrites the whole base, which is wasteful for a small amount of late
// data. The compactor therefore merges immediately if the late data exceeds a quarter of the base,
// and waits longer for smaller amounts.
const (
	lateLargeDivisor    = 4   // merge immediately above 1/4 of the base
	lateModerateDivisor = 100 // merge once a day above 1/100 of the base
	lateOverlaps        = 5   // limit on overlapping blocks, each of which slows down queries

	// lateWait delays merging late-arriving blocks into an already compacted block. If the late
	// data is between 1% and 25% of that block, the block must be at least this old. If the late
	// data is smaller, the newest late block must also be this old.
	lateWait = dayLength
	// lateQuiet is how long the planner waits after a late block has arrived for an already
	// compacted day, in case more blocks follow. A backfill that arrives block by block is
	// therefore compacted only once. lateMaxWait limits the total wait.
	//
	// firstQuiet is the shorter wait for a day that has not been compacted yet. Little work is
	// wasted in that case if more blocks follow.
	lateQuiet   = int64(2 * time.Hour / time.Millisecond)
	lateMaxWait = dayLength / 2
	firstQuiet  = int64(time.Minute / time.Millisecond)

	// lateFinalDelay is how long after its end a day waits for more late data before all its blocks
	// are merged into one.
	lateFinalDelay = 7 * dayLength
)

// work is a candidate compaction: its input blocks, its kind and the reason for it. planner.job
// turns it into a Job.
type work struct {
	kind   Kind
	inputs []*manifest.Block
	reason string
	level  int   // minimum level of the output
	since  int64 // when the work became due, as in Range.Since

	splitInto int                 // as in Job
	deletions []manifest.Deletion // deletions that affect the inputs; nil if not yet looked up
}

// dayWork decides how to compact the blocks of one past day, for which no more regular uploads from
// ingesters are expected. It returns nil if no compaction is due.
func (p *planner) dayWork(g *group) *work {
	if len(g.blocks) < 2 {
		return nil
	}
	base := baseOf(g.blocks, isDay)
	if base == nil {
		usual := saturatingAdd(g.span.maxt, (p.limits.OutOfOrderTimeWindow + shipGrace).Milliseconds())
		all := p.settledAt(g.blocks, usual, firstQuiet)
		if p.now < all {
			return overlapWork(g.span, g.blocks)
		}
		return &work{
			kind: KindDay, inputs: g.blocks, level: 3, since: max(g.span.maxt, secondAddedAt(g.blocks), all),
			reason: fmt.Sprintf("the day is complete and has %d blocks", len(g.blocks)),
		}
	}

	w := p.lateWork(g.span, g.blocks, base, true)
	if w != nil && slices.Contains(w.inputs, base) {
		w.level = 3
	}
	return w
}

// rangeWork plans the compaction of the blocks in one two-hour range, after the ingesters have
// finished uploading that range. It returns nil if no compaction is due.
func (p *planner) rangeWork(slot span, blocks []*manifest.Block, dayComplete bool) *work {
	if len(blocks) < 2 {
		return nil
	}
	base := baseOf(blocks, isMerged)
	if base == nil {
		return &work{
			kind: KindRange, inputs: blocks, since: max(slot.maxt, secondAddedAt(blocks)),
			reason: fmt.Sprintf("the range is complete and has %d blocks", len(blocks)),
		}
	}
	w := p.lateWork(slot, blocks, base, dayComplete)
	if w != nil && shardOf(base).Count > 1 && len(w.inputs) == len(blocks) {
		w.kind, w.reason = KindRange, fmt.Sprintf("the range is split, and the shard has %d blocks", len(blocks))
	}
	return w
}

// lateWork plans the compaction of late blocks, which arrived after their time range had already
// been compacted. The "base" argument is the output of that earlier compaction. lateWork returns
// nil if no compaction is due yet.
func (p *planner) lateWork(s span, blocks []*manifest.Block, base *manifest.Block, dayComplete bool) *work {
	late := slices.DeleteFunc(slices.Clone(blocks), func(b *manifest.Block) bool { return b == base })
	slices.SortStableFunc(late, func(a, b *manifest.Block) int { return cmp.Compare(a.AddedAt, b.AddedAt) })
	newest := late[len(late)-1].AddedAt

	arrived := int64(math.MinInt64)
	if dayComplete {
		if arrived = p.settledAt(late, math.MinInt64, lateQuiet); p.now < arrived {
			return overlapWork(s, late, base)
		}
	}

	all := func(since int64, reason string, args ...any) *work {
		return &work{
			kind: KindLate, inputs: blocks, since: max(s.maxt, since, arrived), reason: fmt.Sprintf(reason, args...),
		}
	}
	if since, much := thresholdTime(late, base.Samples/lateLargeDivisor); much {
		return all(since, "late data exceeds 1/%d of block %s", lateLargeDivisor, base.ULID)
	}
	// While more uploads are expected for the day, small amounts of late data are not merged into
	// base, because the later compaction of the whole day includes them.
	if dayComplete {
		since, some := thresholdTime(late, base.Samples/lateModerateDivisor)
		if since = max(since, saturatingAdd(base.AddedAt, lateWait)); some && p.now >= since {
			return all(since, "late data exceeds 1/%d of block %s, which is at least a day old",
				lateModerateDivisor, base.ULID)
		}
		since = max(saturatingAdd(s.maxt, lateFinalDelay), saturatingAdd(max(newest, base.AddedAt), lateWait))
		if p.now >= since {
			return all(since, "no more late data is expected")
		}
	}

	return overlapWork(s, late, base)
}

// settledAt returns the time until which to postpone a compaction because more late blocks may
// arrive. A block is late if it was uploaded later than the "after" timestamp. The wait ends
// "quiet" milliseconds after the newest late block arrived, but lasts at most lateMaxWait from the
// first one. The result is math.MinInt64 if there is no need to wait.
func (p *planner) settledAt(blocks []*manifest.Block, after, quiet int64) int64 {
	first, newest := int64(math.MaxInt64), int64(math.MinInt64)
	for _, b := range blocks {
		// A block is late if it was added to the manifest after the given time, and not by the
		// compactor.
		if b.AddedAt > after && !b.FromCompactor() {
			first, newest = min(first, b.AddedAt), max(newest, b.AddedAt)
		}
	}
	// An arrival time far in the future indicates clock skew, so it is not waited for.
	if p.limits.DontWait || newest == math.MinInt64 || newest > saturatingAdd(p.now, quiet) {
		return math.MinInt64
	}
	return min(saturatingAdd(newest, quiet), saturatingAdd(first, lateMaxWait))
}

// overlapWork plans a compaction that merges late-arriving blocks with each other, because
// overlapping blocks slow down queries. It returns nil if the number of overlapping blocks is at
// most lateOverlaps.
//
// The optional "base" argument is the block that an earlier compaction produced for this time
// range. It counts as an overlapping block, but is not rewritten.
func overlapWork(s span, late []*manifest.Block, base ...*manifest.Block) *work {
	late = slices.SortedFunc(slices.Values(late), compareBlocks)
	all := slices.SortedFunc(slices.Values(slices.Concat(base, late)), compareBlocks)
	if len(late) < 2 || maxOverlap(all) <= lateOverlaps {
		return nil
	}
	newest := late[0].AddedAt
	for _, b := range late {
		newest = max(newest, b.AddedAt)
	}
	return &work{
		kind: KindLate, inputs: late, level: 2, since: max(s.maxt, newest),
		reason: fmt.Sprintf("more than %d blocks overlap; the late blocks are compacted with each other", lateOverlaps),
	}
}

// thresholdTime returns the time at which the given blocks first held more samples in total than
// the "limit" argument. That is the arrival time (AddedAt) of the block that crossed the limit. The
// boolean result is false if the total is within the limit. The blocks must be sorted by AddedAt.
func thresholdTime(late []*manifest.Block, limit uint64) (addedAt int64, _ bool) {
	sum := uint64(0)
	for _, b := range late {
		if sum += b.Samples; sum > limit {
			return b.AddedAt, true
		}
	}
	return 0, false
}

// baseOf chooses the block into which late-arriving blocks are merged. Among the blocks that the
// filter function accepts, it returns the one with the most samples, or nil if there is none.
func baseOf(blocks []*manifest.Block, kind func(*manifest.Block) bool) *manifest.Block {
	var base *manifest.Block
	for _, b := range blocks {
		if kind(b) && (base == nil || b.Samples > base.Samples) {
			base = b
		}
	}
	return base
}

func isMerged(b *manifest.Block) bool { return b.Level > 1 }

// isDay reports whether b counts as a daily block rather than a two-hour block. A daily block
// crosses a two-hour boundary, or was written by compacting the blocks of a whole day.
func isDay(b *manifest.Block) bool {
	slot := aligned(b.MinTime, rangeLength)
	return !slot.contains(b.MinTime, b.MaxTime) || isCompactedDay(b)
}

// secondAddedAt returns the time at which the second of the given blocks was added to the tenant's
// manifest. A compaction needs two blocks, so this is when it first became possible.
func secondAddedAt(blocks []*manifest.Block) int64 {
	added := make([]int64, len(blocks))
	for i, b := range blocks {
		added[i] = b.AddedAt
	}
	slices.Sort(added)
	return added[1]
}

// maxOverlap returns the largest number of blocks that cover the same point in time.
func maxOverlap(blocks []*manifest.Block) int {
	peak := 0
	ends := make([]int64, 0, len(blocks))
	for _, b := range blocks { // The blocks are sorted by MinTime.
		ends = slices.DeleteFunc(ends, func(end int64) bool { return end <= b.MinTime })
		ends = append(ends, b.MaxTime)
		peak = max(peak, len(ends))
	}
	return peak
}
