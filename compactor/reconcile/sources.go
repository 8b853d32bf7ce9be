package reconcile

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/duramendb/duramen/chunkstore/manifest"
)

// loadSources loads the archived sources that a plan needs. These are in the time ranges of the
// unlisted blocks, of the listed blocks that may be leaving, and of the shards that may be missing.
//
// An unreadable list must not fail the scan, because the scan reports the block for repair. Instead,
// the unlisted blocks in its time range are neither adopted nor deleted.
func (s *scan) loadSources(ctx context.Context, in *planInput) (err error) {
	var touched []*manifest.Block
	for _, c := range in.candidates {
		if c.verdict == verdictComplete || c.hasTombstones || c.verdict == verdictIncomplete && c.block.Samples > 0 {
			touched = append(touched, &c.block)
		}
	}
	for i := range in.manifest.Blocks {
		b := &in.manifest.Blocks[i]
		if f := in.listing.dirs[b.ULID]; f.lacksObjects(b) || !f.markedAt.IsZero() {
			touched = append(touched, b)
		}
	}
	touched = append(touched, loneShards(in.manifest.Blocks)...)
	for _, l := range in.manifest.Lost {
		if l.Reason == missingShardReason {
			touched = append(touched, &manifest.Block{MinTime: l.MinTime, MaxTime: l.MaxTime})
		}
	}

	in.manifest, err = in.manifest.WithSources(ctx, s.bkt,
		func(b *manifest.Block) bool { return slices.ContainsFunc(touched, b.MayShareSources) })
	if _, unreadable := errors.AsType[*manifest.SourcesError](err); !unreadable {
		return err
	}

	in.candidates = maps.Clone(in.candidates) // The next scan reuses the originals.
	for id, c := range in.candidates {
		if b := in.manifest.UnloadedSourcesFor(&c.block); b != nil && c.verdict == verdictComplete {
			cause := &manifest.SourcesError{Block: b.ULID}
			in.candidates[id] = new(*c).reject(verdictInvalidMeta, "%v", cause)
		}
	}
	return nil
}
