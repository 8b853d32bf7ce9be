package tiered

import (
	"iter"
	"slices"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/tsdb/tombstones"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/reader"
	"github.com/duramendb/duramen/chunkstore/rollup"
)

// These are the reasons for reading a day raw, in addition to the values of rollup.Misfit. They are used
// as metric label values.
const (
	rawNoRollup  = "no rollup"
	rawDisabled  = "disabled"
	rawLateData  = "late data"
	rawRetention = "retention"
	rawDeletion  = "deletion"
	rawReplicas  = "replicas"
	// RawValues means that an earlier attempt of the query needed samples that a rollup omits.
	RawValues = "values"
	// RawUnreadable means that an earlier attempt of the query failed to read a rollup.
	RawUnreadable = "unreadable"
)

// Days describes how consecutive UTC days were read from the bucket.
type Days struct {
	// First and Last are the starts of the first and the last day, in milliseconds since the Unix epoch.
	First, Last int64
	// RawReason is empty if the days were read from rollups.
	RawReason string
}

// rollupPlan divides the time range of one selector between rollups and blocks. Building it has no side
// effects, and needs only the pinned manifest.
type rollupPlan struct {
	from       *tiers
	mint, maxt int64 // inclusive
	lastDay    int64 // start of the last day that has a block
	// avoid returns the reason for not reading a rollup, or an empty string.
	avoid func(ulid.ULID) string

	parts   []reader.Part        // empty if no rollup is read
	covered tombstones.Intervals // the days that rollups provide
	days    []Days
}

// planWindows plans a selector that reads the windows w.
func (p *rollupPlan) planWindows(w *rollup.Windows) {
	next := rollup.DayOf(p.mint)
	for shards := range completeWeeks(p.from.manifest.Rollups) {
		r := &shards[0]
		if r.MaxTime <= p.mint || r.MinTime > p.maxt {
			continue
		}
		p.record(next, r.MinTime-rollup.Day, rawNoRollup)
		p.addWeek(shards, w, p.avoidAny(shards))
		next = r.MaxTime
	}
	p.record(next, p.lastDay, rawNoRollup)
	p.addBlocks()
}

// planList plans a list of series or labels. An index does not record the days on which a
// label occurs, so only the rollups of whole weeks are used.
func (p *rollupPlan) planList() {
	for shards := range completeWeeks(p.from.manifest.Rollups) {
		r := &shards[0]
		if r.MinTime < p.mint || r.MaxTime-1 > p.maxt || p.avoidAny(shards) != "" {
			continue
		}
		if blocks := p.blocksOf(r); builtFrom(shards, blocks) && !p.from.hasUnerased(blocks) {
			p.addShards(shards, reader.Part{})
			p.covered = p.covered.Add(tombstones.Interval{Mint: r.MinTime, Maxt: r.MaxTime - 1})
		}
	}
	p.addBlocks()
}

// newRollupPlan returns an empty plan for the part of [mint, maxt] that is read from blocks.
func newRollupPlan(from *tiers, mint, maxt int64) *rollupPlan {
	oldest, end := from.blocks[0].MinTime, from.blocks[0].MaxTime
	for i := range from.blocks {
		end = max(end, from.blocks[i].MaxTime)
	}
	mint, maxt = max(mint, from.retentionStart, rollup.DayOf(oldest)), min(maxt, from.storeMaxt)
	return &rollupPlan{from: from, mint: mint, maxt: maxt, lastDay: rollup.DayOf(min(maxt, end-1))}
}

