package manifest

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/bucket"
)

// UnlistedBlockReason identifies the lost ranges of blocks that are in the bucket, but not in the manifest. Each
// bucket scan replaces these ranges with its own findings. The text is stored in manifests, so it must never change.
const UnlistedBlockReason = "a block in the bucket is incomplete or is not in the manifest"

// servedByIngesters is an age below which queries read samples from ingesters. The actual boundary is an hour
// earlier, which leaves time for a bucket scan.
const servedByIngesters = 10 * time.Hour

// recordUnlistedBlocks adds a lost range to d, the draft of version 1, if the bucket has a block that d lacks.
// Either all earlier versions were lost, or no scan has adopted the blocks of another product yet.
//
// Queries of a tenant without a manifest fail in that case (see FindUnlistedBlock). Without the range, they would
// succeed with partial results from version 1 on. The range covers the whole past, because a precise range would
// need the meta.json of every block.
func (o *Owner) recordUnlistedBlocks(ctx context.Context, d *draft) error {
	id, err := o.findBlock(ctx, d.next.Tenant, func(id ulid.ULID, metaKey string, fresh bool) (bool, error) {
		if d.next.Knows(id) {
			return true, nil
		}
		b, err := o.readOrigin(ctx, metaKey)
		// The ingesters of a new tenant upload their first blocks concurrently, and any of them can be delayed.
		// A compaction needs a manifest, so even a fresh output proves a loss.
		isServed := b.FromIngester() && b.MinTime > o.now().Add(-servedByIngesters).UnixMilli()
		return isServed || fresh && !b.FromCompactor(), err
	})
	if err == nil && !id.IsZero() {
		d.next.Lost = MergeLostRange(d.next.Lost, LostRange{MaxTime: d.at, Reason: UnlistedBlockReason})
	}
	return err
}

// readOrigin returns the MinTime and the Writer of a block. They are zero if its meta.json is invalid.
func (o *Owner) readOrigin(ctx context.Context, metaKey string) (Block, error) {
	body, err := o.bkt.Get(ctx, metaKey)
	if errors.Is(err, bucket.ErrNotFound) || errors.Is(err, bucket.ErrChecksum) {
		return Block{}, nil
	}
	if err != nil {
		return Block{}, err
	}
	data, err := io.ReadAll(io.LimitReader(body, maxObjectBytes))
	if err = errors.Join(err, body.Close()); err != nil && !errors.Is(err, bucket.ErrChecksum) {
		return Block{}, err
	}

	var meta struct { // Package block, which defines the file, imports this package.
		MinTime int64 `json:"minTime"`
		Duramen struct {
			Writer string `json:"writer"`
		} `json:"duramen"`
	}
	var b Block
	if err == nil && json.Unmarshal(data, &meta) == nil {
		b.MinTime, b.Writer = meta.MinTime, meta.Duramen.Writer
	}
	return b, nil
}
