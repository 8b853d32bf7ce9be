package backfill

import (
	"context"
	"fmt"
	"slices"

	"github.com/duramendb/duramen/chunkstore/extent"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/cmd/duramenctl/target"
)

// convertedWriter replaces writer in blocks that were converted from downsampled blocks.
const convertedWriter = writer + "/downsampled"

func extentsOf(blocks ...manifest.Block) (extents []extent.Extent) {
	for i := range blocks {
		e := extent.Of(&blocks[i])
		e.Converted = blocks[i].Writer == convertedWriter
		extents = append(extents, e)
	}
	return extents
}

// extent returns the extent that the block has after an upload with the extra labels.
func (l localBlock) extent(extra map[string]string) extent.Extent {
	return extent.Extent{ULID: l.ULID, MinTime: l.MinTime, MaxTime: l.MaxTime, Labels: l.externalLabels(extra)}
}

// loadConverted finds the converted blocks whose samples are still in the blocks of m.
func (u *uploader) loadConverted(ctx context.Context, m *manifest.Manifest) error {
	recorded, err := extent.ReadRecords(ctx, u, u.server.Tenant)
	if err != nil {
		return err
	}
	live := manifest.Coverage{}
	for i := range m.Blocks {
		live.Add(&m.Blocks[i])
	}
	u.converted = slices.DeleteFunc(append(recorded, extentsOf(m.Blocks...)...),
		func(e extent.Extent) bool { return !e.Converted || !live.HoldsPart(e.ULID, "") })
	return nil
}

// checkOverlap returns an error if the samples of l could mix with converted samples.
func (u *uploader) checkOverlap(l localBlock) error {
	raw := l.extent(u.labels)
	for _, e := range u.converted {
		if raw.Overlaps(e, false) {
			return fmt.Errorf("block %s overlaps converted Thanos samples from %s to %s, and queries would mix "+
				"them; if they have no series in common, add -allow-overlap",
				l.ULID, target.FormatTime(e.MinTime), target.FormatTime(e.MaxTime))
		}
	}
	return nil
}
