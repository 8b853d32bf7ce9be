package repair

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/tsdb"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/blockcheck"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
)

// Manifests updates a tenant's manifest. It is implemented by manifest.Owner.
type Manifests interface {
	RecordLostRange(ctx context.Context, tenantID string, l manifest.LostRange) error
	Swap(ctx context.Context, tenantID string, change manifest.Change) (version uint64, err error)
}

// Commit replaces a corrupt block with the repaired block that Run has written. It takes these
// steps:
//  1. It uploads the repair report, and marks the corrupt block so that other systems do not
//     compact it.
//  2. It records the time ranges of lost samples in the tenant's manifest, so
//     that queries return a warning.
//  3. It replaces the corrupt block in the manifest, or only removes the block if nothing was
//     readable.
//
// The files of the corrupt block are kept for cfg.CorruptBlockRetention.
//
// Commit may be retried after an error. If it returns manifest.ErrConflict, another process has
// already replaced or removed the block. The caller need not clean up, because the unused repaired
// block is deleted automatically.
func Commit(ctx context.Context, cfg Config, bkt bucket.Bucket, manifests Manifests, res *Result) (err error) {
	r := res.Report
	old := r.Block.ULID
	defer func() {
		if err != nil {
			err = fmt.Errorf("failed to replace corrupt block %s: %w", old, err)
		}
	}()

	if !res.OnlyMeta {
		r.KeepUntil = r.WrittenAt + cfg.CorruptBlockRetention.Milliseconds()
	}
	if err := putReport(ctx, bkt, r); err != nil || res.OnlyMeta {
		return err
	}
	if err := writeNoCompactMarks(ctx, bkt, r); err != nil {
		return err
	}
	for _, l := range r.LostRanges() {
		if err := manifests.RecordLostRange(ctx, r.Tenant, l); err != nil {
			return err
		}
	}

	change := manifest.Change{KeepUntil: map[ulid.ULID]int64{old: r.KeepUntil}}
	if res.Empty {
		change.Drop = []ulid.ULID{old}
	} else {
		change.Add, change.Replace = []manifest.Block{res.Block}, []ulid.ULID{old}
	}
	_, err = manifests.Swap(ctx, r.Tenant, change)
	return err
}

func putReport(ctx context.Context, bkt bucket.Bucket, r *Report) error {
	data, err := r.Marshal()
	if err != nil {
		return err
	}
	return errkind.Transient(bkt.Put(ctx, ReportKey(r.Tenant, r.Block.ULID), bytes.NewReader(data), int64(len(data))))
}

// writeNoCompactMarks writes a no-compact mark to both locations that Cortex, Mimir and Thanos
// read. It does not overwrite an existing mark.
func writeNoCompactMarks(ctx context.Context, bkt bucket.Bucket, r *Report) error {
	id := r.Block.ULID
	data, err := json.Marshal(map[string]any{
		// A reason that all of these systems accept.
		"id": id.String(), "version": 1, "no_compact_time": r.WrittenAt / 1000, "reason": "manual",
		"details": "the block is corrupt and was replaced, see " + ReportKey(r.Tenant, id),
	})
	if err != nil {
		return err
	}
	for _, key := range []string{
		block.Key(r.Tenant, id, block.NoCompactMarkName), block.MarkKey(r.Tenant, id, block.NoCompactMarkName),
	} {
		if err := bkt.PutIfAbsent(ctx, key, data); err != nil && !errors.Is(err, bucket.ErrExists) {
			return errkind.Transient(err)
		}
	}
	return nil
}

