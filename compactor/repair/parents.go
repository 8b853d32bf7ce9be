package repair

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/internal/errkind"
)

// Parents holds the blocks from which a block was compacted. A repair uses them to restore lost
// samples.
type Parents struct {
	Inputs []manifest.Block
	// Deletions are the series deletions that were applied to the compacted block.
	Deletions []manifest.Deletion
}

// FindParents collects the inputs for rebuilding the corrupt block b: the parent blocks that b was
// compacted from, and the series deletion requests that were applied to b. It reads no samples, so
// the parents may be corrupt too. The "now" argument is in Unix milliseconds.
//
// Only parents that are still in the bucket are returned. Parents are kept for two hours after the
// compaction, or longer if files of b are missing.
func FindParents(
	ctx context.Context, bkt bucket.Bucket, m *manifest.Manifest, b *manifest.Block, now int64,
) (found Parents, _ error) {
	// A repair must not restore deleted samples. Return no parents if a deletion that was applied
	// to b may no longer be in the manifest.
	if deletionsForgotten(m, b, now) {
		return found, nil
	}

	for _, r := range m.Removed {
		if r.Dropped || r.ULID == b.ULID || r.RemovedAt != b.AddedAt && !slices.Contains(b.Sources, r.ULID) {
			continue
		}
		in, err := loadParent(ctx, bkt, m, b, r.ULID)
		if err != nil {
			return Parents{}, fmt.Errorf(
				"failed to look up block %s, from which the corrupt block %s was compacted: %w", r.ULID, b.ULID, err)
		}
		if in != nil {
			found.Inputs = append(found.Inputs, *in)
		}
	}

	if err := restoreCursors(ctx, bkt, m.Tenant, b, found.Inputs); err != nil {
		return Parents{}, err
	}

	// The inputs of a split are much larger than the shard, so they are read only if no other parent has the samples.
	inShard := manifest.Coverage{}
	for i := range found.Inputs {
		if found.Inputs[i].Shard == b.Shard {
			inShard.Add(&found.Inputs[i])
		}
	}
	found.Inputs = slices.DeleteFunc(found.Inputs, func(in manifest.Block) bool {
		return in.Shard != b.Shard && inShard.HoldsAll(&manifest.Block{Sources: in.Sources, Shard: b.Shard})
	})

	for i := range m.Deletions {
		// Later deletions are still pending for b and will be pending for its replacement.
		if m.Deletions[i].ID <= b.DeletedThrough {
			found.Deletions = append(found.Deletions, m.Deletions[i])
		}
	}
	return found, nil
}

// restoreCursors sets the deletion cursors that the imported parents of b had in the manifest. Without
// an intact meta.json, too many deletions can apply to them. The repair then reports a loss.
func restoreCursors(
	ctx context.Context, bkt bucket.Bucket, tenantID string, b *manifest.Block, parents []manifest.Block,
) error {
	if b.DeletedThrough == 0 || len(parents) == 0 {
		return nil
	}
	meta, err := block.FetchConfirmedMeta(ctx, bkt, tenantID, b.ULID)
	if errors.Is(err, block.ErrNoMeta) || errors.Is(err, bucket.ErrChecksum) || errkind.Of(err) == errkind.Corrupt {
		return nil
	}
	if err != nil || meta.Duramen == nil {
		return err
	}
	for i := range parents {
		if cursor, ok := meta.Duramen.ParentsDeletedThrough[parents[i].ULID]; ok {
			parents[i].DeletedThrough = cursor
		}
	}
	return nil
}

// deletionsForgotten reports whether rebuilding block b from its compaction inputs could bring
// deleted samples back. This can happen if a series deletion request was applied to b, but is no
// longer recorded in m and therefore cannot be applied again.
func deletionsForgotten(m *manifest.Manifest, b *manifest.Block, now int64) bool {
	// The manifest keeps each deletion request for manifest.RememberDeletions, so only blocks with
	// older samples can be affected.
	if b.MinTime >= now-manifest.RememberDeletions.Milliseconds() {
		return false
	}
	known := uint64(0)
	for i := range m.Deletions {
		if m.Deletions[i].ID <= b.DeletedThrough {
			known++
		}
	}
	return known < b.DeletedThrough
}

// loadParent checks whether the block with the given ID was an input of the compaction that
// produced block b. If so, it returns the input block's metadata. It returns nil if the block was
// not an input, or is missing or incomplete in the bucket.
func loadParent(
	ctx context.Context, bkt bucket.Bucket, m *manifest.Manifest, b *manifest.Block, id ulid.ULID,
) (*manifest.Block, error) {
	meta, err := block.FetchConfirmedMeta(ctx, bkt, m.Tenant, id)
	if err == nil {
		err = meta.VerifyFiles(ctx, bkt, m.Tenant)
	}
	if errors.Is(err, block.ErrIncomplete) { // One response must not exclude the last copy of the samples.
		err = meta.VerifyFiles(ctx, bkt, m.Tenant)
	}
	if errors.Is(err, block.ErrNoMeta) || errkind.Of(err) == errkind.Corrupt {
		return nil, nil //nolint:nilnil // not usable as a parent
	}
	if err != nil {
		return nil, errkind.Transient(err)
	}

	entry := meta.ManifestBlock(0)
	from, fromOK := manifest.ParseShard(entry.Shard)
	to, toOK := manifest.ParseShard(b.Shard)
	wasSplit := fromOK && toOK && from.Contains(to)
	sameGroup := (entry.Shard == b.Shard || wasSplit) && maps.Equal(entry.Labels, b.Labels)
	if !sameGroup || entry.MinTime < b.MinTime || b.MaxTime < entry.MaxTime ||
		slices.ContainsFunc(entry.Sources, func(s ulid.ULID) bool { return !slices.Contains(b.Sources, s) }) {
		return nil, nil //nolint:nilnil // as above
	}
	return &entry, nil
}

