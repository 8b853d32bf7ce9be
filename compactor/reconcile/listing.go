package reconcile

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/blockcheck"
	"github.com/duramendb/duramen/chunkstore/extent"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/tenantdeletion"
	"github.com/duramendb/duramen/compactor/repair"
	"github.com/duramendb/duramen/internal/errkind"
)

// listing is the result of one recursive listing of a tenant's directory, grouped by block.
type listing struct {
	dirs    map[ulid.ULID]*blockDir
	rollups blockcheck.RollupObjects
	reports map[ulid.ULID]bucket.Object // Repair reports, by repaired block.
	// hasConversions is true if extent.RecordsFolder has an object.
	hasConversions bool
	// tenantMark is true if the tenant's directory contains a tenant deletion mark, as older Cortex
	// releases write it.
	tenantMark bool
	// hasRecords is true if the directory has a copy of the manifest's deletions and lost ranges.
	hasRecords bool
	// isBlock is true if the directory belongs to no tenant, but is a block at the root of the
	// bucket.
	isBlock bool

	current ulid.ULID // The block directory being listed. Zero between directories.
}

// blockDir describes the objects in a block's directory, and any deletion or no-compact marker
// files for the block. Times come from the object store.
type blockDir struct {
	files  map[string]bucket.Object // Keyed by name. Excludes marks.
	newest time.Time                // Latest modification time in files.

	markedAt     time.Time // Time of the earliest deletion mark, or zero if there is none.
	noCompact    string    // Key of a no-compact mark, or empty if there is none.
	hasLocalMark bool      // True if a mark is inside the block's directory.
	isBlock      bool      // True if there is a mark or an object named like a block file.
}

// fingerprint summarizes the state of a block directory. If it is unchanged between scans, the
// block does not need to be inspected again.
type fingerprint struct {
	meta      bucket.Object
	files     int
	bytes     int64
	noCompact string // A no-compact mark may appear while the block waits to be adopted.
}

func (f *blockDir) fingerprint() fingerprint {
	return fingerprint{f.files[block.MetaName], len(f.files), f.dataBytes(), f.noCompact}
}

// segments returns the number of chunk segment files, and whether they are numbered from 1 without
// gaps.
func (f *blockDir) segments() (n int, contiguous bool) {
	highest := 0
	for name := range f.files {
		if i, ok := block.ParseSegmentName(name); ok {
			n, highest = n+1, max(highest, i)
		}
	}
	return n, n == highest
}

// dataBytes returns the total size of the index and the chunk segments.
func (f *blockDir) dataBytes() (sum int64) {
	for name, o := range f.files {
		if _, isSegment := block.ParseSegmentName(name); isSegment || name == block.IndexName {
			sum += o.Size
		}
	}
	return sum
}

