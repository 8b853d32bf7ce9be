package reconcile

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/extent"
	"github.com/duramendb/duramen/chunkstore/manifest"
)

const (
	// settleTime is how long the reconciler waits before it acts on a change in the bucket that may
	// still be in progress. For example, a block whose meta.json has no file list may still be
	// uploading. A block that was just marked for deletion may have a compacted replacement that
	// the bucket listing missed.
	settleTime = 10 * time.Minute

	// unreplacedWait is how long a block from Cortex, Mimir or Thanos stays in the manifest after
	// it was marked for deletion, if no other block has its samples. This happens when these
	// systems apply retention. They keep the objects of a marked block for at least 12 hours.
	unreplacedWait = time.Hour

	// orphanAge is how long a block that is not in the manifest must be unchanged before it is
	// deleted as the leftover of a failed upload or compaction. Active uploads change it much more
	// often. An ingester retries every few minutes, and a compactor uploads files one after
	// another.
	orphanAge = 24 * time.Hour

	// peerDeleteWait is how long the reconciler waits for Cortex, Mimir or Thanos to delete a block
	// that they have marked. It is the longest of their default deletion delays.
	peerDeleteWait = 48 * time.Hour

	// markLead is the minimum time between writing a block's deletion mark and deleting its
	// objects. It lets other readers of the bucket see the mark, and it is longer than any query.
	markLead = time.Hour

	// foreignActiveFor is how long another system's compactor is assumed to be running after it
	// last deleted or marked a Duramen block. Such compactors plan every few minutes to an hour,
	// and an active tenant has new work every two hours.
	foreignActiveFor = 24 * time.Hour
)

// These constants are the reasons why a block in the bucket is left out of the tenant's manifest. They
// appear in the "reason" label of duramen_reconcile_excluded_blocks. That label can also hold the
// result of a failed block inspection: any verdict constant other than verdictComplete.
const (
	excludedCovered  = "covered"  // Its samples are in listed blocks, were dropped, or belong to a deleted tenant.
	excludedMarked   = "marked"   // The block or its tenant is marked for deletion.
	excludedSettling = "settling" // The block may still be uploading.
	// A compacted block that has not replaced its inputs in the manifest, or failed to.
	excludedLostOutput = "lost_output"
	// excludedUncovered is the reason for a compacted block that was never added to the manifest,
	// although it has samples that no block in the manifest has.
	excludedUncovered = "uncovered_output"
	excludedRemoved   = "removed" // The block was removed, and its objects await deletion.
	// excludedKept is a removed block whose objects are kept, either for inspection or because its
	// replacement has missing objects.
	excludedKept = "kept"
)

var excludedReasons = []string{
	string(verdictIncomplete), string(verdictInvalidMeta), string(verdictDownsampled),
	excludedCovered, excludedMarked, excludedSettling, excludedLostOutput, excludedUncovered,
	excludedRemoved, excludedKept,
}

// planInput is the data that makePlan needs to find differences between a tenant's manifest and the
// blocks that are actually in the bucket.
type planInput struct {
	manifest   *manifest.Manifest
	listing    *listing
	candidates map[ulid.ULID]*candidate // The blocks that are neither listed nor removed.
	reports    map[ulid.ULID]reportedLoss
	// conversions holds the records of the conversions of downsampled blocks, if such blocks remain.
	conversions []extent.Extent
	// gone holds the blocks that are in the manifest but whose meta.json is missing from the
	// bucket, as confirmed by a direct request. The value is when the file was first found missing.
	// It is the zero time if this process never saw the block intact, and so has no evidence of a
	// recent deletion.
	gone map[ulid.ULID]time.Time
	// now is the earlier of the local time and the object store's time.
	now         time.Time
	clockSkewed bool // True if clock skew is detected.
	deleteDelay time.Duration
}

