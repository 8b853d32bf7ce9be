package reconcile

import (
	"context"
	"errors"
	"math"
	"slices"
	"strings"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/repair"
	"github.com/duramendb/duramen/internal/errkind"
)

// A gap is a lost range that each scan derives from the bucket again. A scan cannot distinguish data
// loss from an unfinished copy or deletion, so a gap ends with its cause.
//
// These reasons identify the gaps in stored manifests. They must never change.
const (
	unlistedBlockReason = manifest.UnlistedBlockReason
	repairReportReason  = "a repair report in the bucket lists lost samples"
	missingShardReason  = "a shard of an imported split block is missing"
	downsampledReason   = "only downsampled Thanos blocks have these samples; convert them with duramenctl " +
		"blocks upload -downsampled"
)

// reportedLoss holds the lost ranges of one repair report.
type reportedLoss struct {
	object    bucket.Object
	ranges    []repair.Range
	keepUntil int64 // See repair.Report.KeepUntil.
	undone    bool  // See repair.Report.Undone.
	// unreadable is true if the report differs from its checksum. Its block and all earlier gaps then stay.
	unreadable bool
}

// readReports returns the losses of the listed repair reports, by repaired block. It reuses the
// entries of cached whose object is unchanged, and skips malformed reports.
func readReports(
	ctx context.Context, bkt bucket.Bucket, l *listing, cached map[ulid.ULID]reportedLoss,
) (map[ulid.ULID]reportedLoss, error) {
	losses := map[ulid.ULID]reportedLoss{}
	for id, o := range l.reports {
		if cached[id].object == o {
			losses[id] = cached[id]
			continue
		}

		tenantID, _, _ := strings.Cut(o.Key, "/")
		r, err := repair.ReadReport(ctx, bkt, tenantID, id)
		if errors.Is(err, bucket.ErrChecksum) {
			losses[id] = reportedLoss{keepUntil: math.MaxInt64, unreadable: true}
			continue
		}
		if errors.Is(err, bucket.ErrNotFound) || errkind.Of(err) == errkind.Corrupt {
			continue
		}
		if err != nil {
			return nil, err
		}
		if !r.Lossless && len(r.Ranges) == 0 { // Earlier releases could omit the range.
			r.Ranges = []repair.Range{{MinTime: r.Block.MinTime, MaxTime: r.Block.MaxTime}}
		}
		losses[id] = reportedLoss{object: o, ranges: r.Ranges, keepUntil: r.KeepUntil, undone: r.Undone}
	}
	return losses, nil
}

// planGaps updates the gaps of the manifest. The "live" argument must include the blocks that p adopts.
func (p *plan) planGaps(live coverage) {
	m := p.manifest
	if p.listing.tenantMark || m.Deleting() {
		return
	}

	lost := withReportedLosses(withoutGaps(m.Lost, p.reports), p.reports, m.Blocks, p.change.Add)
	for id, report := range p.reports {
		if report.unreadable {
			p.needsReview[id] = "its repair report differs from the object store's checksum"
		}
	}
	for id, c := range p.candidates {
		b, f := &c.block, p.listing.dirs[id]
		unadoptable := c.verdict == verdictIncomplete || c.hasTombstones ||
			c.verdict == verdictComplete && b.FromCompactor()
		// An upload writes meta.json last, and a deletion removes it first. Without the file, b is zero.
		if !unadoptable || c.implausible || b.Samples == 0 || !f.markedAt.IsZero() {
			continue
		}
		if live.covers(b) || live.replaced(b) || m.PredatesTenantDeletion(b) {
			continue
		}

		// A listing during an upload can miss the first objects, so a new block must settle. The first
		// version cannot wait, because queries start to succeed with that version.
		gap := unlistedGap(b)
		recorded := slices.ContainsFunc(m.Lost, func(l manifest.LostRange) bool { return contains(l, gap) })
		if m.Version == 0 || recorded || p.reachedAge(f.newest, settleTime) {
			lost = withGap(lost, gap)
			p.needsReview[id] = c.reason
		}
	}

	staying := slices.DeleteFunc(slices.Concat(m.Blocks, p.change.Add), func(b manifest.Block) bool {
		return slices.Contains(p.change.Replace, b.ULID) || slices.Contains(p.change.Unlist, b.ULID)
	})
	lost = withMissingShards(lost, m, staying, p.candidates)
	lost = p.withDownsampledRanges(lost, staying)

	// A manifest without blocks would make a running "duramenctl bucket copy" fail. Without a manifest,
	// queries fail if the tenant has blocks.
	if m.Version == 0 && len(p.change.Add) == 0 {
		p.unrecordedGaps = len(lost) > 0
		return
	}
	p.change.AddLost, p.change.RemoveLost = difference(lost, m.Lost), difference(m.Lost, lost)
}

