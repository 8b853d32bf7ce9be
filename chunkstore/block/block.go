// Package block manages Prometheus TSDB blocks in object storage. It defines their object keys and
// their meta.json format. Upload, Verify and Delete operate on one block. BuildSeriesIndex creates
// a block's series index, an extra index file that is laid out for reading from object storage.
//
// The package rejects blocks of an unknown format and never overwrites a complete block. An
// uploaded block becomes visible to queries only after it is added to the tenant's list of blocks;
// see package manifest.
package block

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/internal/errkind"
)

// Names of a block's files, which are the same on disk and in the bucket.
const (
	MetaName   = "meta.json"
	IndexName  = "index"
	chunksName = "chunks"
)

// Names of the marker files with which Thanos, Cortex and Mimir flag a block for deletion or
// exclude it from compaction. A marker is stored in the block's directory and may have a second
// copy at MarkKey.
const (
	DeletionMarkName  = "deletion-mark.json"
	NoCompactMarkName = "no-compact-mark.json"
)

// MarksFolder is the directory below <tenant>/ in which Cortex and Mimir store a second copy of
// each block marker.
const MarksFolder = "markers/"

// MarkKey returns the object key <tenant>/markers/<ulid>-<name>. This key holds a copy of one of
// the block's marker files, such as its deletion mark.
func MarkKey(tenant string, id ulid.ULID, name string) string {
	return fmt.Sprintf("%s/%s%s-%s", tenant, MarksFolder, id, name)
}

// Key returns the key of one object of a block: <tenant>/<ulid>/<name>.
func Key(tenant string, id ulid.ULID, name string) string { return Prefix(tenant, id) + name }

// Prefix returns the common key prefix of a block's objects: <tenant>/<ulid>/.
func Prefix(tenant string, id ulid.ULID) string { return tenant + "/" + id.String() + "/" }

// RollupsFolder is the folder below a tenant's prefix that holds the rollups. Cortex and Thanos ignore it.
const RollupsFolder = "duramen/rollups/"

// RollupPrefix returns the common key prefix of a rollup's objects: <tenant>/duramen/rollups/<ulid>/.
// The objects are a series index and chunk segments, with the same names as in a block.
func RollupPrefix(tenant string, id ulid.ULID) string {
	return tenant + "/" + RollupsFolder + id.String() + "/"
}

// SegmentName returns the name of a block's n-th chunk segment file, such as chunks/000001.
// Segments are numbered from 1.
func SegmentName(n int) string { return fmt.Sprintf("%s/%06d", chunksName, n) }

// ParseKey splits a key created by Key into its parts. ok is false if the key does not belong to a
// block.
func ParseKey(key string) (tenant string, id ulid.ULID, name string, ok bool) {
	tenant, rest, ok := strings.Cut(key, "/")
	folder, name, found := strings.Cut(rest, "/")
	if !ok || !found || tenant == "" || name == "" {
		return "", ulid.ULID{}, "", false
	}
	id, err := ulid.ParseStrict(folder)
	if err != nil || id.String() != folder {
		return "", ulid.ULID{}, "", false
	}
	return tenant, id, name, true
}

// ParseSegmentName returns the 1-based number of a chunk segment file, given its name relative to
// the block directory. The boolean is false if name is not a segment name.
func ParseSegmentName(name string) (int, bool) {
	dir, file := path.Split(name)
	n, err := strconv.ParseUint(file, 10, 31)
	return int(n), err == nil && dir == chunksName+"/" && n > 0 && SegmentName(int(n)) == name
}

// ErrNoMeta indicates that a block has no meta.json, so the block is missing or only partially
// uploaded. The caller should upload the block again.
var ErrNoMeta = errors.New("block has no meta.json")

// ErrIncomplete indicates that an object listed in meta.json is missing or has the wrong size. The
// block must be uploaded again from its source. If no other copy exists, the block is lost.
var ErrIncomplete = errors.New("block is incomplete")

