package plan

import (
	"math"
	"slices"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/settings/duration"
)

// dayLevel is the compaction level of a block that holds a whole day.
const dayLevel = 3

// format returns the format of a block that ends at maxt and is written now.
func (p *planner) format(maxt int64) manifest.Format {
	switch {
	case p.limits.Unpack:
		return manifest.FormatPlain
	case p.limits.PackAfter > 0 && maxt <= p.now-p.limits.PackAfter.Milliseconds():
		return manifest.FormatPacked
	default:
		return "" // A lost setting must not make packed blocks several times larger.
	}
}

// formatReason returns why b must be rewritten in another format, or "" if it need not be.
func (p *planner) formatReason(b *manifest.Block) string {
	switch format := p.format(b.MaxTime); {
	case format == manifest.FormatPlain && b.Packed:
		return "unpack the block because limits.unpack_blocks is set"
	case format == manifest.FormatPacked && !b.Packed && p.worthPacking(b):
		return "pack the block because it is older than " + duration.Text(p.limits.PackAfter)
	default:
		return ""
	}
}

// worthPacking reports whether b is likely to stay. Retention would soon remove an expiring block, and a merge
// would replace a block that shares its day with other blocks.
func (p *planner) worthPacking(b *manifest.Block) bool {
	uploading := p.now < p.settledAt([]*manifest.Block{b}, math.MinInt64, firstQuiet)
	return !p.expires(b.MaxTime) && !p.unmerged[b.ULID] && !uploading
}

// noteUnmerged records the blocks that a later job will merge.
func (p *planner) noteUnmerged(groups []*group) {
	if p.limits.PackAfter == 0 {
		return
	}
	for _, g := range groups {
		for _, b := range g.blocks {
			if len(g.blocks) > 1 {
				p.unmerged[b.ULID] = true
			}
		}
	}
}

// Optional reports whether the job only builds a rollup or packs a block. Such a job saves time or space, and
// nothing else depends on it.
func (j *Job) Optional() bool {
	return j.Kind == KindRollup || j.FormatOnly && j.Format == manifest.FormatPacked
}

// packLast moves the jobs that only pack a block to the end. Packing a year of blocks takes days, during which
// queries would otherwise get no rollup of the latest week.
func (p *planner) packLast() {
	rank := func(j Job) int {
		if j.Optional() && j.Kind != KindRollup {
			return 1
		}
		return 0
	}
	slices.SortStableFunc(p.plan.Jobs, func(a, b Job) int { return rank(a) - rank(b) })
}

// packsRollups reports whether new rollups are packed. Other programs ignore rollups, so they need not wait
// until their blocks are packed.
func (p *planner) packsRollups() bool { return p.limits.PackAfter > 0 && !p.limits.Unpack }