// addWeek decides for each day of a week whether its rollups provide it. The decision applies to all
// shards, because a block can have series of several shards.
func (p *rollupPlan) addWeek(shards []manifest.Rollup, w *rollup.Windows, avoid string) {
	r := &shards[0]
	week := p.blocksOf(r)
	part, used := reader.Part{Deletions: p.from.deletions.ForAnyBlock(week)}, false
	var blocks []*manifest.Block
	for start := max(r.MinTime, rollup.DayOf(p.mint)); start < r.MaxTime && start <= p.maxt; start += rollup.Day {
		day := tombstones.Interval{Mint: start, Maxt: start + rollup.Day - 1}
		blocks = slices.DeleteFunc(append(blocks[:0], week...),
			func(b *manifest.Block) bool { return !b.Overlaps(day.Mint, day.Maxt) })

		reason := string(w.Fit(start, r.Interval))
		switch {
		case reason != "":
		case avoid != "":
			reason = avoid
		case day.Maxt >= p.from.view.Cut: // Ingesters provide a part of the day.
			reason = rawNoRollup
		case !builtFrom(shards, blocks):
			reason = rawLateData
		case day.Mint < p.from.retentionStart || part.Deletions.RetentionSplits(day.Mint, day.Maxt):
			reason = rawRetention
		case part.Deletions.Splits(day.Mint, day.Maxt, blocks):
			reason = rawDeletion
		}

		if p.record(start, start, reason); reason == "" {
			p.covered, used = p.covered.Add(day), true
		} else {
			part.Skip = part.Skip.Add(day)
		}
	}
	if used {
		p.addShards(shards, part)
	}
}

// addShards adds a copy of part for each rollup of a week.
func (p *rollupPlan) addShards(shards []manifest.Rollup, part reader.Part) {
	for i := range shards {
		part.Block = shards[i].AsBlock()
		p.parts = append(p.parts, part)
	}
}

// avoidAny returns the reason for not reading one of the rollups, or an empty string.
func (p *rollupPlan) avoidAny(shards []manifest.Rollup) string {
	for i := range shards {
		if reason := p.avoid(shards[i].ULID); reason != "" {
			return reason
		}
	}
	return ""
}

// completeWeeks yields the rollups of each week that has a rollup for every shard, in shard order.
func completeWeeks(rollups []manifest.Rollup) iter.Seq[[]manifest.Rollup] {
	return func(yield func([]manifest.Rollup) bool) {
		for rest := rollups; len(rest) > 0; {
			n := 1
			for n < len(rest) && rest[n].MinTime == rest[0].MinTime {
				n++
			}
			if n == rest[0].HashShard().Count && !yield(rest[:n]) {
				return
			}
			rest = rest[n:]
		}
	}
}

// blocksOf returns the blocks of the query that overlap the week of r.
func (p *rollupPlan) blocksOf(r *manifest.Rollup) (blocks []*manifest.Block) {
	for i := range p.from.blocks {
		if b := &p.from.blocks[i]; b.Overlaps(r.MinTime, r.MaxTime-1) {
			blocks = append(blocks, b)
		}
	}
	return blocks
}

// builtFrom reports whether the rollups of a week summarize all series of the blocks.
func builtFrom(shards []manifest.Rollup, blocks []*manifest.Block) bool {
	for _, b := range blocks {
		for i := range b.QueryShard().Overlapping(len(shards)) {
			if !slices.Contains(shards[i].Blocks, b.ULID) {
				return false
			}
		}
	}
	return true
}

// addBlocks adds the blocks for the days that no rollup provides.
func (p *rollupPlan) addBlocks() {
	if len(p.parts) == 0 {
		return
	}
	for i := range p.from.blocks {
		b := &p.from.blocks[i]
		times := tombstones.Interval{Mint: b.MinTime, Maxt: b.MaxTime - 1}
		if !b.Overlaps(p.mint, p.maxt) || times.IsSubrange(p.covered) {
			continue
		}
		part := reader.Part{Block: *b, Deletions: p.from.deletions.ForBlock(b)}
		for _, days := range p.covered { // Blocks of other systems can span many days.
			if b.Overlaps(days.Mint, days.Maxt) {
				part.Skip = append(part.Skip, days)
			}
		}
		p.parts = append(p.parts, part)
	}
}

// record notes how the days from first to last are read. They must follow the days of the previous call.
func (p *rollupPlan) record(first, last int64, reason string) {
	switch n := len(p.days); {
	case first > last:
	case n > 0 && p.days[n-1].RawReason == reason:
		p.days[n-1].Last = last
	default:
		p.days = append(p.days, Days{first, last, reason})
	}
}
