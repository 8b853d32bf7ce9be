package backfill

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/cmd/duramenctl/target"
)

const (
	// convertedWriter replaces writer in blocks that were converted from downsampled blocks.
	convertedWriter = writer + "/downsampled"

	// recordsFolder is the folder below a tenant's prefix that records the converted blocks, and the
	// blocks that made a conversion unnecessary. The manifest is not sufficient, because it forgets
	// deleted blocks and the time ranges of compacted blocks. Each object is a JSON array of extents.
	recordsFolder = "/duramen/converted/"
)

// extent describes which samples a block can contain. The fields are as in manifest.Block.
type extent struct {
	ULID      ulid.ULID         `json:"ulid"`
	MinTime   int64             `json:"min_time"`
	MaxTime   int64             `json:"max_time"`
	Labels    map[string]string `json:"labels,omitempty"`
	Converted bool              `json:"converted,omitempty"`
}

func extentsOf(blocks ...manifest.Block) (extents []extent) {
	for i := range blocks {
		b := &blocks[i]
		extents = append(extents, extent{b.ULID, b.MinTime, b.MaxTime, b.Labels, b.Writer == convertedWriter})
	}
	return extents
}

// extent returns the extent that the block has after an upload with the extra labels.
func (l localBlock) extent(extra map[string]string) extent {
	return extent{ULID: l.ULID, MinTime: l.MinTime, MaxTime: l.MaxTime, Labels: l.externalLabels(extra)}
}

// overlaps reports whether both blocks can have samples of one series for the same time. An external
// label that only one block has can be a series label in the other block. If equalLabels is true,
// overlaps ignores that possibility.
func (e extent) overlaps(other extent, equalLabels bool) bool {
	if e.MaxTime <= other.MinTime || other.MaxTime <= e.MinTime {
		return false
	}
	for name, value := range e.Labels {
		if v, ok := other.Labels[name]; ok && v != value {
			return false
		}
	}
	return !equalLabels || maps.Equal(e.Labels, other.Labels)
}

// readRecords returns all extents in the tenant's recordsFolder.
func readRecords(ctx context.Context, bkt bucket.Bucket, tenantID string) (all []extent, _ error) {
	var keys []string
	err := bkt.List(ctx, tenantID+recordsFolder, true, func(o bucket.Object) error {
		keys = append(keys, o.Key)
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("list conversion records: %w", err)
	}
	for _, key := range keys {
		var extents []extent
		data, err := bucket.ReadConfirmed(ctx, bkt, key, block.MaxMetaBytes)
		if err == nil {
			err = json.Unmarshal(data, &extents)
		}
		if err != nil {
			return nil, fmt.Errorf("read conversion record %s: %w", key, err)
		}
		all = append(all, extents...)
	}
	return all, nil
}

// writeRecord adds extents to the tenant's recordsFolder. The content determines the name of the
// object, so concurrent commands cannot overwrite each other's records.
func writeRecord(ctx context.Context, bkt bucket.Bucket, tenantID string, extents ...extent) error {
	data, err := json.Marshal(extents)
	if err != nil || len(extents) == 0 {
		return err
	}
	key := fmt.Sprintf("%s%s%x.json", tenantID, recordsFolder, sha256.Sum256(data))
	return block.Put(ctx, bkt, key, bytes.NewReader(data), int64(len(data)))
}

// loadConverted finds the converted blocks whose samples are still in the blocks of m.
func (u *uploader) loadConverted(ctx context.Context, m *manifest.Manifest) error {
	recorded, err := readRecords(ctx, u, u.server.Tenant)
	if err != nil {
		return err
	}
	live := manifest.Coverage{}
	for i := range m.Blocks {
		live.Add(&m.Blocks[i])
	}
	u.converted = slices.DeleteFunc(append(recorded, extentsOf(m.Blocks...)...),
		func(e extent) bool { return !e.Converted || !live.HoldsPart(e.ULID, "") })
	return nil
}

// checkOverlap returns an error if the samples of l could mix with converted samples.
func (u *uploader) checkOverlap(l localBlock) error {
	raw := l.extent(u.labels)
	for _, e := range u.converted {
		if raw.overlaps(e, false) {
			return fmt.Errorf("block %s overlaps converted Thanos samples from %s to %s, and queries would mix "+
				"them; if they have no series in common, add -allow-overlap",
				l.ULID, target.FormatTime(e.MinTime), target.FormatTime(e.MaxTime))
		}
	}
	return nil
}