// write creates the repaired block from the readable data of a corrupt block. To restore lost
// samples, it also merges in the parent blocks, which were the inputs of the compaction that
// produced the corrupt block.
func (j *job) write(ctx context.Context, res *Result) error {
	parents := j.Parents.Inputs
	if j.report.Lossless {
		parents = nil
	}
	gone := true // true if the bucket has no data of the block
	for name, size := range j.sum.Files {
		gone = gone && (size == 0 || !isData(name) && name != block.SeriesIndexName)
	}
	mayLose := j.AcceptLoss || !gone

	// A failed attempt may have left objects under its ULID, so each attempt uses a new one.
	for id := j.ULID; ; id[len(id)-1]++ {
		held := manifest.Coverage{}
		for i := range parents {
			held.Add(&parents[i])
		}
		whole := held.HoldsAll(&j.Corrupt)
		if !whole && !j.report.Lossless && !mayLose {
			return ErrBlockMissing // Otherwise every retry would upload a partial block and then discard it.
		}

		certainLoss := len(parents) == 0 && !j.report.Lossless
		if certainLoss {
			if err := j.approveLoss(ctx); err != nil {
				return err
			}
		}
		made, err := j.merge(ctx, id, parents)
		var corrupt *merge.CorruptInput
		switch {
		case errors.As(err, &corrupt) && !corrupt.Unconfirmed && corrupt.ULID != j.Corrupt.ULID:
			j.corruptParents = append(j.corruptParents, corrupt.ULID)
			parents = slices.DeleteFunc(slices.Clone(parents),
				func(b manifest.Block) bool { return b.ULID == corrupt.ULID })
			continue
		case err != nil && len(parents) > 0 && j.AcceptLoss && ctx.Err() == nil &&
			errkind.Of(err) != errkind.Unavailable:
			parents = nil // The merge may be too large. Keep at least the readable data.
			continue
		case err != nil:
			// Do not accept a loss only because the merge failed. The parents still have the data,
			// and they are deleted once this block is replaced.
			return err
		}

		res.Block, res.Empty = made.Block, made.Empty
		if !made.Empty {
			res.Block.NoCompact = j.Corrupt.NoCompact
			j.report.NewBlock = made.Block.ULID.String()
		}
		if made.OutputSamples > j.read.Samples {
			j.reportParents(parents, &made.Block, whole)
		}
		if !j.report.Lossless && !mayLose {
			return ErrBlockMissing
		}
		if j.report.Lossless || certainLoss {
			return nil
		}
		if err := j.approveLoss(ctx); err != nil {
			return errors.Join(err, block.Delete(ctx, j.bkt, j.Tenant, id)) // A rebuild must not find the output.
		}
		return nil
	}
}

func (j *job) merge(ctx context.Context, id ulid.ULID, parents []manifest.Block) (*merge.Result, error) {
	d := &j.Corrupt
	// The corrupt block is an input even if none of its data is readable, so that the output
	// inherits all its sources. Lost samples of these sources then stay lost, and no older block
	// can bring back some of them.
	return merge.Run(ctx, j.cfg.Merge, j.bkt, j.Tenant, merge.Job{
		ULID: id, Writer: j.Writer, Level: d.Level, Inputs: append([]manifest.Block{*d}, parents...),
		Salvage: &merge.Salvage{Symbols: j.salvager.symbols, Series: j.remaining}, Deletions: j.Parents.Deletions,
		DeletedThrough: d.DeletedThrough, Labels: d.Labels, Shard: d.Shard,
	}, nil)
}

// reportParents updates the repair report after lost samples were restored from the corrupt block's
// parents (the blocks that it was compacted from). It records the number of restored samples and
// reduces the reported loss.
func (j *job) reportParents(parents []manifest.Block, made *manifest.Block, whole bool) {
	r, expected := j.report, j.expected.Samples
	r.Restored = made.Samples - r.Recovered.Samples
	r.restoredFrom(parents)
	r.Recovered = Count{Series: made.Series, Chunks: made.Chunks, Samples: made.Samples}
	if made.Samples >= expected && (expected > 0 || whole) {
		r.clearLoss()
		return
	}
	r.Lost.Series -= min(r.Lost.Series, made.Series-min(made.Series, j.read.Series))
	if r.SamplesExact = expected > 0; r.SamplesExact {
		r.Lost.Samples = expected - made.Samples
	}
}
