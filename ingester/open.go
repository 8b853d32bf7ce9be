package ingester

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/fileutil"

	"github.com/duramendb/duramen/ingester/tsdbmetrics"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/fsutil"
)

const (
	// openMarkName is a file that exists while a TSDB is open; found at an open, it tells an unclean stop.
	openMarkName = "duramen.open"
	// replayReserve is room for what replay writes besides chunks: new segments and a preallocated head chunk file.
	replayReserve = 1 << 20
)

type openOptions struct {
	// Dir is the tenant's folder; it is created when missing.
	Dir string
	// TSDB are the options for Prometheus's Open.
	TSDB *tsdb.Options
	Log  *slog.Logger
	// SyncFailed is set when walSync named the tenant to onError: the newest segments are written anew.
	SyncFailed bool
}

// openedTSDB is an open TSDB and what was found while opening it. The caller closes DB.
type openedTSDB struct {
	DB *tsdb.DB
	// Epoch is random, never zero and another one at each open: series references live no longer than it.
	Epoch uint64
	// Registry is private to this open; Prometheus's counters of this tenant are read from it.
	Registry *prometheus.Registry
	// Exemplars is set when the logs hold some. Otherwise DB has no ring for them, whatever the options say.
	Exemplars bool
	Report    openReport
}

// openReport says what openTSDB found in a tenant's folder and what it did about it.
type openReport struct {
	// Unclean is set when the last use of the folder did not end with markClean: a kill, a crash or a power cut.
	Unclean bool
	// TornTails are logs whose last record was incomplete, as a kill leaves them. Nothing acknowledged was in it.
	TornTails []logDamage
	// LostWAL is damage that no kill explains. Acknowledged samples may be gone: the replica is like one with a lost disk
	// until an operator removes the folder named in Backup. It includes damage found by earlier opens and not yet removed.
	LostWAL []logDamage
	// Quarantined are all blocks set aside, by this open or an earlier one. A query over their range must fail by name
	// unless the manifest lists the block.
	Quarantined []quarantinedBlock
}

// damaged reports whether an operator has something to look at.
func (r *openReport) damaged() bool { return len(r.LostWAL) > 0 || len(r.Quarantined) > 0 }

// logDamage is one stretch of a write log that cannot be read.
type logDamage struct {
	// Log is the log's folder relative to the tenant's: "wal", "wbl" or "wal/checkpoint.00000012".
	Log string `json:"log"`
	// Segment is the number of the segment file; Offset is where in it the unreadable stretch of Bytes bytes begins.
	Segment int   `json:"segment"`
	Offset  int64 `json:"offset"`
	Bytes   int64 `json:"bytes"`
	// Reason is what the reader said.
	Reason string `json:"reason"`
	// MinTime and MaxTime bound the lost samples if the inventory has detected the loss, and are 0
	// otherwise. They are in milliseconds since the Unix epoch, and MaxTime is exclusive.
	MinTime int64 `json:"min_time,omitempty"`
	MaxTime int64 `json:"max_time,omitempty"`
	// Backup is the folder that keeps the log as it was found; empty for a torn tail.
	Backup string `json:"aside,omitempty"`
}

// openTSDB brings a tenant's folder into a state that Prometheus does not have to repair, opens it and reports what was
// found.
//
// Prometheus repairs a log by deleting all that follows the first record it cannot read, and a torn end is such a record.
// It then runs without the log of out-of-order samples, which it did not get to replay and deletes at the next
// compaction. It repairs a torn checkpoint by deleting the log. So nothing is left for it to repair: the scan finds
// what it would stumble over, and the repair takes out just that. See docs/disk.md.
//
// ctx is asked between steps; replay itself cannot be stopped.
func openTSDB(ctx context.Context, o openOptions) (*openedTSDB, error) {
	t := &openedTSDB{Epoch: rand.Uint64() | 1}
	if err := t.open(ctx, o); err != nil {
		return nil, fmt.Errorf("open tsdb %s: %w", o.Dir, err)
	}
	return t, nil
}

func (t *openedTSDB) open(ctx context.Context, o openOptions) error {
	if err := os.MkdirAll(o.Dir, 0o777); err != nil {
		return err
	}
	mark := filepath.Join(o.Dir, openMarkName)
	if t.Report.Unclean = exists(mark); !t.Report.Unclean {
		if err := fsutil.WriteFile(mark, []byte("This folder is in use, or was when its process ended.\n")); err != nil {
			return err
		}
	}
	deep := t.Report.Unclean || o.SyncFailed
	if err := quarantineBadBlocks(ctx, o.Dir, deep, o.Log); err != nil {
		return err
	}
	backup, err := t.prepareLogs(ctx, o, deep)
	if err != nil {
		return err
	}
	if backup, err = t.replay(ctx, o, backup); err != nil {
		return err
	}
	if err := t.finish(o, backup); err != nil {
		return errors.Join(err, t.DB.Close())
	}
	return nil
}