// plan holds the actions that bring a tenant's manifest and the contents of the bucket into agreement.
type plan struct {
	*planInput

	change manifest.Change
	// noCompact holds the listed blocks that have a no-compact mark that the manifest does not
	// record yet.
	noCompact []ulid.ULID
	// suspects holds the blocks that are in the manifest but appear to have missing objects in the
	// bucket listing.
	suspects []ulid.ULID
	// unmarked holds the removed blocks that still have objects and need a deletion mark.
	unmarked []manifest.RemovedBlock
	// obsolete holds the blocks that were removed from the manifest and whose objects are due for
	// deletion. orphans holds the blocks to delete that were never in the manifest.
	obsolete, orphans []ulid.ULID
	withheld          bool // True if deletions were postponed because of clock skew.
	unrecordedGaps    bool // True if the tenant has gaps, but no manifest that could record them.
	// nextDue is the earliest time at which a postponed action, such as deleting a block after its
	// deletion delay, becomes due. It is zero if no action is waiting.
	nextDue time.Time

	findings
}

// findings holds the excluded, corrupt and externally deleted blocks that a scan found among one
// tenant's blocks in the bucket. They are reported in metrics and logs.
type findings struct {
	excluded map[string]int // Number of unlisted blocks in the bucket, by reason.
	// needsReview holds the excluded blocks that an operator should check. corrupt holds the listed
	// blocks that have missing objects. The values are the reasons.
	needsReview, corrupt map[ulid.ULID]string
	// foreign holds the listed Duramen blocks that another system has deleted or marked for
	// deletion.
	foreign map[ulid.ULID]foreignDeletion
}

// foreignDeletion records that another system has deleted one of Duramen's blocks, or marked it for
// deletion, while the tenant's manifest still lists it. Duramen itself always removes a block from that
// list first.
type foreignDeletion struct {
	since    time.Time // When the block was marked or first found missing.
	evidence string
}

// makePlan decides how to bring a tenant's manifest and the bucket's content into agreement. It selects
// the blocks to add to the manifest, to remove from the manifest, and to delete from the bucket. It
// does no I/O.
func makePlan(s *planInput) *plan {
	p := &plan{planInput: s}
	p.excluded, p.needsReview, p.foreign = map[string]int{}, map[ulid.ULID]string{}, map[ulid.ULID]foreignDeletion{}
	p.planManifestChange()
	p.sweep()
	if s.clockSkewed { // These actions are irreversible and depend on ages, which are unreliable under clock skew.
		p.withheld = len(p.obsolete)+len(p.orphans)+len(p.change.Forget)+len(p.change.Unlist) > 0
		p.obsolete, p.orphans, p.change.Forget, p.change.Unlist = nil, nil, nil, nil
	}
	return p
}

// reachedAge reports whether the time t is at least the given duration in the past. If not, it
// updates p.nextDue so that the tenant is scanned again once that duration has passed.
func (p *plan) reachedAge(t time.Time, age time.Duration) bool {
	if p.now.Sub(t) >= age {
		return true
	}
	if at := t.Add(age); p.nextDue.IsZero() || at.Before(p.nextDue) {
		p.nextDue = at
	}
	return false
}

// markedFor reports whether the block has been marked for deletion for at least the given duration.
func (p *plan) markedFor(id ulid.ULID, age time.Duration) bool {
	f := p.listing.dirs[id]
	return f != nil && !f.markedAt.IsZero() && p.reachedAge(f.markedAt, age)
}

// lacksObjects reports whether block b is incomplete, according to f, the listing of its directory
// in the bucket. A block is incomplete if f is nil, if files are missing, or if their total size is
// less than b.SizeBytes.
func (f *blockDir) lacksObjects(b *manifest.Block) bool {
	if f == nil {
		return true
	}
	meta, ok := f.files[block.MetaName]
	segments, contiguous := f.segments()
	return !ok || !contiguous || segments == 0 && b.Chunks > 0 || meta.Size+f.dataBytes() < b.SizeBytes
}

