package repair

import (
	"cmp"
	"context"
	"crypto/sha256"
	"slices"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/blockcheck"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/internal/errkind"
)

// ErrDeletionsUnknown means that a restored block could contain deleted samples that the manifest no longer hides.
var ErrDeletionsUnknown = errkind.New(errkind.Unprocessable,
	"the manifest may lack series deletions that apply to the block, so deleted samples could return")

// RestoreRequest describes the quarantined block to restore.
type RestoreRequest struct {
	Tenant string
	Block  ulid.ULID
	// Writer and ULID describe the new block, as in Request.
	Writer string
	ULID   ulid.ULID
	// AcceptLostDeletions suppresses ErrDeletionsUnknown.
	AcceptLostDeletions bool
}

// Restore undoes a lossy repair. It verifies the quarantined block, lists a copy of it, and clears its lost
// ranges. It returns an errkind.Corrupt error if the block is not intact. Restore may be repeated after any error.
//
// The replacement stays listed, because it may already be compacted with other blocks. Queries and compaction
// remove the duplicate samples.
func Restore(ctx context.Context, cfg merge.Config, bkt bucket.Bucket, owner *manifest.Owner, r RestoreRequest) error {
	report, err := ReadReport(ctx, bkt, r.Tenant, r.Block)
	if err != nil {
		return err
	}
	m, err := owner.Refresh(ctx, r.Tenant)
	if err == nil {
		m, err = m.WithSources(ctx, bkt, report.Block.MayShareSources)
	}
	switch {
	case err != nil:
		return err
	case m.Version == 0 || m.Deleting():
		return errkind.New(errkind.Unprocessable, "tenant %s has no manifest or is being deleted", r.Tenant)
	case report.Lossless && len(LostRangesOf(m, r.Block)) == 0:
		return nil
	}

	if !m.Knows(RestoredSource(r.Block)) {
		restored, err := r.copyBlock(ctx, cfg, bkt, m, report)
		if err != nil {
			return err
		}
		if _, err := owner.Add(ctx, r.Tenant, restored); err != nil {
			return err
		}
	}

	// Each bucket scan derives lost ranges from the report, so the report must change first.
	report.Undone = true
	report.clearLoss()
	if err := putReport(ctx, bkt, report); err != nil {
		return err
	}
	_, err = owner.Swap(ctx, r.Tenant, manifest.Change{RemoveLost: LostRangesOf(m, r.Block)})
	return err
}

// copyBlock verifies the quarantined block and writes its copy.
func (r *RestoreRequest) copyBlock(
	ctx context.Context, cfg merge.Config, bkt bucket.Bucket, m *manifest.Manifest, report *Report,
) (manifest.Block, error) {
	input := report.Block
	// The copy reflects no deletion that still affects the quarantined block. The compactor applies these.
	through := m.LastDeletion()
	if pending := m.DeletionsOf(&input); len(pending) > 0 {
		through = pending[0].ID - 1
	}
	deletionsKept := report.KeepUntil > 0 && slices.Contains(restorable(m), r.Block)
	if !deletionsKept && lacksDeletionAfter(m, input.DeletedThrough) && !r.AcceptLostDeletions {
		return manifest.Block{}, ErrDeletionsUnknown
	}
	if err := checkIntact(ctx, bkt, r.Tenant, &input); err != nil {
		return manifest.Block{}, err
	}

	// The replacement has the sources of the quarantined block. With these sources, the copy would look redundant
	// to a rebuild. With a shard, the other shards of the new source would look lost.
	input.Sources, input.Archived = []ulid.ULID{RestoredSource(r.Block)}, manifest.ArchivedSources{}
	input.Shard = ""
	made, err := merge.Run(ctx, cfg, bkt, r.Tenant, merge.Job{
		ULID: r.ULID, Writer: r.Writer, Level: 1, Inputs: []manifest.Block{input}, Labels: input.Labels,
		DeletedThrough: through,
	}, nil)
	if err != nil {
		return manifest.Block{}, err
	}
	return made.Block, nil
}

// RestoredSource returns the only source of the copy of a quarantined block. All attempts use the same source,
// so the bucket cleanup recognizes the output of an interrupted attempt as redundant.
func RestoredSource(id ulid.ULID) ulid.ULID {
	sum := sha256.Sum256(id[:])
	copy(id[6:], sum[:]) // The first 6 bytes are the timestamp.
	return id
}

// lacksDeletionAfter reports whether a series deletion with a higher ID than the given one was canceled or has
// expired. The manifest does not distinguish these cases.
func lacksDeletionAfter(m *manifest.Manifest, id uint64) bool {
	next := id + 1
	for i := range m.Deletions {
		if m.Deletions[i].ID > id {
			next++
		}
	}
	return next < m.NextDeletion
}

// checkIntact returns an errkind.Corrupt error unless the bucket has all samples of b.
func checkIntact(ctx context.Context, bkt bucket.Bucket, tenantID string, b *manifest.Block) error {
	var corrupt error
	sum, err := blockcheck.Check(ctx, blockcheck.InBucket(bkt, tenantID, b.ULID), b.ULID, blockcheck.Options{},
		func(f blockcheck.Fault) {
			if corrupt == nil && f.File != block.SeriesIndexName {
				corrupt = errkind.New(errkind.Corrupt, "the block is corrupt: %s", f)
			}
		})
	if err = cmp.Or(err, corrupt); err == nil && sum.Samples() < b.Samples {
		return errkind.New(errkind.Corrupt, "the block has only %d of %d samples", sum.Samples(), b.Samples)
	}
	return err
}
