package wal

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/prometheus/prometheus/tsdb/fileutil"
	"github.com/prometheus/prometheus/tsdb/record"
	"github.com/prometheus/prometheus/tsdb/wlog"
	"github.com/prometheus/prometheus/util/compression"

	"github.com/duramendb/duramen/internal/fsutil"
)

const (
	// rewriteDirName is the temporary directory for a segment that is being rewritten. The next
	// Repair removes it if a crash leaves it behind.
	rewriteDirName = ".duramen-rewrite"

	// rewriteSegmentSize exceeds the decompressed size of any segment, so that a rewrite never
	// splits a segment into two.
	rewriteSegmentSize = 1 << 40
)

// repair fixes a tenant's write-ahead logs so that Prometheus can replay them. It removes
// incomplete and corrupt records, and creates empty files for missing segments. Unlike Prometheus'
// own repair, it keeps the readable records that follow a corrupt one. An interrupted repair is
// repeated when the TSDB is next opened.
//
// If keepBackup is true, files are replaced instead of modified, because the backup consists of
// hard links to them. If syncFailed is true, the newest two segments of each log are rewritten even
// if they look intact, because they may not have reached the disk.
func (t *tenantLogs) repair(keepBackup, syncFailed bool) error {
	for i, s := range t.segments {
		// After a failed sync, a file looks complete while its pages are cached. The disk may not
		// have the data, and no later sync would report that.
		unsynced := syncFailed && !s.missing && (i+2 >= len(t.segments) || t.segments[i+2].log != s.log)
		forceRewrite := unsynced || s.unsafeMarkers
		var err error
		switch {
		case len(s.corrupt) == 0 && !forceRewrite:
		case s.missing:
			err = os.WriteFile(s.path, nil, 0o666)
		case len(s.corrupt) == 1 && s.corrupt[0].tail && !forceRewrite && !keepBackup:
			// Only the end of the segment is torn. Truncating it in place works even on a full
			// disk.
			err = os.Truncate(s.path, s.corrupt[0].off)
		default:
			err = t.rewrite(s.path)
		}
		if err != nil {
			return fmt.Errorf("repair %s: %w", s.path, err)
		}
	}
	return nil
}

// rewrite atomically replaces a segment with a copy that contains only its readable records. It also
// disables zero markers.
func (t *tenantLogs) rewrite(path string) error {
	tmp := filepath.Join(t.dir, rewriteDirName)
	w, err := wlog.NewSize(slog.New(slog.DiscardHandler), nil, tmp, rewriteSegmentSize, compression.None)
	if err != nil {
		return err
	}

	var writeErr error // A write error must not be mistaken for an unreadable record.
	_, _, err = scanSegment(path, func(rec []byte) error {
		if err := t.refs.read(rec); err != nil {
			return err
		}
		if writeErr == nil {
			writeErr = w.Log(t.refs.disableZeroMarkers(rec))
		}
		return nil
	})

	// Close syncs the file but only logs a sync error, so the volume is synced again.
	if err := errors.Join(err, writeErr, w.Close(), SyncVolume(tmp)); err != nil {
		return err
	}
	if err := os.Rename(wlog.SegmentName(tmp, 0), path); err != nil {
		return err
	}
	return os.RemoveAll(tmp)
}