// RewriteMeta recreates a block's missing meta.json from b, the block's entry in the tenant's manifest.
// It returns true and any write error if it tried to write the file.
//
// It returns false if meta.json exists, or if the block's other files do not have the sizes that b
// implies. In the latter case, the block needs a full repair with [Run].
func RewriteMeta(ctx context.Context, bkt bucket.Bucket, tenant string, b manifest.Block) (bool, error) {
	files, err := blockcheck.InBucket(bkt, tenant, b.ULID).List(ctx)
	if err != nil {
		return false, errkind.Transient(err)
	}

	segments := block.SegmentsOf(files)
	_, hasMeta := files[block.MetaName]
	dataMissing := files[block.IndexName] == 0 || len(segments) != lastSegment(files) ||
		len(segments) == 0 && b.Chunks > 0
	if hasMeta || dataMissing {
		return false, nil
	}
	// SizeBytes covers all objects except the series index. The remainder must be a plausible size
	// for meta.json.
	missing := b.SizeBytes - files[block.IndexName]
	for _, size := range segments {
		missing -= size
	}
	if missing <= 0 || missing > maxMetaBytes(&b, len(files)) {
		return false, nil
	}
	if err := bucket.ConfirmAbsent(ctx, bkt, block.Key(tenant, b.ULID, block.MetaName)); err != nil {
		return false, errkind.Transient(err)
	}
	return true, putMeta(ctx, bkt, tenant, &b, files)
}

// maxMetaBytes returns an upper bound on the size of the block's meta.json. It lists each file of the
// block, and may list each block from which b was compacted twice.
func maxMetaBytes(b *manifest.Block, files int) int64 {
	return 8<<10 + 256*int64(b.SourceCount()+files)
}

// putMeta builds the meta.json of a block from its manifest entry and the sizes of its objects,
// uploads it, and reads it back.
func putMeta(ctx context.Context, bkt bucket.Bucket, tenant string, b *manifest.Block, sizes map[string]int64) error {
	d := block.MetaOptions{
		TSDB:   tsdb.BlockMeta{ULID: b.ULID, MinTime: b.MinTime, MaxTime: b.MaxTime},
		Writer: b.Writer, DeletedThrough: b.DeletedThrough, Labels: b.Labels, Shard: b.Shard,
		Packed: b.Packed, UnpackedBytes: b.UnpackedBytes,
	}
	d.TSDB.Stats = tsdb.BlockStats{NumSeries: b.Series, NumSamples: b.Samples, NumChunks: b.Chunks}
	d.TSDB.Compaction.Level, d.TSDB.Compaction.Sources = b.Level, b.Sources
	if b.OutOfOrder {
		d.TSDB.Compaction.SetOutOfOrder()
	}
	for _, name := range slices.Sorted(maps.Keys(sizes)) {
		if isData(name) {
			d.Files = append(d.Files, block.File{Name: name, SizeBytes: sizes[name]})
		}
	}

	m, err := block.NewMeta(d)
	if err != nil {
		return err
	}
	if b.Writer == "" {
		m.Duramen = nil
	}
	data, err := m.Marshal()
	if err != nil {
		return err
	}

	// Pad the file to the size that the manifest expects, if possible. Trailing whitespace is valid
	// JSON.
	total := int64(len(data))
	for _, f := range m.Thanos.Files {
		total += f.SizeBytes
	}
	if short := b.SizeBytes - total; short > 0 && short < maxMetaBytes(b, len(sizes)) {
		data = append(data, bytes.Repeat([]byte("\n"), int(short))...)
	}

	key := block.Key(tenant, b.ULID, block.MetaName)
	if err := block.Put(ctx, bkt, key, bytes.NewReader(data), int64(len(data))); err != nil {
		return err
	}
	back, err := block.FetchMeta(ctx, bkt, tenant, b.ULID)
	if err != nil {
		return err
	}
	if own := back.ManifestBlock(int64(len(data))); own.Samples != b.Samples || own.Shard != b.Shard {
		return errkind.New(errkind.Unavailable,
			"verification after upload failed: meta.json of block %s differs from the uploaded data", b.ULID)
	}
	return nil
}

func isData(name string) bool {
	_, segment := block.ParseSegmentName(name)
	return segment || name == block.IndexName
}