// prepareLogs scans logs and head chunks and repairs them. It returns the folder that holds the logs as found.
func (t *openedTSDB) prepareLogs(ctx context.Context, o openOptions, deep bool) (backup string, err error) {
	if err := os.RemoveAll(filepath.Join(o.Dir, rewriteDirName)); err != nil {
		return "", err
	}
	if t.Report.LostWAL, err = keptBackups(o.Dir); err != nil {
		return "", err
	}
	if backup, err = backUpLogs(o.Dir); err != nil {
		return "", err
	}
	logs, err := scanLogs(ctx, o.Dir, deep)
	if err != nil {
		return "", err
	}
	t.Exemplars = logs.exemplars
	torn, lost := logs.damages()
	t.Report.TornTails = torn
	for _, d := range torn {
		o.Log.Warn("torn end of WAL truncated", "dir", o.Dir, "log", d.Log, "segment", d.Segment, "offset", d.Offset,
			"bytes", d.Bytes, "reason", d.Reason)
	}
	if err := t.keepBackup(o, backup, lost...); err != nil {
		return "", err
	}
	inHeadChunks, err := checkHeadChunks(o.Dir, backup, len(lost) > 0)
	if err != nil {
		return "", err
	}
	if err := logs.repair(len(lost) > 0, o.SyncFailed); err != nil {
		return "", err
	}
	// Prometheus panics when it cannot write a head chunk, and then no tenant of the process is served. Replay writes the finished
	// chunks that are not in chunks_head, which take a quarter of the log's size at most unless the values are noise.
	inUse, err := fileutil.DirSize(filepath.Join(o.Dir, headChunksDirName))
	if err == nil {
		err = fsutil.RequireSpace(o.Dir, max(0, logs.bytes()/4-inUse), replayReserve)
	}
	if err != nil {
		return "", fmt.Errorf("replay needs space: %w", err)
	}
	if !deep {
		return backup, nil
	}
	return backup, logs.reserveRefs(inHeadChunks)
}

// keepBackup reports damage and keeps the logs as found: a folder with a report is permanent. Without damage it does nothing.
func (t *openedTSDB) keepBackup(o openOptions, backup string, lost ...logDamage) error {
	if len(lost) == 0 {
		return nil
	}
	for i := range lost {
		d := &lost[i]
		d.Backup = backup
		o.Log.Error("WAL damaged: acknowledged samples may be lost", "dir", o.Dir, "log", d.Log,
			"segment", d.Segment, "offset", d.Offset, "bytes", d.Bytes, "reason", d.Reason, "kept", d.Backup)
	}
	t.Report.LostWAL = append(t.Report.LostWAL, lost...)
	return errors.Join(fsutil.WriteJSON(filepath.Join(backup, walBackupReport), lost), syncVolume(backup))
}

// replay opens Prometheus's TSDB. Should Prometheus find something to repair all the same, the logs as found are kept, and the
// TSDB is opened once more, because after a repair the log of out-of-order samples was not replayed.
func (t *openedTSDB) replay(ctx context.Context, o openOptions, backup string) (string, error) {
	options := *o.TSDB
	if !t.Exemplars {
		options.MaxExemplars = 0 // most tenants have none: the first that arrives makes the ring
	}
	for attempt := 1; ; attempt++ {
		if err := ctx.Err(); err != nil {
			return "", err
		}
		t.Registry = prometheus.NewRegistry()
		var err error
		if t.DB, err = tsdb.Open(o.Dir, o.Log, t.Registry, &options, nil); err != nil {
			return "", err
		}
		repairs, err := tsdbmetrics.Find(t.Registry, prometheus.NewCounter(prometheus.CounterOpts{
			Name: "prometheus_tsdb_wal_corruptions_total", Help: "Total number of WAL corruptions.",
		}))
		switch {
		case err != nil:
		case tsdbmetrics.Value(repairs, &dto.Metric{}) == 0:
			return backup, nil
		case attempt > 1:
			err = errkind.New(errkind.Corrupt, "write log does not replay after a repair")
		default:
			err = t.keepBackup(o, backup, logDamage{
				Log: walDirName, Reason: "replay repaired the log by deleting what it could not read",
			})
		}
		if err = errors.Join(err, t.DB.Close()); err != nil {
			return "", err
		}
		if backup, err = backUpLogs(o.Dir); err != nil {
			return "", err
		}
	}
}

// finish checks that no block was left out, makes all of it durable and drops the linked logs unless they are kept. Samples of
// before a kill may be in the kernel's memory only, and a sender that repeats them is told that they are held.
func (t *openedTSDB) finish(o openOptions, backup string) error {
	missing, err := blockDirs(o.Dir)
	if err != nil {
		return err
	}
	for _, b := range t.DB.Blocks() {
		delete(missing, b.Meta().ULID)
	}
	for id := range missing {
		return errkind.New(errkind.Corrupt, "block %s and %d others were checked but not opened", id, len(missing)-1)
	}
	if t.Report.Quarantined, err = quarantined(o.Dir); err != nil {
		return err
	}
	if err := syncVolume(o.Dir); err != nil {
		return err
	}
	if exists(filepath.Join(backup, walBackupReport)) {
		return nil
	}
	return os.RemoveAll(backup)
}

// markClean records durably that the TSDB in dir was closed in order, after all of its writes succeeded. Call it
// after a Close that returned nil, and never after a write or sync of this open failed.
func markClean(dir string) error {
	if err := fsutil.Remove(filepath.Join(dir, openMarkName)); err != nil {
		return fmt.Errorf("mark %s as closed: %w", dir, err)
	}
	return nil
}
