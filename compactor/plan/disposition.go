package plan

import (
	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/chunkstore/manifest"
)

// DispositionState summarizes how the compactor will treat a block.
type DispositionState string

const (
	// DispositionPlanned means that the block is an input of a planned job.
	DispositionPlanned DispositionState = "planned"
	// DispositionSkipped means that the block is not compacted, although other blocks of its age
	// are.
	DispositionSkipped DispositionState = "skipped"
	// DispositionWaiting means that the block will be compacted later, when its time range is due.
	DispositionWaiting DispositionState = "waiting"
	// DispositionDone means that the block stays unchanged because there is no other block to merge
	// it with.
	DispositionDone DispositionState = "done"
)

// Disposition describes how the compactor will treat one block of the manifest, and why.
type Disposition struct {
	State DispositionState `json:"state"`
	// Reason is a human-readable explanation of State.
	Reason string `json:"reason"`
	// Job is the ID of the job that has the block as an input. It is empty if there is no such job.
	Job string `json:"job,omitempty"`
	// By is the latest time at which the block is expected to be compacted, in milliseconds since
	// the Unix epoch. It is 0 if unknown.
	By int64 `json:"by,omitempty"`
}

// Dispositions reports what the compactor will do with each block, and why. The result has one
// element for each block in m.Blocks, in the same order. The arguments must be the ones that were
// passed to Make to create this plan.
func (p *Plan) Dispositions(m *manifest.Manifest, l Limits) []Disposition {
	known := make(map[ulid.ULID]Disposition, len(m.Blocks))
	paused := "" // the reason why all compaction is paused, if it is
	for i := range p.Skips {
		if p.Skips[i].Reason == SkipForeignCompactor {
			paused = p.Skips[i].Detail
		}
		state := DispositionSkipped
		if p.Skips[i].Reason == SkipSpansDays { // These blocks are already longer than any result of compaction.
			state = DispositionDone
		}
		for _, id := range p.Skips[i].Blocks {
			if _, worse := known[id]; !worse {
				known[id] = Disposition{State: state, Reason: p.Skips[i].Detail}
			}
		}
	}
	for i := range p.Jobs { // A job overrides a skip: the two-hour ranges of a skipped day may still be compacted.
		if p.Jobs[i].Kind == KindRollup {
			continue
		}
		for _, id := range p.Jobs[i].Blocks {
			known[id] = Disposition{State: DispositionPlanned, Reason: p.Jobs[i].Reason, Job: p.Jobs[i].ID}
		}
	}

	days := map[dayKey]int{}   // number of compactable blocks in each group
	shards := map[dayKey]int{} // highest shard count in each family
	for i := range m.Blocks {
		if b := &m.Blocks[i]; known[b.ULID].State != DispositionSkipped {
			days[dayOf(b)]++
			key := familyOf(b)
			shards[key] = max(shards[key], shardOf(b).Count)
		}
	}

	at := planner{now: p.Now, limits: l}
	dispositions := make([]Disposition, len(m.Blocks))
	for i := range m.Blocks {
		b := &m.Blocks[i]
		disposition, ok := known[b.ULID]
		switch {
		case ok:
		case l.ShardSeries > 0 && shardOf(b).Count < shards[familyOf(b)]:
			disposition = Disposition{
				State: DispositionWaiting, Reason: "split into shards once no more blocks arrive for its time range",
			}
		default:
			disposition = at.pending(b, days[dayOf(b)])
		}
		if disposition.State == DispositionWaiting && paused != "" {
			disposition = Disposition{State: DispositionSkipped, Reason: paused}
		}
		dispositions[i] = disposition
	}
	return dispositions
}

// dayKey identifies a group of blocks that may be merged, because they belong to the same day and
// have the same external labels and shard.
type dayKey struct {
	day span
	groupKey
}

func dayOf(b *manifest.Block) dayKey {
	return dayKey{aligned(b.MinTime, dayLength), groupKey{labelsKey(b.Labels), b.Shard}}
}

// pending explains why a block has no compaction job, although it is eligible for compaction.
// Either the compactor is waiting for more blocks, or there is no other block to merge it with.
//
// The ofDay argument is the number of eligible blocks that have the same day, external labels and
// shard as b, including b itself.
func (p *planner) pending(b *manifest.Block, ofDay int) Disposition {
	slot, day := aligned(b.MinTime, rangeLength), aligned(b.MinTime, dayLength)
	window := p.limits.OutOfOrderTimeWindow
	switch {
	case p.complete(day, window) && ofDay == 1:
		return Disposition{State: DispositionDone, Reason: "the day has no other block to compact this block with"}
	case p.complete(day, window):
		return Disposition{
			State: DispositionWaiting,
			Reason: "the day received late samples; compacted once no more have arrived for a while or, if they are " +
				"few, at the latest a week after the day ended",
		}
	case p.limits.Replicas > 1 && slot.contains(b.MinTime, b.MaxTime) && !p.complete(slot, 0):
		return Disposition{
			State: DispositionWaiting, Reason: "compacted once all ingesters have uploaded this two-hour range",
			By: saturatingAdd(slot.maxt, shipGrace.Milliseconds()),
		}
	default:
		return Disposition{
			State: DispositionWaiting, Reason: "compacted with the other blocks of the day after the day has ended",
			By: saturatingAdd(day.maxt, (window + shipGrace).Milliseconds()),
		}
	}
}
