// Package extent determines which time ranges of downsampled Thanos blocks no other block covers.
//
// duramenctl converts these ranges to ordinary blocks. Until then, the reconciler records them as gaps.
package extent

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
)

// RecordsFolder is the folder below a tenant's prefix that records the converted blocks, and the
// blocks that made a conversion unnecessary. The manifest is not sufficient, because it forgets
// deleted blocks and the time ranges of compacted blocks. Each object is a JSON array of extents.
const RecordsFolder = "/duramen/converted/"

// Extent describes which samples a block can contain. The fields are as in manifest.Block.
type Extent struct {
	ULID      ulid.ULID         `json:"ulid"`
	MinTime   int64             `json:"min_time"`
	MaxTime   int64             `json:"max_time"`
	Labels    map[string]string `json:"labels,omitempty"`
	Converted bool              `json:"converted,omitempty"`
}

// Of returns the extent of a block. It does not set Converted.
func Of(b *manifest.Block) Extent {
	return Extent{ULID: b.ULID, MinTime: b.MinTime, MaxTime: b.MaxTime, Labels: b.Labels}
}

// Overlaps reports whether both blocks can have samples of one series for the same time. An external
// label that only one block has can be a series label in the other block. If equalLabels is true,
// Overlaps ignores that possibility.
func (e Extent) Overlaps(other Extent, equalLabels bool) bool {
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

// Uncovered returns the parts of a block that no other block overlaps. It sorts others.
func Uncovered(rest Extent, others []Extent, equalLabels bool) (gaps []Extent) {
	slices.SortFunc(others, func(a, b Extent) int { return cmp.Compare(a.MinTime, b.MinTime) })
	for _, other := range others {
		if !rest.Overlaps(other, equalLabels) {
			continue
		}
		if gap := rest; gap.MinTime < other.MinTime {
			gap.MaxTime = other.MinTime
			gaps = append(gaps, gap)
		}
		if rest.MinTime = other.MaxTime; rest.MinTime >= rest.MaxTime {
			return gaps
		}
	}
	return append(gaps, rest)
}

// ReadRecords returns all extents in the tenant's RecordsFolder.
func ReadRecords(ctx context.Context, bkt bucket.Bucket, tenantID string) (all []Extent, _ error) {
	var keys []string
	err := bkt.List(ctx, tenantID+RecordsFolder, true, func(o bucket.Object) error {
		keys = append(keys, o.Key)
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("list conversion records: %w", err)
	}
	for _, key := range keys {
		var extents []Extent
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

// WriteRecord adds extents to the tenant's RecordsFolder. The content determines the name of the
// object, so concurrent commands cannot overwrite each other's records.
func WriteRecord(ctx context.Context, bkt bucket.Bucket, tenantID string, extents ...Extent) error {
	data, err := json.Marshal(extents)
	if err != nil || len(extents) == 0 {
		return err
	}
	key := fmt.Sprintf("%s%s%x.json", tenantID, RecordsFolder, sha256.Sum256(data))
	return block.Put(ctx, bkt, key, bytes.NewReader(data), int64(len(data)))
}
