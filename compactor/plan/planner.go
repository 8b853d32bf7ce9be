package plan

import (
	"cmp"
	"fmt"
	"iter"
	"math"
	"slices"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/settings/duration"
)

// Make plans the compaction of the blocks in m, a tenant's manifest. It does not modify m, but the plan
// may share read-only data with m. The order of the blocks does not matter. Planning takes about one
// microsecond per block (see BenchmarkMake).
func Make(m *manifest.Manifest, now time.Time, l Limits) *Plan {
	p := &planner{
		manifest: m, now: now.UnixMilli(), limits: l.withDefaults(), skips: map[skipKey]*Skip{},
		unmerged: map[ulid.ULID]bool{},
		plan: &Plan{
			Tenant: m.Tenant, Version: m.Version, Now: now.UnixMilli(), Blocks: len(m.Blocks),
			Jobs: []Job{}, Ranges: []Range{}, Skips: []Skip{},
			Packing: PackingStatus{Packing: m.Packing()},
		},
	}

	if d := m.TenantDeletion; d != nil && d.FinishedAt == 0 && len(m.Blocks) > 0 {
		p.skip(SkipTenantDeletion,
			"the tenant is marked for deletion; its blocks stay unchanged while the deletion can be canceled",
			false, p.blocks()...)
	} else {
		groups := p.group()
		p.noteUnmerged(groups)
		p.planFamilies(groups)
		p.planRewrites()
		p.yieldToForeign()
	}
	p.finish()
	p.planRollups()
	p.packLast()
	return p.plan
}

// planner holds the state of one call of Make.
type planner struct {
	manifest *manifest.Manifest
	now      int64
	limits   Limits
	plan     *Plan
	skips    map[skipKey]*Skip
	unmerged map[ulid.ULID]bool // blocks that share their group with others; empty if nothing is packed
}

// group is a set of blocks that may be compacted together. They belong to the same day and have the
// same external labels. If they were split by series, they also have the same shard ID.
type group struct {
	span   span
	blocks []*manifest.Block // in manifest order
}

// groupKey determines which blocks may be compacted together. Two blocks that cover the same day
// may be merged only if they have the same external labels and hold the same shard (subset of the
// series).
type groupKey struct{ labels, shard string }

// group partitions the blocks into groups that may be merged: blocks with the same day, external
// labels and shard. The groups are ordered by day. Blocks that cannot be compacted are recorded in
// the plan as skipped.
func (p *planner) group() []*group {
	groups := map[groupKey]*group{} // groups of the current day
	var ordered []*group
	var current span
	for _, b := range p.blocks() {
		day := aligned(b.MinTime, dayLength)
		if p.exclude(b, day) {
			continue
		}
		if day != current {
			current = day
			clear(groups)
		}
		key := groupKey{labelsKey(b.Labels), b.Shard}
		g, ok := groups[key]
		if !ok {
			g = &group{span: day}
			groups[key] = g
			ordered = append(ordered, g)
		}
		g.blocks = append(g.blocks, b)
	}
	p.plan.Ranges = slices.Grow(p.plan.Ranges, len(ordered))
	return ordered
}

// exclude reports whether block b must be left out of compaction. If so, it adds the block and the
// reason to the list of skipped blocks.
func (p *planner) exclude(b *manifest.Block, day span) bool {
	why, excluded := p.limits.Excluded[b.ULID]
	switch {
	case b.NoCompact != "":
		detail := "marked no-compact: " + b.NoCompact +
			"; the blocks stay unchanged until no-compact-mark.json is deleted"
		if len(p.manifest.DeletionsOf(b)) > 0 {
			detail += "; deleted samples also stay in them, hidden from queries"
		}
		if b.SeriesExpiry.Pending() {
			detail += "; retention by selector erases no series from them"
		}
		p.skip(SkipNoCompact, detail, false, b)
	case excluded:
		p.skip(SkipExcluded, why, true, b)
		p.hold(b)
	case p.expires(max(day.maxt, b.MaxTime)):
		p.skip(SkipExpiring, fmt.Sprintf("the blocks are past or near the end of the retention period of %v",
			duration.Text(p.limits.Retention)), false, b)
	case !day.contains(b.MinTime, b.MaxTime):
		p.skip(SkipSpansDays,
			"the blocks were written by another program and span more than one day; they stay unchanged", false, b)
	default:
		return false
	}
	return true
}

// hold records in the compaction plan that block b is due for compaction but cannot be compacted.
// The block's time range gets the state StateHeld and counts toward the compaction lag.
func (p *planner) hold(b *manifest.Block) {
	slot := aligned(b.MinTime, rangeLength)
	slot.maxt = max(slot.maxt, b.MaxTime)
	p.addRange(slot, StateHeld, max(slot.maxt, b.AddedAt), b)
}