// reserveRefs prevents Prometheus from reusing a series reference (numeric ID) that old samples
// still carry. That could happen if the series record was lost from the WAL, for example in a power
// failure. The next replay would then add the old samples to an unrelated new series.
//
// inHeadChunks is the highest reference in the head chunk files. loaded is the highest reference of
// the series that Prometheus will load. A snapshot lacks the series that have left the head.
func (t *tenantLogs) reserveRefs(inHeadChunks, loaded uint64) error {
	used := max(t.refs.used, t.refs.defined, inHeadChunks)
	if used <= loaded {
		return nil
	}

	// Write a placeholder series whose reference is above all used references, so that Prometheus
	// assigns only higher ones. The placeholder has no samples, so the head drops it after the
	// replay.
	dir := filepath.Join(t.dir, DirName)
	w, err := wlog.NewSize(slog.New(slog.DiscardHandler), nil, dir, wlog.DefaultSegmentSize, compression.None)
	if err != nil {
		return err
	}

	var enc record.Encoder
	ref := chunks.HeadSeriesRef(used + 1)
	guard := record.RefSeries{Ref: ref, Labels: labels.FromStrings("__duramen_guard__", fmt.Sprint(ref))}
	if err := errors.Join(w.Log(enc.Series([]record.RefSeries{guard}, nil)), w.Close()); err != nil {
		return fmt.Errorf("failed to write a WAL record that prevents reuse of lost series IDs: %w", err)
	}
	return nil
}

// HeadChunksDirName is the directory in which Prometheus stores the completed chunks of the head.
// These chunks are redundant, because the logs hold the same samples until they are in a block.
const HeadChunksDirName = "chunks_head"

// checkHeadChunks verifies that Prometheus can load a tenant's head chunk files without losing
// samples. If so, it returns the highest series reference in the files. If a chunk is unreadable or
// the head has out-of-order samples, it removes the files and returns 0. WAL replay then recreates
// them.
//
// If keepBackup is set, the files are moved to the backup directory instead of being deleted,
// because they may hold samples that a corrupt WAL has lost.
func checkHeadChunks(tenantDir, backup string, keepBackup bool) (highestSeries uint64, err error) {
	dir := filepath.Join(tenantDir, HeadChunksDirName)
	wblSize, err := fileutil.DirSize(filepath.Join(tenantDir, wlog.WblDirName))
	if err != nil {
		return 0, err
	}
	// The files must be removed if any chunk is unreadable, which a crash can cause. Replay skips
	// all samples of a series up to its newest chunk, so a missing earlier chunk would leave a gap.
	//
	// They must also be removed if any chunk holds out-of-order samples, or if the out-of-order WAL
	// (WBL) is not empty. Otherwise Prometheus could hide these samples from queries, and drop them
	// at the next compaction, in three ways:
	//   - The WBL marks a chunk as written while the chunk is still buffered. After a crash, replay
	//     writes other chunks at that position. After a second crash, replay trusts the stale
	//     marker.
	//   - A series that left the head and returned has two references in the log. After a replay,
	//     it continues under the first reference. In the next replay, the record of the second
	//     reference replaces its out-of-order chunks, although the markers in the WBL declare them
	//     present.
	//   - After all earlier files are gone, file numbers restart at 1. New chunks then count as
	//     already compacted, because their numbers are below the numbers of the last out-of-order
	//     compaction.
	if wblSize == 0 {
		highestSeries, err = readHeadChunks(dir)
		if err == nil {
			return highestSeries, nil
		}
	}

	// The rename is atomic. A crash during a file-by-file removal could leave some of the files.
	moved := filepath.Join(backup, HeadChunksDirName)
	if err := os.Rename(dir, moved); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return 0, err
	}
	if keepBackup {
		return 0, nil
	}
	return 0, os.RemoveAll(moved)
}

// readHeadChunks reads all head chunks in dir as Prometheus does, and returns the highest series
// reference. It returns an error if a chunk is corrupt or holds out-of-order samples.
func readHeadChunks(dir string) (highestSeries uint64, err error) {
	defer fsutil.RecoverFault(&err)()
	m, err := chunks.NewChunkDiskMapper(nil, dir, nil, chunks.MinWriteBufferSize, 0)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, m.Close()) }()

	err = m.IterateAllChunks(func(series chunks.HeadSeriesRef, _ chunks.ChunkDiskMapperRef, _, _ int64, _ uint16,
		_ chunkenc.Encoding, outOfOrder bool,
	) error {
		highestSeries = max(highestSeries, uint64(series))
		if outOfOrder {
			return errors.New("head chunk contains out-of-order samples")
		}
		return nil
	})
	return highestSeries, err
}
