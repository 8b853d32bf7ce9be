package plan

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/duramendb/duramen/chunkstore/manifest"
)

// These constants control when late blocks are merged into an already compacted block, called the
// base. Each such merge rewrites the whole base, so the decision depends on the size of the late
// data relative to the base. Merging immediately above a quarter of the base bounds the total cost
// at five times the late data.
const (
	lateLargeDivisor    = 4   // merge immediately above 1/4 of the base
	lateModerateDivisor = 100 // merge once a day above 1/100 of the base
	lateOverlaps        = 5   // limit on overlapping blocks, each of which slows down queries

	// lateWait is the minimum age of the base before a moderate amount of late data is merged into
	// it. For a small amount, it is also the minimum time since the last late block arrived.
	lateWait = dayLength
	// lateQuiet is how long no block of a day must have arrived before its late data counts as
	// complete. lateMaxWait bounds the total wait. As a result, a backfill that is sent range by
	// range is compacted once, not after every range.
	//
	// firstQuiet replaces lateQuiet if the day has no base yet. If more data follows in that case,
	// little work was wasted.
	lateQuiet   = int64(2 * time.Hour / time.Millisecond)
	lateMaxWait = dayLength / 2
	firstQuiet  = int64(time.Minute / time.Millisecond)

	// lateFinalDelay is how long after its end a day waits for more late data before all its blocks
	// are merged into one.
	lateFinalDelay = 7 * dayLength
)

// work is a candidate compaction, from which planner.job builds a Job.
type work struct {
	kind   Kind
	inputs []*manifest.Block
	reason string
	level  int   // minimum level of the output
	since  int64 // when the work became due, as in Range.Since

	deletions []manifest.Deletion // deletions that affect the inputs; nil if not yet looked up
}

// dayWork returns the compaction that a complete day needs, or nil if it needs none.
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

// rangeWork returns the compaction that a complete two-hour range needs, or nil if it needs none.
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
	return p.lateWork(slot, blocks, base, dayComplete)
}

// lateWork returns the compaction for blocks that arrived after base, the largest compacted block,
// was written. It returns nil if none is due yet. Until the day is complete, only a large amount of
// late data is merged into base, because the compaction of the day includes the rest.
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
	if dayComplete {
		since, some := thresholdTime(late, base.Samples/lateModerateDivisor)
		if since = max(since, saturatingAdd(base.AddedAt, lateWait)); some && p.now >= since {
			return all(since, "late data exceeds 1/%d of block %s, which is at least a day old", lateModerateDivisor, base.ULID)
		}
		since = max(saturatingAdd(s.maxt, lateFinalDelay), saturatingAdd(max(newest, base.AddedAt), lateWait))
		if p.now >= since {
			return all(since, "no more late data is expected")
		}
	}

	return overlapWork(s, late, base)
}

// settledAt returns the time, possibly in the future, at which the blocks added after the given
// time count as complete because no more have arrived for the quiet period. It ignores blocks
// written by the compactor. It returns math.MinInt64 if there are no such blocks or DontWait is
// set.
func (p *planner) settledAt(blocks []*manifest.Block, after, quiet int64) int64 {
	first, newest := int64(math.MaxInt64), int64(math.MinInt64)
	for _, b := range blocks {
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

// overlapWork returns a merge of the late blocks with each other if more than lateOverlaps blocks
// overlap, because each overlapping block slows down queries. Otherwise it returns nil. The
// optional base counts toward the overlap but is not rewritten.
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

// thresholdTime returns the time at which the total samples of the blocks first exceeded limit, and
// whether they did. The blocks must be sorted by AddedAt.
func thresholdTime(late []*manifest.Block, limit uint64) (addedAt int64, _ bool) {
	sum := uint64(0)
	for _, b := range late {
		if sum += b.Samples; sum > limit {
			return b.AddedAt, true
		}
	}
	return 0, false
}

// baseOf returns the block with the most samples among the blocks for which kind is true, or nil if
// there is none.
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

// isDay reports whether a block spans more than one two-hour range or is the output of a day
// compaction.
func isDay(b *manifest.Block) bool {
	slot := aligned(b.MinTime, rangeLength)
	return !slot.contains(b.MinTime, b.MaxTime) || b.Level > 2 && b.FromCompactor()
}

// secondAddedAt returns the time at which the second block was added to the manifest. Before that
// time there was nothing to merge.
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
