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
	// rewriteDirName holds a segment while it is written anew; a leftover is removed at the next open.
	rewriteDirName = ".duramen-rewrite"

	// rewriteSegmentSize is above any size that a segment can have after decompression, so that one stays one.
	rewriteSegmentSize = 1 << 40
)

// repair makes the logs such that Prometheus replays them without repairing: it cuts off torn tails, writes segments anew
// without their bad stretches, and puts empty files in place of missing segments. It keeps every record that can be read, where
// Prometheus deletes all that follow the first that cannot. A crash before it is durable has it repeated.
//
// Torn tails are cut in place, which needs no room on a full disk, unless keep is set: then the backup, which has hard links,
// must keep the old content. syncFailed has the newest two segments of each log written anew, too: after a failed sync the old
// files look whole while their pages are cached, though the disk may not have them and no further sync would say so.
func (t *tenantLogs) repair(keep, syncFailed bool) error {
	for i, s := range t.segments {
		renew := syncFailed && !s.missing && (i+2 >= len(t.segments) || t.segments[i+2].log != s.log)
		var err error
		switch {
		case len(s.bad) == 0 && !renew:
		case s.missing:
			err = os.WriteFile(s.path, nil, 0o666)
		case len(s.bad) == 1 && s.bad[0].tail && !renew && !keep:
			err = os.Truncate(s.path, s.bad[0].off)
		default:
			err = t.rewrite(s.path)
		}
		if err != nil {
			return fmt.Errorf("repair %s: %w", s.path, err)
		}
	}
	return nil
}

// rewrite replaces a segment by one with its readable records.
func (t *tenantLogs) rewrite(path string) error {
	tmp := filepath.Join(t.dir, rewriteDirName)
	w, err := wlog.NewSize(slog.New(slog.DiscardHandler), nil, tmp, rewriteSegmentSize, compression.None)
	if err != nil {
		return err
	}
	var failure error // of writing; it must not pass for a record that cannot be read
	_, _, err = scanSegment(path, func(rec []byte) error {
		if err := t.refs.read(rec); err != nil {
			return err
		}
		if failure == nil {
			failure = w.Log(rec)
		}
		return nil
	})
	if err := errors.Join(err, failure, w.Close(), SyncVolume(tmp)); err != nil { // Close syncs, and only logs what that returned
		return err
	}
	if err := os.Rename(wlog.SegmentName(tmp, 0), path); err != nil {
		return err
	}
	return os.RemoveAll(tmp)
}

// reserveRefs keeps references that outlived their series from being given to another one. When a power cut takes the
// record that defines a series but leaves samples or head chunks that name it, Prometheus skips those, counts new
// series from the highest reference that is defined, and at the next replay adds the old samples to the new series. A
// record of a series without samples, with a reference above all others, moves the count; the head drops that series at
// the end of its replay.
func (t *tenantLogs) reserveRefs(inHeadChunks uint64) error {
	used := max(t.refs.used, inHeadChunks)
	if used <= t.refs.defined {
		return nil
	}
	dir := filepath.Join(t.dir, DirName)
	w, err := wlog.NewSize(slog.New(slog.DiscardHandler), nil, dir, wlog.DefaultSegmentSize, compression.None)
	if err != nil {
		return err
	}
	var enc record.Encoder
	ref := chunks.HeadSeriesRef(used + 1)
	guard := record.RefSeries{Ref: ref, Labels: labels.FromStrings("__duramen_guard__", fmt.Sprint(ref))}
	if err := errors.Join(w.Log(enc.Series([]record.RefSeries{guard}, nil)), w.Close()); err != nil {
		return fmt.Errorf("guard series references: %w", err)
	}
	return nil
}

// HeadChunksDirName is where Prometheus keeps the head's finished chunks. They are a copy: the logs hold the same samples until a
// block does.
const HeadChunksDirName = "chunks_head"

// checkHeadChunks takes all head chunks away unless Prometheus can use them as they are; replay makes them anew. It returns the
// highest reference of a series in those that stay.
//
// They go when one cannot be read, as a kill may leave the last: replay skips all samples of a series up to its newest chunk,
// so one that is missing before that would be a hole. And they go when any holds out-of-order samples, or the log of such
// samples is not empty. Left in place Prometheus would lose them from sight, and for good at the next compaction, in three
// ways:
//   - The log marks chunks as written while they are in a buffer. After a kill replay writes others at their place, and after
//     another one the mark is believed.
//   - A series that left the head and came back has two references in the log. After a replay it goes on under the first; at the
//     next one the record of the second replaces its out-of-order chunks, while the markers in the log say that they are there.
//   - Once all files of an earlier instance are gone their numbers start again at 1, and new chunks count as compacted already,
//     because their numbers are below those of the last out-of-order compaction.
//
// With keep they stay in the backup: a log that lost a stretch does not hold all that they do.
func checkHeadChunks(tenantDir, backup string, keep bool) (highestSeries uint64, err error) {
	dir := filepath.Join(tenantDir, HeadChunksDirName)
	late, err := fileutil.DirSize(filepath.Join(tenantDir, wlog.WblDirName))
	if err != nil {
		return 0, err
	}
	if late == 0 {
		highestSeries, err = readHeadChunks(dir)
		if err == nil {
			return highestSeries, nil
		}
	}
	gone := filepath.Join(backup, HeadChunksDirName) // file by file a kill could leave a part
	if err := os.Rename(dir, gone); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return 0, err
	}
	if keep {
		return 0, nil
	}
	return 0, os.RemoveAll(gone)
}

// readHeadChunks reads all chunks as Prometheus does. The error is the first fault, or says that a chunk holds out-of-order
// samples.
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
			return errors.New("out-of-order samples")
		}
		return nil
	})
	return highestSeries, err
}
