package plan

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/duramendb/duramen/chunkstore/manifest"
)

const (
	// DefaultShardSeries is the usual value of Limits.ShardSeries. Merging a shard of this size takes about 6 GiB.
	DefaultShardSeries = 8_000_000

	// splitQuiet is how long the split of a late block waits for more blocks. Every split writes all shards,
	// so the out-of-order blocks of all ingesters should be split together.
	splitQuiet = int64(10 * time.Minute / time.Millisecond)
)

// family is the set of groups that are split into the same number of shards. They have the same day and
// external labels. A shard of another product is never split, and is a family of its own.
type family []*group

// planFamilies plans all merges and splits. The groups must be ordered by day.
func (p *planner) planFamilies(groups []*group) {
	families := make(map[dayKey]family, len(groups))
	keys := make([]dayKey, 0, len(groups))
	for _, g := range groups {
		key := familyOf(g.blocks[0])
		if families[key] == nil {
			keys = append(keys, key)
		}
		families[key] = append(families[key], g)
	}

	for _, key := range keys {
		count := 1
		if key.shard == "" && p.limits.ShardSeries > 0 {
			count = p.shardCount(key, families)
		}
		p.planFamily(families[key], count)
	}
}

func familyOf(b *manifest.Block) dayKey {
	key := dayOf(b)
	if _, ok := manifest.ParseShard(b.Shard); ok {
		key.shard = ""
	}
	return key
}

func shardOf(b *manifest.Block) manifest.HashShard {
	s, _ := manifest.ParseShard(b.Shard)
	return s
}

// shardCount returns the number of shards of a family. The number never decreases.
func (p *planner) shardCount(key dayKey, families map[dayKey]family) int {
	f, count := families[key], 1
	for _, g := range f {
		count = max(count, shardOf(g.blocks[0]).Count)
	}
	needsJob := func(g *group) bool { return len(g.blocks) > 1 || shardOf(g.blocks[0]).Count < count }
	if !slices.ContainsFunc(f, needsJob) {
		return count // No merge is needed, so a split would only rewrite the blocks.
	}

	series := f.leastSeries(p.limits.Replicas)
	// Only a compacted day shows the churn. The previous day is not compacted yet when the first range is due.
	if _, compacted := f.compactedSeries(); !compacted {
		key.day = aligned(saturatingAdd(key.day.mint, -2*dayLength), dayLength)
		earlier, _ := families[key].compactedSeries()
		series = max(series, earlier)
	}
	for count < manifest.MaxShards && series > uint64(p.limits.ShardSeries)*uint64(count) {
		count *= 2
	}
	return count
}

func isCompactedDay(b *manifest.Block) bool { return b.Level > 2 && b.FromCompactor() }

// compactedSeries returns the number of series in the outputs of day jobs, and whether there are any outputs.
func (f family) compactedSeries() (series uint64, compacted bool) {
	for _, g := range f {
		if b := baseOf(g.blocks, isCompactedDay); b != nil {
			series += b.Series
			compacted = true
		}
	}
	return series, compacted
}

// leastSeries returns a low estimate of the number of series, because a split cannot be undone. It ignores the
// outputs of day jobs, which have already proved to be feasible.
func (f family) leastSeries(replicas int) (series uint64) {
	for _, g := range f {
		for _, b := range g.blocks {
			if !isCompactedDay(b) {
				series = max(series, b.Series*uint64(shardOf(b).Count))
			}
		}
		for _, blocks := range byRange(g.blocks) {
			// The blocks of one ingester have mostly the same series.
			largest, sum := map[string]uint64{}, uint64(0)
			for _, b := range blocks {
				if b.FromIngester() && b.Series > largest[b.Writer] {
					sum += b.Series - largest[b.Writer]
					largest[b.Writer] = b.Series
				}
			}
			series = max(series, sum/uint64(max(1, replicas)))
		}
	}
	return series
}

