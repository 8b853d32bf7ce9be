package reconcile

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/model/labels"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant"
)

// metaFetches limits the concurrent requests per tenant that read meta.json files or write deletion
// marks.
const metaFetches = 8

// RebuildOptions controls whether Rebuild saves the manifest that it has reconstructed.
type RebuildOptions struct {
	// AcceptLostTombstones confirms that block removals made after the last readable version will be lost.
	// If it is false, Rebuild performs a dry run.
	AcceptLostTombstones bool
	// Force rebuilds the manifest even if its newest version is readable.
	Force bool
	// Now is the current time. If it is zero, no upload is assumed to be in progress.
	Now time.Time
}

// RebuildResult describes the outcome of Rebuild, which recreates a tenant's manifest from the contents
// of the bucket.
type RebuildResult struct {
	// Manifest is the rebuilt manifest. Its Version is 0 after a dry run.
	Manifest *manifest.Manifest `json:"manifest"`
	// Readable is the newest manifest version that could be decoded before the rebuild, with the lost ranges
	// and deletions of later versions. Its records and its per-block metadata are carried over. If no version was
	// readable, its Version is 0.
	Readable *manifest.Manifest `json:"-"`
	// Newest is the highest version number before the rebuild, or 0 if there was no version.
	Newest uint64 `json:"newest"`
	// Excluded lists the blocks that were left out of the rebuilt manifest, sorted by ULID.
	Excluded []ExcludedBlock `json:"excluded"`
	// Damaged lists the blocks of the rebuilt manifest that must be restored or repaired.
	Damaged []DamagedBlock `json:"damaged,omitempty"`
}

// DamagedBlock is a block that the last readable version lists, but that is not intact in the bucket.
type DamagedBlock struct {
	ULID   ulid.ULID `json:"ulid"`
	Reason string    `json:"reason"`
}

// ExcludedBlock names a block that was left out when Rebuild recreated a tenant's manifest, and gives
// the reason.
type ExcludedBlock struct {
	ULID   ulid.ULID `json:"ulid"`
	Reason string    `json:"reason"`
	// Missing is true if samples of the block are lost unless a backup exists. The block is incomplete
	// and has no replacement, has a corrupt meta.json, or is a source of an incomplete set of hash shards. It is
	// also true if only meta.json is missing, although that can be the result of a failed upload.
	Missing bool `json:"missing"`
}

// Rebuild reconstructs a tenant's manifest by scanning the bucket. Use it if the manifest is corrupt or
// lost. The cluster can keep running, although attempts to add a block fail and are retried until the
// rebuild is done.
//
// The new manifest lists the complete blocks, and prefers a compacted block to its sources. It
// omits blocks that:
//   - are marked for deletion,
//   - are downsampled,
//   - were written by a compaction that may not have been committed,
//   - are recorded as removed in the last readable manifest, or
//   - hold data that a deletion of the tenant should have removed.
//
// A missing or incomplete block stays listed if the last readable manifest lists it, so that it can be
// restored or repaired. Otherwise, Rebuild records its time range as lost if the bucket reveals the range.
//
// Rebuild costs one listing and one small read per block. It does not verify block contents, so the
// blocks should be checked afterwards.
func Rebuild(
	ctx context.Context, bkt bucket.Bucket, owner *manifest.Owner, tenantID string, o RebuildOptions,
) (*RebuildResult, error) {
	if err := tenant.ValidateID(tenantID); err != nil {
		return nil, err
	}
	r, err := rebuild(ctx, bkt, owner, tenantID, o)
	if err != nil {
		return nil, fmt.Errorf("failed to rebuild the manifest (block list) of tenant %s: %w", tenantID, err)
	}
	return r, nil
}