// coverage is used to decide whether a block in the bucket is redundant. It tracks the original
// (uncompacted) blocks whose samples are already in the tenant's blocks or were deleted on purpose.
type coverage struct {
	manifest.Coverage

	dropped map[ulid.ULID]struct{} // The blocks that were removed together with their samples.
	// foreignShards holds the shards of other products, by source.
	foreignShards map[ulid.ULID][]*manifest.Block
}

func newCoverage(removed []manifest.RemovedBlock, blocks ...manifest.Block) coverage {
	c := coverage{manifest.Coverage{}, map[ulid.ULID]struct{}{}, map[ulid.ULID][]*manifest.Block{}}
	for _, r := range removed {
		if r.Dropped {
			c.dropped[r.ULID] = struct{}{}
		}
	}
	for i := range blocks {
		c.Add(&blocks[i])
	}
	return c
}

// Add records that block b contains the samples of its sources. It can retain b.
func (c coverage) Add(b *manifest.Block) {
	c.Coverage.Add(b)
	if manifest.ForeignShardCount(b.Shard) > 0 {
		for _, source := range b.Sources {
			c.foreignShards[source] = append(c.foreignShards[source], b)
		}
	}
}

// covers reports whether block b is redundant, given the set of blocks that c describes. A block is
// redundant if each of its samples is also in one of these blocks or was deleted on purpose.
func (c coverage) covers(b *manifest.Block) bool {
	return c.Holds(b.ULID, b.Shard) || !slices.ContainsFunc(b.Sources, func(source ulid.ULID) bool {
		_, gone := c.dropped[source]
		return !gone && !c.Holds(source, b.Shard)
	})
}

// replaced reports whether block b is no longer needed, because the data of all its source blocks
// is also in the set of blocks c. An uncompacted block is its own source. If the data was split
// into shards by another product, c may lack the shards that can be empty.
func (c coverage) replaced(b *manifest.Block) bool {
	return len(b.Sources) > 0 && c.HoldsAll(b) && !c.lacksShardOf(b)
}

// adopt decides which blocks to add to the tenant's manifest. It sorts the given slice in place and
// splits it into two results:
//   - adopted: the blocks to add. They are also recorded in c.
//   - covered: redundant blocks, whose samples are in other blocks or were deleted on purpose.
func (c coverage) adopt(blocks []manifest.Block) (adopted, covered []manifest.Block) {
	// Among blocks with the same data, prefer more source blocks, then a higher compaction level,
	// then the block without a no-compact mark, then the newer block. A repair marks the corrupt block,
	// whose ULID can be higher than that of its replacement.
	slices.SortFunc(blocks, func(a, b manifest.Block) int {
		return cmp.Or(cmp.Compare(len(b.Sources), len(a.Sources)), cmp.Compare(b.Level, a.Level),
			cmp.Compare(min(len(a.NoCompact), 1), min(len(b.NoCompact), 1)), b.ULID.Compare(a.ULID))
	})
	for _, b := range blocks {
		if c.covers(&b) {
			covered = append(covered, b)
			continue
		}
		c.Add(&b)
		adopted = append(adopted, b)
	}
	return adopted, covered
}