// listBlocks lists the objects under prefix and groups them by block. The prefix must be the
// directory of the tenant or of one block. Marker files under <tenant>/markers/ are included only
// if the whole tenant is listed.
func listBlocks(ctx context.Context, bkt bucket.Bucket, tenantID, prefix string) (*listing, error) {
	l := &listing{
		dirs: map[ulid.ULID]*blockDir{}, rollups: blockcheck.RollupObjects{}, reports: map[ulid.ULID]bucket.Object{},
	}
	err := bkt.List(ctx, prefix, true, func(o bucket.Object) error {
		if o.Key == manifest.RecordsKey(tenantID) {
			l.hasRecords = true
		} else if !l.rollups.Add(tenantID, o) {
			l.add(tenantID, o)
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("list objects under %s: %w", prefix, errkind.Transient(err))
	}
	l.enter(ulid.ULID{})
	return l, nil
}

// enter records that a bucket listing has reached the directory with the given ULID. It forgets the
// previous directory if that contained no block files. This saves memory, because other programs
// may keep millions of ULID-named directories in the bucket.
func (l *listing) enter(id ulid.ULID) {
	if f := l.dirs[l.current]; f != nil && !f.isBlock {
		delete(l.dirs, l.current)
	}
	l.current = id
}

// blockNames lists the file names that identify a bucket directory as a block. A directory with
// chunk segment files also counts as a block.
var blockNames = []string{
	block.MetaName, block.IndexName, block.SeriesIndexName, block.DeletionMarkName, block.NoCompactMarkName,
}

// add records one object from a listing of the tenant's directory in the bucket. Objects that
// belong to no block are ignored, except for the file that marks the tenant for deletion.
func (l *listing) add(tenantID string, o bucket.Object) {
	_, id, name, inFolder := block.ParseKey(o.Key)
	if id != l.current {
		l.enter(id)
	}

	if !inFolder {
		l.hasConversions = l.hasConversions || strings.HasPrefix(o.Key, tenantID+extent.RecordsFolder)
		repaired, err := ulid.ParseStrict(strings.TrimSuffix(path.Base(o.Key), ".json"))
		if err == nil && o.Key == repair.ReportKey(tenantID, repaired) {
			l.reports[repaired] = o
			return
		}

		rest := strings.TrimPrefix(o.Key, tenantID+"/")
		if rest == block.MetaName {
			_, err := ulid.ParseStrict(tenantID)
			l.isBlock = err == nil
		}
		mark, ok := strings.CutPrefix(rest, block.MarksFolder)
		l.tenantMark = l.tenantMark || ok && mark == tenantdeletion.MarkName
		text, kind, _ := strings.Cut(mark, "-")
		if id, err = ulid.ParseStrict(text); !ok || err != nil ||
			kind != block.DeletionMarkName && kind != block.NoCompactMarkName {
			return
		}
		name = kind
	}

	f := l.dir(id)
	_, isSegment := block.ParseSegmentName(name)
	f.isBlock = f.isBlock || isSegment || !inFolder || slices.Contains(blockNames, name)
	switch name {
	case block.DeletionMarkName:
		if f.markedAt.IsZero() || o.LastModified.Before(f.markedAt) {
			f.markedAt = o.LastModified
		}
	case block.NoCompactMarkName:
		f.noCompact = o.Key
	default:
		f.files[name] = o
		if o.LastModified.After(f.newest) {
			f.newest = o.LastModified
		}
		return
	}
	f.hasLocalMark = f.hasLocalMark || inFolder
}

// dir returns the record of the files found in a block's bucket directory. It adds an empty record
// to the listing if the block has none yet.
func (l *listing) dir(id ulid.ULID) *blockDir {
	f := l.dirs[id]
	if f == nil {
		f = &blockDir{files: map[string]bucket.Object{}}
		l.dirs[id] = f
	}
	return f
}

// markDeleted writes deletion marks for a removed block, so that Cortex, Mimir and Thanos stop
// reading it. One mark goes into the block's directory, and one into the markers directory that
// bucket indexes are built from. Existing marks are not overwritten.
func markDeleted(ctx context.Context, bkt bucket.Bucket, tenantID string, r manifest.RemovedBlock) error {
	data, err := json.Marshal(map[string]any{
		"id":            r.ULID.String(),
		"version":       1,
		"details":       "no longer in Duramen's manifest",
		"deletion_time": r.RemovedAt / 1000,
	})
	if err != nil {
		return err
	}
	for _, key := range []string{
		block.Key(tenantID, r.ULID, block.DeletionMarkName), block.MarkKey(tenantID, r.ULID, block.DeletionMarkName),
	} {
		if err := bkt.PutIfAbsent(ctx, key, data); err != nil && !errors.Is(err, bucket.ErrExists) {
			return fmt.Errorf("failed to mark block %s as deleted: %w", r.ULID, errkind.Transient(err))
		}
	}
	return nil
}

// Limits for the marker file that excludes a block from compaction. maxMarkBytes limits how much of the
// file is read. maxReasonBytes limits the length of its "reason" text, which is copied to the tenant's
// manifest.
const (
	maxMarkBytes   = 64 << 10
	maxReasonBytes = 200
)

// noCompactReason reads a block's no-compact marker file from the given key and returns the reason
// why the block must not be compacted. If the file is missing or malformed, it returns a generic
// reason.
func noCompactReason(ctx context.Context, bkt bucket.Bucket, key string) (string, error) {
	reason := "marked by a peer"
	body, err := bkt.Get(ctx, key)
	if errors.Is(err, bucket.ErrNotFound) {
		return reason, nil
	}
	var data []byte
	if err == nil {
		data, err = io.ReadAll(io.LimitReader(body, maxMarkBytes))
		err = errors.Join(err, body.Close())
	}
	if err != nil {
		return "", fmt.Errorf("failed to read the block's no-compact marker file: %w", errkind.Transient(err))
	}

	var m struct{ Reason, Details string }
	_ = json.Unmarshal(data, &m) // A malformed mark still prevents compaction.
	for _, text := range []string{m.Reason, m.Details} {
		if text != "" {
			reason += ": " + text
		}
	}
	// Drop a character that the truncation split.
	return strings.ToValidUTF8(reason[:min(len(reason), maxReasonBytes)], ""), nil
}