// ErrNoSeriesIndex indicates that a block has no usable series index, the additional file that
// queries use to find series. The file is missing, is corrupt, has an unknown format, or belongs to
// another block. It can be rebuilt from the block's TSDB index.
var ErrNoSeriesIndex = errors.New("block has no series index (the extra index file that Duramen builds for queries)")

// ErrDiffers indicates that the bucket holds a complete block with the same ULID as the local
// block, but with different files, time range or counts. Blocks are immutable, so one of the two
// copies is corrupt. Neither copy is modified, so that an operator can inspect both.
var ErrDiffers = errors.New("the bucket already has a different block with the same ULID")

// FetchMeta reads a block's meta.json from the bucket. It returns ErrNoMeta if the file does not
// exist, an errkind.Corrupt error if the file is invalid, and an errkind.Unavailable error if the
// bucket fails.
func FetchMeta(ctx context.Context, bkt bucket.Bucket, tenantID string, id ulid.ULID) (*Meta, error) {
	m, _, err := fetchMeta(ctx, bkt, tenantID, id)
	if err != nil {
		return nil, fmt.Errorf("block %s: %w", id, err)
	}
	return m, nil
}

// fetchMeta is like FetchMeta but also returns the size of meta.json in bytes.
func fetchMeta(ctx context.Context, bkt bucket.Bucket, tenantID string, id ulid.ULID) (*Meta, int64, error) {
	body, err := bkt.Get(ctx, Key(tenantID, id, MetaName))
	if errors.Is(err, bucket.ErrNotFound) {
		return nil, 0, fmt.Errorf("%w: %w", ErrNoMeta, err)
	}
	if err != nil {
		return nil, 0, errkind.Transient(err)
	}

	data, err := io.ReadAll(io.LimitReader(body, MaxMetaBytes+1))
	if err := errors.Join(err, body.Close()); err != nil {
		return nil, 0, errkind.Transient(err)
	}

	m, err := parseMetaOf(id, data)
	if err != nil {
		// Rule out a truncated download before reporting the object as corrupt.
		return nil, 0, cmp.Or(verifyTransfer(ctx, bkt, Key(tenantID, id, MetaName), int64(len(data))), err)
	}
	return m, int64(len(data)), nil
}

// FetchConfirmedMeta is like FetchMeta, but uses bucket.ReadConfirmed. meta.json has no checksum, so the caller
// must use this function if the result changes a manifest or deletes data.
func FetchConfirmedMeta(ctx context.Context, bkt bucket.Bucket, tenantID string, id ulid.ULID) (m *Meta, _ error) {
	data, err := bucket.ReadConfirmed(ctx, bkt, Key(tenantID, id, MetaName), MaxMetaBytes+1)
	switch {
	case errors.Is(err, bucket.ErrNotFound):
		err = fmt.Errorf("%w: %w", ErrNoMeta, err)
	case err != nil:
		err = errkind.Transient(err)
	default:
		m, err = parseMetaOf(id, data)
	}
	if err != nil {
		return nil, fmt.Errorf("block %s: %w", id, err)
	}
	return m, nil
}

func parseMetaOf(id ulid.ULID, data []byte) (*Meta, error) {
	m, err := ParseMeta(data)
	if err == nil && m.ULID != id {
		err = errkind.New(errkind.Corrupt, "meta.json belongs to block %s, not to the requested block", m.ULID)
	}
	return m, err
}

// Verify checks that every object listed in a block's meta.json exists in the bucket with the
// listed size. If meta.json lists no files, as in blocks from older writers, Verify checks that the
// index and the first chunk segment exist.
//
// Verify returns ErrNoMeta if meta.json is missing, and ErrIncomplete if another object is missing
// or has the wrong size. A bucket failure is an errkind.Unavailable error.
func Verify(ctx context.Context, bkt bucket.Bucket, tenantID string, id ulid.ULID) error {
	m, err := FetchMeta(ctx, bkt, tenantID, id)
	if err != nil {
		return fmt.Errorf("failed to verify the block's files in the bucket: %w", err)
	}

	return m.VerifyFiles(ctx, bkt, tenantID)
}