func rebuild(
	ctx context.Context, bkt bucket.Bucket, owner *manifest.Owner, tenantID string, o RebuildOptions,
) (*RebuildResult, error) {
	last, newest, err := owner.NewestReadable(ctx, tenantID)
	if err != nil {
		return nil, err
	}
	if newest > 0 && last.Version == newest && !last.LacksSources() && !o.Force {
		return nil, errkind.New(errkind.Invalid, "version %d: %w", newest, manifest.ErrReadable)
	}

	if newest == 0 || last.Version < newest {
		if last, err = owner.WithRecords(ctx, last); err != nil {
			return nil, err
		}
	}

	l, err := listBlocks(ctx, bkt, tenantID, tenantID+"/")
	if err != nil {
		return nil, err
	}
	candidates, err := inspectBlocks(ctx, bkt, tenantID, l.dirs)
	if err != nil {
		return nil, err
	}
	reports, err := readReports(ctx, bkt, l, nil)
	if err != nil {
		return nil, err
	}

	next := *last // Keep the removed blocks, lost ranges and deletions.
	next.Version = 0
	next.Rollups = nil // The compactor rebuilds them.
	// A lost deletion keeps its ID, because the blocks that reflect it would ignore a new deletion with that ID.
	for _, c := range candidates {
		if c.block.DeletedThrough > next.LastDeletion() {
			next.NextDeletion = c.block.DeletedThrough + 1
		}
	}
	r := &RebuildResult{Manifest: &next, Readable: last, Newest: newest, Excluded: []ExcludedBlock{}}
	next.Blocks = r.selectBlocks(l, candidates)
	r.keepDamaged(l, candidates)
	r.recordLosses(l, candidates)
	r.reportMissingMetas(l, candidates, o.Now)
	r.recoverRepairs(reports)
	next.Lost = withReportedLosses(withoutGaps(next.Lost, reports), reports, next.Blocks)
	next.Lost = withMissingShards(next.Lost, last, next.Blocks, candidates)
	slices.SortFunc(r.Excluded, func(a, b ExcludedBlock) int { return a.ULID.Compare(b.ULID) })
	if o.AcceptLostTombstones {
		r.Manifest, err = owner.Restore(ctx, tenantID, next, o.Force)
	}
	return r, err
}

// inspectBlocks checks the given block directories concurrently, by comparing each meta.json with
// the objects that exist. It returns the results by block ID.
func inspectBlocks(
	ctx context.Context, bkt bucket.Bucket, tenantID string, dirs map[ulid.ULID]*blockDir,
) (map[ulid.ULID]*candidate, error) {
	candidates := make(map[ulid.ULID]*candidate, len(dirs))
	var mu sync.Mutex
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(metaFetches)
	for id, f := range dirs {
		g.Go(func() error {
			c, err := inspectBlock(ctx, bkt, tenantID, id, f)
			if err != nil {
				return err
			}
			mu.Lock()
			defer mu.Unlock()
			candidates[id] = c
			return nil
		})
	}
	return candidates, g.Wait()
}

// selectBlocks chooses the blocks to include when a tenant's manifest is rebuilt from the contents of
// the bucket. It records the omitted blocks in r.Excluded.
func (r *RebuildResult) selectBlocks(l *listing, candidates map[ulid.ULID]*candidate) []manifest.Block {
	exclude := func(id ulid.ULID, reason string, args ...any) {
		r.Excluded = append(r.Excluded, ExcludedBlock{ULID: id, Reason: fmt.Sprintf(reason, args...)})
	}

	last := r.Readable
	var complete []manifest.Block
	for id, c := range candidates {
		_, listed := last.Find(id)
		switch {
		case slices.ContainsFunc(last.Removed, func(b manifest.RemovedBlock) bool { return b.ULID == id }):
			exclude(id, "recorded as removed in version %d", last.Version)
		case !l.dirs[id].markedAt.IsZero():
			exclude(id, "marked for deletion")
		case c.verdict != verdictComplete:
			exclude(id, "%s: %s", c.verdict, c.reason)
		case !listed && last.PredatesTenantDeletion(&c.block):
			exclude(id, "predates the deletion of the tenant")
		default:
			complete = append(complete, c.block)
		}
	}

	blocks, covered := newCoverage(last.Removed).adopt(r.withoutUncommitted(l, complete, candidates))
	replaced := r.replacedBy(blocks)
	for _, b := range covered {
		if replaced(&b) {
			exclude(b.ULID, "its samples are in other blocks or were dropped")
		} else {
			blocks = append(blocks, b)
		}
	}

	for i := range blocks {
		b := &blocks[i]
		if known, ok := last.Find(b.ULID); ok {
			b.AddedAt, b.AddedVersion, b.NoCompact = known.AddedAt, known.AddedVersion, known.NoCompact
			b.SeriesIndexBytes, b.DirectoryBytes = known.SeriesIndexBytes, known.DirectoryBytes
			b.DeletedThrough = known.DeletedThrough
			if known.Archived.Matches(b.Sources) {
				b.Archived = known.Archived
			}
		} else {
			b.DeletedThrough = last.DeletionCursor(b)
		}
	}
	return blocks
}

