package reconcile

import (
	"fmt"
	"slices"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/repair"
)

// lostBlockReason is the reason of the lost ranges that Rebuild records. It names no block, so that
// the ranges of adjacent blocks are merged into one warning.
const lostBlockReason = "a block was missing or incomplete when the manifest was rebuilt"

// keepDamaged adds each missing or incomplete block of the readable version to r.Manifest, unless the
// block was replaced or is being deleted. Only a listed block can be repaired, and a scan would delete
// the remaining objects of an unlisted block.
func (r *RebuildResult) keepDamaged(l *listing, candidates map[ulid.ULID]*candidate) {
	usable := r.Manifest.Blocks
	live := newCoverage(nil, usable...)
	compacted := manifest.Coverage{} // The direct inputs of the usable blocks.
	for i := range usable {
		b := &usable[i]
		compacted.Add(&manifest.Block{ULID: b.ULID, Sources: candidates[b.ULID].inputs, Shard: b.Shard})
	}

	for _, b := range r.Readable.Blocks {
		c := candidates[b.ULID]
		// The readable version can lack the sources. The block's meta.json and a rewritten block have them.
		if c != nil && b.SourceCount() == 0 {
			b.Sources = c.block.Sources
		}
		for i := 0; i < len(usable) && b.SourcesUnloaded(); i++ {
			if b.Archived.Matches(usable[i].Sources) {
				b.Sources = usable[i].Sources
			}
		}

		var reason string
		switch {
		case live.replaced(&b):
		case len(b.Sources) == 0 && compacted.Holds(b.ULID, b.Shard):
		case c == nil:
			reason = "not in the bucket"
		case l.dirs[b.ULID].markedAt.IsZero():
			reason = c.reason // It is empty for a complete block.
		case r.Readable.Version == r.Newest && b.Writer != "":
			// Duramen marks a block only after removing it from the manifest.
			reason = "marked for deletion by another system"
		}
		if reason != "" {
			r.Excluded = slices.DeleteFunc(r.Excluded, func(x ExcludedBlock) bool { return x.ULID == b.ULID })
			r.Damaged = append(r.Damaged, DamagedBlock{ULID: b.ULID, Reason: reason})
			r.Manifest.Blocks = append(r.Manifest.Blocks, b)
		}
	}
}

// recordLosses finds incomplete blocks and missing hash shards that only an unreadable version can have
// listed. It reports them in r.Excluded, and adds their time ranges to r.Manifest.Lost.
func (r *RebuildResult) recordLosses(l *listing, candidates map[ulid.ULID]*candidate) {
	last, blocks := r.Readable, r.Manifest.Blocks
	known := map[ulid.ULID]bool{}
	for i := range last.Blocks {
		known[last.Blocks[i].ULID] = true
	}
	for _, b := range last.Removed {
		known[b.ULID] = true
	}

	live := newCoverage(last.Removed, blocks...)
	for id, c := range candidates {
		if known[id] || !l.dirs[id].markedAt.IsZero() {
			continue
		}
		// meta.json is uploaded last, so a block that has this file was complete once.
		b := &c.block
		unparsable := c.verdict == verdictInvalidMeta && b.ULID.IsZero()
		incomplete := c.verdict == verdictIncomplete && b.Samples > 0
		if unparsable || incomplete && !live.covers(b) && !live.replaced(b) && !last.PredatesTenantDeletion(b) {
			r.recordLoss(id, b, fmt.Sprintf("%s: %s", c.verdict, c.reason))
		}
	}

	// At most one source per block is reported. The gaps of a known block are intended, because retention
	// can drop the shards of a day at different times.
	checked := map[ulid.ULID]bool{}
	for i := range blocks {
		done := known[blocks[i].ULID]
		for _, source := range blocks[i].Sources {
			_, dropped := live.dropped[source]
			if !done && !dropped && !checked[source] && !live.HoldsPart(source, "") {
				r.recordLoss(source, &blocks[i],
					fmt.Sprintf("split into shards, of which only %v are usable", live.Coverage[source]))
				done = true
			}
			checked[source] = true
		}
	}
}

// reportMissingMetas reports each directory that may be a block that has lost its meta.json. It records no lost
// range, because the time range is unknown, and an upload that failed at its last object looks the same.
func (r *RebuildResult) reportMissingMetas(l *listing, candidates map[ulid.ULID]*candidate, now time.Time) {
	live := newCoverage(nil, r.Manifest.Blocks...)
	for i := range r.Manifest.Blocks {
		if b := &r.Manifest.Blocks[i]; candidates[b.ULID] != nil {
			live.Add(&manifest.Block{Sources: candidates[b.ULID].inputs, Shard: b.Shard})
		}
	}

	for i := range r.Excluded {
		x := &r.Excluded[i]
		f := l.dirs[x.ULID]
		if f == nil || f.files[block.MetaName].Key != "" || !f.markedAt.IsZero() || r.Readable.Knows(x.ULID) {
			continue
		}
		// An upload writes the chunks, the index and meta.json in this order. A deletion uses the reverse order.
		segments, _ := f.segments()
		_, repaired := l.reports[x.ULID]
		// The objects of a restored copy are new too, so the block ID must also be recent.
		uploading := !now.IsZero() && now.Sub(f.newest) < settleTime && now.Sub(x.ULID.Timestamp()) < orphanAge
		switch {
		case repaired || live.HoldsPart(x.ULID, ""):
			x.Reason += "; the block was replaced"
		case segments == 0 || f.files[block.IndexName].Key == "":
			x.Reason += "; the other files are incomplete too, as after an unfinished upload or deletion"
		case uploading:
			x.Reason += "; the upload may be in progress"
		default:
			x.Missing = true
			x.Reason += "; unless this is a failed upload, restore the file before you write the manifest, " +
				"because the next bucket scan can delete the index and the chunks"
		}
	}
}

// recordLoss reports block id as missing, and records the time range of span as lost unless it is empty.
func (r *RebuildResult) recordLoss(id ulid.ULID, span *manifest.Block, reason string) {
	r.Excluded = slices.DeleteFunc(r.Excluded, func(x ExcludedBlock) bool { return x.ULID == id })
	r.Excluded = append(r.Excluded, ExcludedBlock{ULID: id, Reason: reason, Missing: true})
	if span.MinTime < span.MaxTime {
		r.Manifest.Lost = manifest.MergeLostRange(r.Manifest.Lost,
			manifest.LostRange{MinTime: span.MinTime, MaxTime: span.MaxTime, Reason: lostBlockReason})
	}
}

// recoverRepairs records the lossy repairs and the restores that only the unreadable versions recorded.
func (r *RebuildResult) recoverRepairs(reports map[ulid.ULID]reportedLoss) {
	for id, report := range reports {
		recorded := repair.LostRangesOf(r.Manifest, id)
		_, listed := r.Manifest.Find(id)
		switch {
		case report.undone:
			r.Manifest.Lost = difference(r.Manifest.Lost, recorded)
		case !listed && len(recorded) == 0:
			lossy := repair.Report{Block: manifest.Block{ULID: id}, Ranges: report.ranges}
			for _, lost := range lossy.LostRanges() {
				if lost.MinTime < lost.MaxTime {
					r.Manifest.Lost = manifest.MergeLostRange(r.Manifest.Lost, lost)
				}
			}
		}
	}
}