// VerifyFiles is like Verify for a meta.json that the caller has already read.
func (m *Meta) VerifyFiles(ctx context.Context, bkt bucket.Bucket, tenantID string) error {
	id := m.ULID
	files, complete := m.Files()
	if !complete {
		files = []File{{Name: IndexName, SizeBytes: -1}}
		if m.Stats.NumChunks > 0 {
			files = append(files, File{Name: SegmentName(1), SizeBytes: -1})
		}
	}

	for _, f := range files {
		if err := verifySize(ctx, bkt, Key(tenantID, id, f.Name), f.SizeBytes); err != nil {
			return fmt.Errorf("failed to verify block %s: %w", id, err)
		}
	}
	return nil
}

// verifySize checks that an object exists and has the given size. A negative size matches any size.
func verifySize(ctx context.Context, bkt bucket.Bucket, key string, size int64) error {
	o, err := bkt.Stat(ctx, key)
	if errors.Is(err, bucket.ErrNotFound) {
		return errkind.New(errkind.Corrupt, "%w: %w", ErrIncomplete, err)
	}
	if err != nil {
		return errkind.Transient(err)
	}
	if size >= 0 && o.Size != size {
		return errkind.New(errkind.Corrupt, "%w: object %s has %d bytes, expected %d", ErrIncomplete, key, o.Size, size)
	}
	return nil
}

// Put uploads one object of a block and verifies its stored size. Failures are errkind.Unavailable
// errors.
func Put(ctx context.Context, bkt bucket.Bucket, key string, body io.Reader, size int64) error {
	if err := bkt.Put(ctx, key, body, size); err != nil {
		return errkind.Transient(fmt.Errorf("put %s: %w", key, err))
	}
	return verifyTransfer(ctx, bkt, key, size)
}

// verifyTransfer checks the size of an object that was just uploaded or downloaded. A mismatch
// indicates a failed transfer rather than corruption, so it is reported as a retryable
// errkind.Unavailable error.
func verifyTransfer(ctx context.Context, bkt bucket.Bucket, key string, size int64) error {
	err := verifySize(ctx, bkt, key, size)
	if errors.Is(err, context.Canceled) {
		return err
	}
	return errkind.Wrap(errkind.Unavailable, err)
}

// Delete removes a block from the bucket, including any objects that other programs stored in its
// directory. It deletes meta.json first, so that a partially deleted block never appears complete.
// Delete succeeds if the block does not exist, and the caller should retry it after an error.
func Delete(ctx context.Context, bkt bucket.Bucket, tenantID string, id ulid.ULID) error {
	keys := []string{Key(tenantID, id, MetaName)}
	err := bkt.Delete(ctx, keys...)

	if err == nil {
		err = bkt.List(ctx, Prefix(tenantID, id), true, func(o bucket.Object) error {
			keys = append(keys, o.Key)
			return nil
		})
	}

	if err == nil {
		// Delete chunks last, because package reconcile uses them to recognize a partially deleted
		// block.
		slices.Reverse(keys[1:])
		err = bkt.Delete(ctx, keys[1:]...)
	}
	if err != nil {
		return fmt.Errorf("delete block %s: %w", id, errkind.Transient(err))
	}
	return nil
}

// ReadRange reads len(data) bytes at offset off of an object into data. A short read is an error.
func ReadRange(ctx context.Context, bkt bucket.Bucket, key string, data []byte, off int64) error {
	body, err := bkt.GetRange(ctx, key, off, int64(len(data)))
	if err != nil {
		return err
	}
	n, err := io.ReadFull(body, data)
	if err := errors.Join(err, body.Close()); err != nil {
		return fmt.Errorf("read %s: got %d of %d bytes at offset %d: %w", key, n, len(data), off, err)
	}
	return nil
}