// planManifestChange selects the blocks to add to and remove from the tenant's manifest.
func (p *plan) planManifestChange() {
	covered := newCoverage(p.manifest.Removed)
	var leaving []*manifest.Block
	for i := range p.manifest.Blocks {
		b := &p.manifest.Blocks[i]
		f := p.listing.dirs[b.ULID]
		if f.lacksObjects(b) {
			p.suspects = append(p.suspects, b.ULID)
		}
		if f != nil && f.noCompact != "" && b.NoCompact == "" {
			p.noCompact = append(p.noCompact, b.ULID)
		}
		if _, gone := p.gone[b.ULID]; p.markedFor(b.ULID, settleTime) || gone {
			leaving = append(leaving, b)
		} else {
			covered.Add(b)
		}
	}

	var eligible []manifest.Block
	for id, c := range p.candidates {
		if reason := p.exclusionReason(c, p.listing.dirs[id], covered); reason != "" {
			p.excluded[reason]++
			if reason == string(verdictInvalidMeta) || reason == excludedUncovered {
				p.needsReview[id] = c.reason
			}
			continue
		}
		eligible = append(eligible, c.block)
	}
	adopted, redundant := covered.adopt(eligible)
	for i := range adopted {
		adopted[i].DeletedThrough = p.manifest.DeletionCursor(&adopted[i])
	}
	p.change.Add = adopted
	p.excluded[excludedCovered] += len(redundant)

	for _, b := range leaving {
		switch {
		case covered.replaced(b):
			p.change.Replace = append(p.change.Replace, b.ULID)
		// Only Duramen may delete its own blocks. No other block has these samples, so keep it
		// listed.
		case b.Writer != "":
			p.recordForeignDeletion(b.ULID)
		case covered.lacksShardOf(b): // The block was split, not expired. It has the only copy of some series.
		case p.markedFor(b.ULID, unreplacedWait):
			p.change.Unlist = append(p.change.Unlist, b.ULID)
		}
	}

	for _, b := range leaving { // These blocks stay listed, are replaced, or were deleted on purpose.
		covered.Add(b)
	}
	p.planGaps(covered)
}

// recordForeignDeletion records that another system, such as Mimir or Thanos, has deleted a block
// or marked it for deletion. It is called for blocks that Duramen wrote and still uses.
func (p *plan) recordForeignDeletion(id ulid.ULID) {
	since, gone := p.gone[id]
	d := foreignDeletion{since, "meta.json is missing, which is the first file that Cortex, Mimir and Thanos delete"}
	if !gone {
		since = p.listing.dirs[id].markedAt
		d = foreignDeletion{since, fmt.Sprintf("another system wrote %s at %s",
			block.DeletionMarkName, since.UTC().Format(time.RFC3339))}
	}
	if !since.IsZero() { // Otherwise, this process cannot distinguish a deletion from earlier corruption.
		p.reachedAge(since, foreignActiveFor) // Schedule a scan for the end of this period.
		p.foreign[id] = d
	}
}

// exclusionReason explains why a block found in the bucket must not be added to the tenant's manifest.
// It returns "" if it finds no reason.
//
// It does not check whether other blocks already contain the same data. The caller must check that
// with coverage.adopt before adding the block.
func (p *plan) exclusionReason(c *candidate, f *blockDir, covered coverage) string {
	marked := !f.markedAt.IsZero()
	switch {
	case c.verdict != verdictComplete:
		return string(c.verdict)
	case p.manifest.PredatesTenantDeletion(&c.block):
		return excludedCovered
	case c.block.FromCompactor() && covered.covers(&c.block):
		return excludedLostOutput
	case c.block.FromCompactor() && !marked:
		c.reason = "compactor output was never added to the manifest, and has samples that no listed block has"
		return excludedUncovered
	case marked || p.listing.tenantMark:
		return excludedMarked
	case !c.hasFileList && !p.reachedAge(f.newest, settleTime):
		return excludedSettling
	default:
		return ""
	}
}

// sweep selects the blocks to delete from the bucket: leftovers of failed uploads or compactions, and
// blocks that were removed from the tenant's manifest.
func (p *plan) sweep() {
	// The sources of unlisted blocks. If such a source was dropped, its removal record must stay,
	// or the block could be adopted.
	needed := map[ulid.ULID]struct{}{}
	live := newCoverage(p.manifest.Removed, p.manifest.Blocks...)
	for id, c := range p.candidates {
		for _, source := range c.block.Sources {
			needed[source] = struct{}{}
		}
		f := p.listing.dirs[id]
		_, hasMeta := f.files[block.MetaName]
		orphan, age := c.verdict == verdictIncomplete && !hasMeta, orphanAge
		if c.verdict == verdictComplete {
			orphan = c.block.FromCompactor() && p.manifest.Version > 0 && live.covers(&c.block)
			// A late upload for a deleted tenant. Owner.Add reports it as covered, so its writer
			// does not need it.
			if p.manifest.PredatesTenantDeletion(&c.block) {
				orphan, age = true, settleTime
			}
		}
		// A rebuilt manifest may lack the removal record of a quarantined block.
		quarantined := p.now.UnixMilli() < p.reports[id].keepUntil
		if orphan && !quarantined && len(f.files) > 0 && p.reachedAge(f.newest, age) {
			p.orphans = append(p.orphans, id)
		}
	}

	slices.SortFunc(p.orphans, ulid.ULID.Compare)
	for _, r := range p.manifest.Removed {
		p.sweepRemoved(r, p.listing.dirs[r.ULID], needed)
	}
}

