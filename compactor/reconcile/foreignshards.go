package reconcile

import (
	"slices"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/chunkstore/manifest"
)

// minSeriesPerShard is the size from which no shard of a split can be empty. Mimir does not write empty shards,
// so the absence of a shard does not prove a loss. But it assigns series to shards by hash. If one shard has
// this many series, the probability that another shard has none is below 1e-30.
const minSeriesPerShard = 100

// lacksShardOf reports whether another product has split block b, and c provably lacks a shard with series of b.
func (c coverage) lacksShardOf(b *manifest.Block) bool {
	if b.Shard != "" || c.holdsEveryShard(b) {
		return false
	}
	parts := map[ulid.ULID]*manifest.Block{}
	for _, source := range b.Sources {
		for _, part := range c.foreignShards[source] {
			parts[part.ULID] = part
		}
	}

	var (
		names   []string
		samples uint64
		count   int
	)
	for _, part := range parts {
		// A series deletion or a retention rule can have emptied the other shards.
		rewritten := part.DeletedThrough > 0 || part.SeriesExpiry != manifest.SeriesExpiry{}
		if rewritten || part.Samples == 0 {
			return false
		}
		names = append(names, part.Shard)
		samples += part.Samples
		count = max(count, manifest.ForeignShardCount(part.Shard))
	}
	if count == 0 || manifest.CoversAllSeries(names) {
		return false
	}
	// A split can have further inputs, so a sufficient number of samples proves nothing.
	return samples < b.Samples || b.Series/minSeriesPerShard >= uint64(count) //nolint:gosec // positive
}

// holdsEveryShard reports whether c has each source of b either unsplit, or as a complete set of shards.
func (c coverage) holdsEveryShard(b *manifest.Block) bool {
	return !slices.ContainsFunc(b.Sources, func(id ulid.ULID) bool { return !manifest.CoversAllSeries(c.Coverage[id]) })
}

// loneShards returns the large shards of another product whose time range lacks one of the other shards. It
// compares times instead of sources, because a small source can be absent from some shards.
func loneShards(blocks []manifest.Block) (lone []*manifest.Block) {
	var shards []*manifest.Block
	for i := range blocks {
		if manifest.ForeignShardCount(blocks[i].Shard) > 0 {
			shards = append(shards, &blocks[i])
		}
	}

	complete := map[[2]int64]bool{} // By time range.
	for _, b := range shards {
		if b.Series < minSeriesPerShard {
			continue
		}
		times := [2]int64{b.MinTime, b.MaxTime}
		if _, checked := complete[times]; !checked {
			var names []string
			for _, other := range shards {
				if other.MayShareSources(b) {
					names = append(names, other.Shard)
				}
			}
			complete[times] = manifest.CoversAllSeries(names)
		}
		if !complete[times] {
			lone = append(lone, b)
		}
	}
	return lone
}

// withMissingShards adds a gap to lost for each time range in which the given blocks lack a shard of another
// product. The "before" argument is the previous manifest version.
func withMissingShards(
	lost []manifest.LostRange, before *manifest.Manifest, blocks []manifest.Block, candidates map[ulid.ULID]*candidate,
) []manifest.LostRange {
	if !slices.ContainsFunc(blocks, func(b manifest.Block) bool { return manifest.ForeignShardCount(b.Shard) > 0 }) {
		return lost
	}

	live := newCoverage(nil, blocks...)
	report := func(b *manifest.Block) {
		if !mayHaveEmptiedShard(b, before) {
			lost = withGap(lost, missingShardGap(b))
		}
	}
	for _, b := range loneShards(blocks) {
		if !live.holdsEveryShard(b) { // The sources of an unfinished split are still listed.
			report(b)
		}
	}
	for _, c := range candidates { // The source of a split stays in the bucket for some hours.
		if c.verdict == verdictComplete && live.lacksShardOf(&c.block) {
			report(&c.block)
		}
	}

	// A compaction merges the blocks before and after a missing shard, and thereby removes the evidence.
	for _, gap := range before.Lost {
		if gap.Reason != missingShardReason {
			continue
		}
		merged, incomplete := false, false
		for i := range blocks {
			if b := &blocks[i]; b.Overlaps(gap.MinTime, gap.MaxTime-1) && manifest.ForeignShardCount(b.Shard) > 0 {
				merged = merged || b.FromCompactor()
				incomplete = incomplete || !live.holdsEveryShard(b)
			}
		}
		if merged && incomplete {
			lost = withGap(lost, gap)
		}
	}
	return lost
}

// mayHaveEmptiedShard reports whether a series deletion or a retention rule can explain that the time range of b
// has lost a shard since version m. The compactor rewrites one shard at a time, and drops a shard that becomes empty.
func mayHaveEmptiedShard(b *manifest.Block, m *manifest.Manifest) bool {
	known := slices.ContainsFunc(m.LostIn(b.MinTime, b.MaxTime-1),
		func(gap manifest.LostRange) bool { return gap.Reason == missingShardReason })
	return !known && (b.SeriesExpiry != manifest.SeriesExpiry{} || len(m.DeletionsIn(b.MinTime, b.MaxTime)) > 0)
}

func missingShardGap(b *manifest.Block) manifest.LostRange {
	return manifest.LostRange{MinTime: b.MinTime, MaxTime: b.MaxTime, Reason: missingShardReason}
}