// replacedBy returns a function that reports whether the adopted blocks replace a block whose sources they
// cover. Equal sources do not prove equal samples:
//   - A restored block has samples that a deletion removed from its former successor. So only a manifest
//     version that was lost can have replaced a listed block, and only with blocks that are not listed.
//   - An uploaded block has other series if its external labels differ. Only the compactor moves these labels
//     into the series.
func (r *RebuildResult) replacedBy(adopted []manifest.Block) func(*manifest.Block) bool {
	type kind struct {
		listed bool
		labels string
	}
	coverages := map[kind]coverage{}
	return func(b *manifest.Block) bool {
		_, listed := r.Readable.Find(b.ULID)
		if listed && r.Readable.Version == r.Newest {
			return false
		}
		k := kind{listed, labels.FromMap(b.Labels).String()}
		if _, known := coverages[k]; !known {
			coverages[k] = newCoverage(r.Readable.Removed)
			for i := range adopted {
				other := &adopted[i]
				_, otherListed := r.Readable.Find(other.ULID)
				if (!listed || !otherListed) && (other.FromCompactor() || maps.Equal(other.Labels, b.Labels)) {
					coverages[k].Add(other)
				}
			}
		}
		return coverages[k].covers(b)
	}
}

// withoutUncommitted removes from blocks each unlisted compactor output whose inputs are all still usable,
// and records it in r.Excluded. Such an output can lack samples because of a deletion or a retention rule
// that was withdrawn before the swap. If the swap did happen, the compactor only repeats the job.
//
// It also removes a redundant output whose swap the readable version rules out.
func (r *RebuildResult) withoutUncommitted(
	l *listing, blocks []manifest.Block, candidates map[ulid.ULID]*candidate,
) (kept []manifest.Block) {
	usable := map[ulid.ULID]bool{}
	live := newCoverage(r.Readable.Removed)
	for i := range blocks {
		b := &blocks[i]
		// A repair gives the corrupt block a report and a no-compact mark instead of a deletion mark.
		_, repaired := l.reports[b.ULID]
		usable[b.ULID] = b.NoCompact == "" || !repaired
		if _, listed := r.Readable.Find(b.ULID); listed && usable[b.ULID] {
			live.Add(b)
		}
	}
	removed := func(id ulid.ULID) bool {
		return slices.ContainsFunc(r.Readable.Removed, func(b manifest.RemovedBlock) bool { return b.ULID == id })
	}

	for _, b := range blocks {
		_, listed := r.Readable.Find(b.ULID)
		inputs := candidates[b.ULID].inputs
		redundant := len(inputs) > 0 && !slices.ContainsFunc(inputs, func(id ulid.ULID) bool { return !usable[id] })
		rejected := (r.Readable.Version == r.Newest || slices.ContainsFunc(inputs, removed)) && live.covers(&b)
		if (redundant || rejected) && b.FromCompactor() && !listed {
			r.Excluded = append(r.Excluded, ExcludedBlock{
				ULID: b.ULID, Reason: "its compaction may not have finished, and its samples are in other blocks",
			})
			continue
		}
		kept = append(kept, b)
	}
	return kept
}
