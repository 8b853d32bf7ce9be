// Package wal keeps the write-ahead logs of a Prometheus TSDB durable and replayable. Prometheus
// writes and replays the logs. This package adds two steps that Prometheus does not offer. Repair
// removes only the unreadable parts of the logs before a replay, and Syncer syncs the logs to disk
// after a commit.
//
// A tenant has two logs: the WAL for in-order samples, including its newest checkpoint, and the WBL
// for out-of-order samples. A torn tail is an incomplete record at the end of a log, which is
// normal after a crash.
package wal

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"

	"github.com/prometheus/prometheus/tsdb/fileutil"
	"github.com/prometheus/prometheus/tsdb/wlog"

	"github.com/duramendb/duramen/internal/fsutil"
)

// replayReserve is the extra disk space, in bytes, that a WAL replay needs for new WAL segments and
// a preallocated head chunk file. It does not include the space for the replayed chunks.
const replayReserve = 1 << 20

// RepairOptions configure Repair.
type RepairOptions struct {
	// Deep makes Repair decode every WAL record instead of only verifying checksums. Repair then
	// also keeps Prometheus from reusing the references of series whose series record was lost. It
	// must be set after an unclean shutdown or a failed sync.
	Deep bool
	// SyncFailed makes Repair rewrite the newest segments. It must be set after a Syncer has passed
	// the tenant to SyncerOptions.OnError.
	SyncFailed bool
	// Snapshot is the directory of a head snapshot that the caller intends to load, or empty.
	Snapshot string
	Log      *slog.Logger
}

// Result describes what Repair found in a tenant's write-ahead logs, such as corruption and lost
// data.
type Result struct {
	// Backup is the directory that holds the logs as they were before the repair. The caller must pass
	// it to ReleaseBackup after a successful replay.
	Backup string
	// TornTails are incomplete records at the end of a log. They held no acknowledged samples.
	TornTails []Corruption
	// Lost is the corruption that may have destroyed acknowledged samples. It includes the reports
	// of all permanent backups.
	Lost []Corruption
	// HasExemplars is true if the logs contain exemplars. HasOutOfOrder is true if the out-of-order WAL is not empty.
	HasExemplars, HasOutOfOrder bool
	// SnapshotErr is the reason why RepairOptions.Snapshot must not be loaded, or nil.
	SnapshotErr error

	dir string
	log *slog.Logger
}

// Repair checks and repairs the WAL, the out-of-order WAL and the head chunk files in a tenant's
// directory. Afterwards, Prometheus can replay them without running its own repair. The TSDB must
// be closed.
//
// Repair returns an error if the volume has too little free space for the replay.
func Repair(ctx context.Context, dir string, o RepairOptions) (r *Result, err error) {
	r = &Result{dir: dir, log: o.Log}
	if err := os.RemoveAll(filepath.Join(dir, rewriteDirName)); err != nil {
		return nil, err
	}
	if r.Lost, err = loadBackups(dir); err != nil {
		return nil, err
	}
	if r.Backup, err = NewBackup(dir); err != nil {
		return nil, err
	}

	var history *seriesHistory
	if o.Snapshot != "" {
		history = newSeriesHistory()
	}
	logs, err := scanLogs(ctx, dir, o.Deep, history)
	if err != nil {
		return nil, err
	}
	r.HasExemplars = logs.hasExemplars
	r.HasOutOfOrder = slices.ContainsFunc(logs.segments,
		func(s segmentScan) bool { return s.log == wlog.WblDirName && s.size > 0 })
	torn, lost := logs.classify()
	r.TornTails = torn
	for _, d := range torn {
		o.Log.Warn("truncating torn record at the end of the WAL", "dir", dir, "log", d.Log, "segment", d.Segment,
			"offset", d.Offset, "bytes", d.Bytes, "reason", d.Reason)
	}
	if err := r.RecordLoss(lost...); err != nil {
		return nil, err
	}

	inHeadChunks, err := checkHeadChunks(dir, r.Backup, len(lost) > 0)
	if err != nil {
		return nil, err
	}
	if err := logs.repair(len(lost) > 0, o.SyncFailed); err != nil {
		return nil, err
	}

	// Prometheus panics if it cannot write a head chunk, which would stop all tenants of the
	// process. The replay writes the completed chunks that are missing from chunks_head. Unless the
	// values are random, the chunks take at most a quarter of the size of the logs.
	inUse, err := fileutil.DirSize(filepath.Join(dir, HeadChunksDirName))
	if err == nil {
		err = fsutil.RequireSpace(dir, max(0, logs.size()/4-inUse), replayReserve)
	}
	if err != nil {
		return nil, fmt.Errorf("disk space check before WAL replay failed: %w", err)
	}

	switch {
	case o.Snapshot == "":
	case len(torn)+len(lost) > 0:
		r.SnapshotErr = errors.New("the WAL was repaired")
	case !fsutil.Exists(filepath.Join(dir, HeadChunksDirName)):
		r.SnapshotErr = errors.New("the head chunk files were corrupt or contained out-of-order samples")
	default:
		var inSnapshot uint64
		if inSnapshot, r.SnapshotErr = history.checkSnapshot(o.Snapshot); r.SnapshotErr == nil {
			return r, logs.reserveRefs(inHeadChunks, inSnapshot)
		}
	}

	if !o.Deep {
		return r, nil
	}
	return r, logs.reserveRefs(inHeadChunks, logs.refs.defined)
}

// RecordLoss records WAL corruption that may have destroyed acknowledged samples. It logs each
// corruption, appends it to r.Lost, and keeps a backup of the corrupt WAL for an operator to
// inspect. It does nothing if called without arguments.
func (r *Result) RecordLoss(lost ...Corruption) error {
	if len(lost) == 0 {
		return nil
	}

	for i := range lost {
		d := &lost[i]
		d.Backup = r.Backup
		r.log.Error("WAL corruption detected, acknowledged samples may be lost", "dir", r.dir, "log", d.Log,
			"segment", d.Segment, "offset", d.Offset, "bytes", d.Bytes, "reason", d.Reason, "backup", d.Backup)
	}
	r.Lost = append(r.Lost, lost...)
	return KeepBackup(r.Backup, lost)
}