// planFamily splits the blocks of f that have fewer than count shards, and merges the others within their shards.
func (p *planner) planFamily(f family, count int) {
	_, compacted := f.compactedSeries()
	var pending []span
	for _, g := range f {
		if shardOf(g.blocks[0]).Count < count {
			pending = append(pending, p.planSplits(g, count, compacted)...)
		}
	}

	// A merge waits for the splits that add to its inputs. It would otherwise have to be repeated.
	waits := func(b *manifest.Block) bool { return slices.Contains(pending, aligned(b.MinTime, rangeLength)) }
	for _, g := range f {
		switch {
		case shardOf(g.blocks[0]).Count < count:
		case len(pending) == 0:
			p.planDay(g)
		default:
			p.planRanges(&group{span: g.span, blocks: slices.DeleteFunc(slices.Clone(g.blocks), waits)}, false)
		}
	}
}

// planSplits plans the splits of a group into count shards. It returns the time ranges that have a job or will
// get one. compacted is true if the day already has the output of a day job.
func (p *planner) planSplits(g *group, count int, compacted bool) (pending []span) {
	quiet := splitQuiet
	if compacted {
		quiet = lateQuiet
	}
	split := func(s span, blocks []*manifest.Block) {
		settled := p.settledAt(blocks, saturatingAdd(s.maxt, shipGrace.Milliseconds()), quiet)
		if !p.complete(s, 0) || p.now < settled {
			p.addRange(s, StateOpen, 0, blocks...)
			pending = append(pending, s)
			return
		}
		first := slices.MinFunc(blocks, func(a, b *manifest.Block) int { return cmp.Compare(a.AddedAt, b.AddedAt) })
		w := &work{
			kind: KindSplit, inputs: blocks, splitInto: count, since: max(s.maxt, first.AddedAt, settled),
			reason: fmt.Sprintf("the day has too many series for one block, and is split into %d shards", count),
		}
		if p.addWork(w, s, blocks) {
			pending = append(pending, s)
		}
	}

	for slot, blocks := range byRange(g.blocks) {
		split(slot, blocks)
	}
	inRange := func(b *manifest.Block) bool { return aligned(b.MinTime, rangeLength).contains(b.MinTime, b.MaxTime) }
	if long := slices.DeleteFunc(slices.Clone(g.blocks), inRange); len(long) > 0 {
		split(g.span, long)
	}
	return pending
}

// batches divides the inputs of w among jobs. Inputs that are left out are merged by a later plan.
func (p *planner) batches(w *work) [][]*manifest.Block {
	if len(w.inputs) <= p.limits.MaxInputs {
		return [][]*manifest.Block{w.inputs}
	}
	if w.kind == KindSplit {
		return p.byOrdinal(w.inputs)
	}

	unknown := func(b *manifest.Block) bool { return p.ordinal(b) == unknownOrdinal }
	batches := p.byOrdinal(slices.DeleteFunc(slices.Clone(w.inputs), unknown))
	batches = slices.DeleteFunc(batches, func(batch []*manifest.Block) bool { return len(batch) < 2 })
	if len(batches) == 0 {
		return [][]*manifest.Block{w.inputs[:p.limits.MaxInputs]}
	}
	return batches
}

const unknownOrdinal = math.MaxInt

func (p *planner) ordinal(b *manifest.Block) int {
	storageID, fromIngester := strings.CutPrefix(b.Writer, manifest.IngesterWriter)
	if ordinal, known := p.limits.Ordinals[storageID]; known && fromIngester {
		return ordinal
	}
	return unknownOrdinal
}

// byOrdinal divides blocks into batches of at most MaxInputs, and keeps the blocks of an ordinal together if they
// fit. Replicas in different jobs would be written twice, and would lose their majority vote on conflicting values.
func (p *planner) byOrdinal(blocks []*manifest.Block) (batches [][]*manifest.Block) {
	compare := func(a, b *manifest.Block) int { return cmp.Compare(p.ordinal(a), p.ordinal(b)) }
	for rest := slices.SortedStableFunc(slices.Values(blocks), compare); len(rest) > 0; {
		n := min(len(rest), p.limits.MaxInputs)
		if n < len(rest) {
			firstOfNext, _ := slices.BinarySearchFunc(rest, rest[n], compare)
			n = cmp.Or(firstOfNext, n)
		}
		slices.SortFunc(rest[:n], compareBlocks)
		batches = append(batches, rest[:n])
		rest = rest[n:]
	}
	return batches
}