func unlistedGap(b *manifest.Block) manifest.LostRange {
	return manifest.LostRange{MinTime: b.MinTime, MaxTime: b.MaxTime, Reason: unlistedBlockReason}
}

// LostAfterReplacing returns the lost ranges that m needs if it replaces a diverged manifest. Queries then warn about
// the blocks that only the diverged manifest knows, until a scan or a rebuild lists them or finds them redundant.
// Archived sources that are not loaded can cause further ranges, which also end with the next scan.
func LostAfterReplacing(m, diverged *manifest.Manifest) []manifest.LostRange {
	lost, live := m.Lost, newCoverage(m.Removed)
	for i := range m.Blocks {
		live.Add(&m.Blocks[i])
	}
	for _, l := range diverged.Lost {
		if l.Reason == unlistedBlockReason {
			lost = withGap(lost, l)
		}
	}
	for _, b := range diverged.Blocks {
		redundant := b.Archived == manifest.ArchivedSources{} && live.replaced(&b)
		if !m.Knows(b.ULID) && !redundant {
			lost = withGap(lost, unlistedGap(&b))
		}
	}
	return lost
}

// withReportedLosses adds a gap to lost for each range in reports. It skips the report of a listed block,
// because that repair has not taken effect. It also skips that of a restored block, because a scan can see
// a report that is older than the manifest.
func withReportedLosses(
	lost []manifest.LostRange, reports map[ulid.ULID]reportedLoss, listed ...[]manifest.Block,
) []manifest.LostRange {
	if len(reports) == 0 {
		return lost
	}
	m := manifest.Manifest{Blocks: slices.Concat(listed...)}
	for id, report := range reports {
		if _, ok := m.Find(id); ok || m.Knows(repair.RestoredSource(id)) {
			continue
		}
		for _, r := range report.ranges {
			lost = withGap(lost, manifest.LostRange{MinTime: r.MinTime, MaxTime: r.MaxTime, Reason: repairReportReason})
		}
	}
	return lost
}

// withGap returns lost with gap added, unless gap is empty or lies within a permanent range.
func withGap(lost []manifest.LostRange, gap manifest.LostRange) []manifest.LostRange {
	redundant := slices.ContainsFunc(lost, func(l manifest.LostRange) bool { return !isGap(l) && contains(l, gap) })
	if redundant || gap.MinTime >= gap.MaxTime {
		return lost
	}
	return manifest.MergeLostRange(lost, gap)
}

// withoutGaps removes the gaps that can be derived again.
func withoutGaps(lost []manifest.LostRange, reports map[ulid.ULID]reportedLoss) []manifest.LostRange {
	unreadable := false
	for _, report := range reports {
		unreadable = unreadable || report.unreadable
	}
	return slices.DeleteFunc(slices.Clone(lost),
		func(l manifest.LostRange) bool { return isGap(l) && !(unreadable && l.Reason == repairReportReason) })
}

func isGap(l manifest.LostRange) bool {
	return slices.Contains(
		[]string{unlistedBlockReason, repairReportReason, missingShardReason, downsampledReason}, l.Reason)
}

func contains(outer, inner manifest.LostRange) bool {
	return outer.MinTime <= inner.MinTime && inner.MaxTime <= outer.MaxTime
}

// difference returns the elements of a that are not in b.
func difference(a, b []manifest.LostRange) []manifest.LostRange {
	return slices.DeleteFunc(slices.Clone(a), func(l manifest.LostRange) bool { return slices.Contains(b, l) })
}