// blocks returns all of the tenant's blocks, sorted by minimum time and ULID.
func (p *planner) blocks() []*manifest.Block {
	blocks := make([]*manifest.Block, len(p.manifest.Blocks))
	for i := range p.manifest.Blocks {
		blocks[i] = &p.manifest.Blocks[i]
	}
	if !slices.IsSortedFunc(blocks, compareBlocks) { // A manifest that was read from the bucket is already sorted.
		slices.SortFunc(blocks, compareBlocks)
	}
	return blocks
}

// expires reports whether retention will soon delete data that ends at maxt, so that compacting it
// would be wasted work. "Soon" means within one day or a quarter of the retention period, whichever
// is shorter.
func (p *planner) expires(maxt int64) bool {
	retention := p.limits.Retention.Milliseconds()
	return retention > 0 && maxt <= p.now-retention+min(dayLength, retention/4)
}

// planDay plans the compaction of one day's blocks that hold the same subset of series (same
// external labels and shard). It normally merges them into one block. It plans a separate merge for
// each two-hour range instead if:
//   - more uploads are expected for the day,
//   - there are too many blocks for one job, or
//   - the job for the whole day cannot be scheduled.
func (p *planner) planDay(g *group) {
	if !p.complete(g.span, p.limits.OutOfOrderTimeWindow) {
		p.planRanges(g, false)
		return
	}

	w := p.dayWork(g)
	if w == nil {
		p.addRange(g.span, StateDone, 0, g.blocks...)
		return
	}

	if len(w.inputs) <= p.limits.MaxInputs {
		if !p.addWork(w, g.span, g.blocks) {
			p.planRanges(g, true)
		}
	} else if !p.forceRanges(g, w.since) {
		w.reason += "; the blocks that do not fit into this job are compacted later"
		p.addWork(w, g.span, g.blocks)
	}
}

// planRanges plans the compaction of one day's blocks separately for each two-hour range.
// dayComplete is true if ingesters are not expected to upload more blocks for the day.
func (p *planner) planRanges(g *group, dayComplete bool) {
	for slot, blocks := range byRange(g.blocks) {
		if !p.complete(slot, 0) {
			p.addRange(slot, StateOpen, 0, blocks...)
		} else if w := p.rangeWork(slot, blocks, dayComplete); w != nil {
			p.addWork(w, slot, blocks)
		} else if !dayComplete {
			p.addRange(slot, StateDone, 0, blocks...)
		}
	}
}

// addWork adds the jobs for the candidate compaction w to the compaction plan, and reports whether it
// added any. If a job must not run, for example because the resulting index would be too large,
// addWork records the input blocks as skipped instead.
func (p *planner) addWork(w *work, slot span, blocks []*manifest.Block) (added bool) {
	state := StateHeld
	for _, w.inputs = range p.batches(w) {
		j := p.job(w)
		if reason, why := p.skipReason(j); reason != "" {
			p.skip(reason, why, true, w.inputs...)
			continue
		}
		p.plan.Jobs = append(p.plan.Jobs, *j)
		state = StateReady
	}
	p.addRange(slot, state, w.since, blocks...)
	return state == StateReady
}

// forceRanges is the fallback for a day of data that has too many blocks for one compaction job. It
// plans a separate job for each two-hour range that has more than one block, and reports whether it
// added any job.
func (p *planner) forceRanges(g *group, since int64) bool {
	before := len(p.plan.Jobs)
	for slot, blocks := range byRange(g.blocks) {
		if len(blocks) > 1 {
			p.addWork(&work{
				kind: KindRange, inputs: blocks, since: since,
				reason: fmt.Sprintf("the day has %d blocks, too many for one job; two-hour ranges are compacted first",
					len(g.blocks)),
			}, slot, blocks)
		}
	}
	return len(p.plan.Jobs) > before
}

func (p *planner) addRange(s span, state State, since int64, blocks ...*manifest.Block) {
	entry := Range{
		MinTime: s.mint, MaxTime: s.maxt, Labels: blocks[0].Labels, Shard: blocks[0].Shard, State: state,
		Blocks: len(blocks), Since: since,
	}
	for _, b := range blocks {
		entry.Samples += b.Samples
		entry.Bytes += b.SizeBytes
	}
	p.plan.Ranges = append(p.plan.Ranges, entry)
}

// finish is the last step of compaction planning. It sorts the plan's jobs, time ranges and skipped
// blocks, and sets Plan.OldestUncompacted.
func (p *planner) finish() {
	rank := func(j *Job) int {
		switch {
		case j.FormatOnly: // Packing a year of blocks must not delay the erasure of deleted samples.
			return 2
		case j.Kind == KindRewrite:
			return 1
		default:
			return 0
		}
	}
	slices.SortStableFunc(p.plan.Jobs, func(a, b Job) int {
		return cmp.Or(rank(&a)-rank(&b), cmp.Compare(a.MinTime, b.MinTime), a.Blocks[0].Compare(b.Blocks[0]))
	})

	slices.SortStableFunc(p.plan.Ranges, func(a, b Range) int {
		return cmp.Or(cmp.Compare(a.MinTime, b.MinTime), cmp.Compare(b.MaxTime, a.MaxTime))
	})

	for _, s := range p.plan.Ranges {
		if s.Since != 0 && (p.plan.OldestUncompacted == 0 || s.Since < p.plan.OldestUncompacted) {
			p.plan.OldestUncompacted = s.Since
		}
	}

	for _, s := range p.skips {
		p.plan.Skips = append(p.plan.Skips, *s)
	}
	slices.SortFunc(p.plan.Skips, func(a, b Skip) int {
		return cmp.Or(
			slices.Index(Reasons(), a.Reason)-slices.Index(Reasons(), b.Reason),
			cmp.Compare(a.MinTime, b.MinTime), a.Blocks[0].Compare(b.Blocks[0]), cmp.Compare(a.Detail, b.Detail),
		)
	})
}