// sweepRemoved plans the next cleanup step for a block that was removed from the tenant's manifest.
// Cleanup has three steps: write a deletion mark, delete the block's objects, and drop the block
// from Manifest.Removed. The argument f holds the block's objects in the bucket, and is nil if
// there are none.
func (p *plan) sweepRemoved(r manifest.RemovedBlock, f *blockDir, needed map[ulid.ULID]struct{}) {
	removed := time.UnixMilli(r.RemovedAt)
	_, isSource := needed[r.ULID]
	switch {
	case p.now.UnixMilli() < r.KeepUntil: // Write no deletion mark either, because another system could act on it.
		if f != nil && len(f.files) > 0 {
			p.excluded[excludedKept]++
		}
	case f == nil || len(f.files) == 0 && !f.hasLocalMark:
		if !(isSource && r.Dropped) && p.reachedAge(removed, manifest.RememberRemoved) {
			p.change.Forget = append(p.change.Forget, r.ULID)
		}
	case p.mayBeLastCopy(r):
		p.excluded[excludedKept]++
	default:
		p.excluded[excludedRemoved]++
		switch since := f.markedAt; {
		case since.IsZero():
			p.unmarked = append(p.unmarked, r)
		// Another system marked the block, so give it time to delete the block.
		case since.Before(removed) && !p.reachedAge(since, peerDeleteWait):
		case p.reachedAge(removed, p.deleteDelay) && p.reachedAge(since, markLead):
			p.obsolete = append(p.obsolete, r.ULID)
		}
	}
}

// mayBeLastCopy reports whether block r, which is awaiting deletion, may be the only intact copy of
// its samples. That is the case if r was compacted into a block that has files missing from the
// bucket.
func (p *plan) mayBeLastCopy(r manifest.RemovedBlock) bool {
	return !r.Dropped && slices.ContainsFunc(p.suspects, func(id ulid.ULID) bool {
		b, listed := p.manifest.Find(id)
		return listed && (b.AddedAt == r.RemovedAt || slices.Contains(b.Sources, r.ULID))
	})
}

// mayReplaceCorrupt reports whether the unlisted block id may have the only intact copy of the samples
// of a corrupt listed block. A rebuild lists the deleted inputs of a compaction if the output is
// incomplete, and the operator can restore the output later.
func (p *plan) mayReplaceCorrupt(id ulid.ULID) bool {
	c := p.candidates[id]
	if c.verdict != verdictComplete || p.manifest.PredatesTenantDeletion(&c.block) {
		return false
	}
	for corrupt := range p.corrupt {
		if b, listed := p.manifest.Find(corrupt); listed && b.MayShareSources(&c.block) {
			return true
		}
	}
	return false
}

// changesManifest reports whether applying p would add, replace or remove any entry in the tenant's
// manifest.
func (p *plan) changesManifest() bool {
	c := &p.change
	return len(c.Add)+len(c.Replace)+len(c.Unlist)+len(c.Forget)+len(c.AddLost)+len(c.RemoveLost) > 0
}

// needsRescan reports whether the tenant's objects in the bucket must be scanned again soon, even
// if the tenant is idle. That is the case if the current scan changed something, postponed a
// change, or found corrupt blocks.
func (p *plan) needsRescan() bool {
	return p.withheld || p.changesManifest() ||
		len(p.corrupt)+len(p.noCompact)+len(p.unmarked)+len(p.obsolete)+len(p.orphans) > 0
}