type skipKey struct {
	reason Reason
	detail string
}

// skip records in the compaction plan that the given blocks will not be compacted, and why. Blocks
// with the same reason and detail text are reported together. The "blocking" argument is true if
// the skip holds up a compaction that is already due, and therefore needs an operator's attention.
func (p *planner) skip(reason Reason, detail string, blocking bool, blocks ...*manifest.Block) {
	key := skipKey{reason, detail}
	s, ok := p.skips[key]
	if !ok {
		s = &Skip{
			Reason: reason, Detail: detail, Blocking: blocking, MinTime: blocks[0].MinTime, MaxTime: blocks[0].MaxTime,
		}
		p.skips[key] = s
	}
	for _, b := range blocks {
		s.Blocks = append(s.Blocks, b.ULID)
		s.MinTime, s.MaxTime = min(s.MinTime, b.MinTime), max(s.MaxTime, b.MaxTime)
	}
}

// byRange yields each two-hour range with the blocks that lie entirely within it, in time order.
// The blocks must be sorted.
func byRange(blocks []*manifest.Block) iter.Seq2[span, []*manifest.Block] {
	return func(yield func(span, []*manifest.Block) bool) {
		var current span
		var in []*manifest.Block
		for _, b := range blocks {
			slot := aligned(b.MinTime, rangeLength)
			if !slot.contains(b.MinTime, b.MaxTime) {
				continue
			}
			if len(in) > 0 && slot != current {
				if !yield(current, in) {
					return
				}
				in = nil
			}
			current, in = slot, append(in, b)
		}
		if len(in) > 0 {
			yield(current, in)
		}
	}
}

func compareBlocks(a, b *manifest.Block) int {
	return cmp.Or(cmp.Compare(a.MinTime, b.MinTime), a.ULID.Compare(b.ULID))
}

// labelsKey returns a map key for a label set. Equal label sets have equal keys because fmt prints
// maps in sorted order.
func labelsKey(labels map[string]string) string {
	if len(labels) == 0 {
		return ""
	}
	return fmt.Sprintf("%q", labels)
}

func ids(blocks []*manifest.Block) []ulid.ULID {
	all := make([]ulid.ULID, len(blocks))
	for i, b := range blocks {
		all[i] = b.ULID
	}
	return all
}

const (
	rangeLength = int64(2 * time.Hour / time.Millisecond)
	dayLength   = int64(24 * time.Hour / time.Millisecond)

	// shipGrace is how long after the end of a time range the compactor waits for all ingesters to
	// upload their blocks for it. An ingester normally writes its block about an hour after the
	// range ends. The timeout keeps one stuck ingester from blocking compaction for all tenants.
	shipGrace = 2 * time.Hour
)

// span is a half-open time range in milliseconds since the Unix epoch.
type span struct{ mint, maxt int64 }

// aligned returns the span of the given length that contains t and is aligned to the Unix epoch.
// Bounds that would overflow are clamped to the int64 range.
func aligned(t, length int64) span {
	offset := t % length
	if offset < 0 {
		offset += length
	}
	if t < math.MinInt64+offset {
		return span{math.MinInt64, math.MinInt64 + length}
	}
	return span{t - offset, saturatingAdd(t-offset, length)}
}

// saturatingAdd returns a+b, clamped to the int64 range.
func saturatingAdd(a, b int64) int64 {
	switch {
	case b > 0 && a > math.MaxInt64-b:
		return math.MaxInt64
	case b < 0 && a < math.MinInt64-b:
		return math.MinInt64
	}
	return a + b
}

func (s span) contains(mint, maxt int64) bool { return s.mint <= mint && maxt <= s.maxt }

// complete reports whether the compactor can stop waiting for ingesters to upload blocks for the
// time range s. The compactor always waits for the duration "window" after the end of s, because
// late samples can still arrive. It then waits until all ingesters have uploaded s, but for at most
// shipGrace.
func (p *planner) complete(s span, window time.Duration) bool {
	over := saturatingAdd(s.maxt, window.Milliseconds())
	return p.now >= over && (p.limits.ShippedUpTo >= s.maxt || p.now >= saturatingAdd(over, shipGrace.Milliseconds()))
}
