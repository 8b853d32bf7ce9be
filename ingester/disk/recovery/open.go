// Package recovery opens the Prometheus TSDB of one tenant without losing data that is still
// readable. Before Prometheus reads the directory, Open quarantines unreadable blocks and repairs
// the write-ahead logs with package wal. Open reports all data that may be lost, and leaves the
// reaction to the caller. MarkClean records a clean shutdown, which lets the next Open skip the
// expensive checks. WriteSnapshot also lets it skip the WAL replay.
package recovery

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

	"github.com/duramendb/duramen/ingester/disk/wal"
	"github.com/duramendb/duramen/ingester/head/tsdbmetrics"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/fsutil"
)

// openMarkerName is a file that exists while a TSDB is open. If Open finds it, the previous
// shutdown was unclean.
const openMarkerName = "duramen.open"

// Options configure Open.
type Options struct {
	// Dir is the tenant's directory. Open creates it if necessary.
	Dir string
	// TSDB holds the options for tsdb.Open.
	TSDB *tsdb.Options
	Log  *slog.Logger
	// SyncFailed must be set if a wal.Syncer has reported a failed sync for the tenant. Open then
	// rewrites the newest WAL segments.
	SyncFailed bool
	// DeferOutOfOrder omits the out-of-order window unless a sample or an exemplar in the logs may need it. That saves
	// the memory and the files of the out-of-order WAL until the caller sets the window with DB.ApplyConfig.
	DeferOutOfOrder bool
	// Snapshot is the result of WriteSnapshot at the end of the directory's previous use. If it is
	// empty, Open replays the WAL.
	Snapshot string
}

// Result holds the TSDB that Open has opened, and a report of any corruption found while opening
// it. The caller must pass DB to Close.
type Result struct {
	DB *tsdb.DB
	// Epoch is a random, non-zero number that identifies this open. Series references are valid
	// only within one epoch.
	Epoch uint64
	// Registry holds the Prometheus metrics of DB, and no other metrics.
	Registry *prometheus.Registry
	// MaxExemplars is the capacity of the exemplar storage of DB. It is at most 1 if the WAL has no exemplars.
	MaxExemplars int64
	// OutOfOrder is false if DB was opened without its out-of-order window. See Options.DeferOutOfOrder.
	OutOfOrder bool
	// SnapshotErr is the reason why the snapshot in Options.Snapshot was not used, or nil.
	SnapshotErr error
	Report      Report
}

// Report describes the corruption that Open found in a tenant's directory.
type Report struct {
	// Unclean is true if the previous use of the directory did not end with MarkClean, for example
	// because of a crash or a power failure.
	Unclean bool
	// TornTails are incomplete records at the end of a log, which are normal after a crash. They
	// held no acknowledged samples.
	TornTails []wal.Corruption
	// LostWAL is WAL corruption that a crash cannot explain, so acknowledged samples may be lost.
	// Queries must not rely on this ingester for these samples until an operator removes the backup
	// of the corrupt WAL. LostWAL includes the findings of earlier opens whose backups still exist.
	LostWAL []wal.Corruption
	// Quarantined lists all blocks in quarantine, including blocks from earlier opens. A query over
	// the time range of such a block must fail, unless the manifest lists the block.
	Quarantined []QuarantinedBlock
}

// HasCorruption reports whether the tenant has a corrupt WAL or a quarantined block. Both need the
// attention of an operator.
func (r *Report) HasCorruption() bool { return len(r.LostWAL) > 0 || len(r.Quarantined) > 0 }

// Open repairs a tenant's directory, opens the TSDB in it, and reports any corruption.
//
// Open repairs the logs itself because Prometheus' own repair loses data. Prometheus deletes all
// records after the first unreadable one, even if that is only a torn tail. It then skips the
// replay of the WBL, and deletes the WBL at the next compaction. If a checkpoint is corrupt, it
// deletes the whole WAL. Open removes only the unreadable records, so that Prometheus finds nothing
// to repair.
//
// Open checks ctx between its steps. The WAL replay itself cannot be canceled.
func Open(ctx context.Context, o Options) (*Result, error) {
	r := &Result{Epoch: rand.Uint64() | 1}
	if err := r.open(ctx, o); err != nil {
		return nil, fmt.Errorf("open tsdb %s: %w", o.Dir, err)
	}
	return r, nil
}

func (r *Result) open(ctx context.Context, o Options) error {
	if err := os.MkdirAll(o.Dir, 0o777); err != nil {
		return err
	}
	if r.Report.Unclean = IsUnclean(o.Dir); !r.Report.Unclean {
		marker := filepath.Join(o.Dir, openMarkerName)
		if err := fsutil.WriteFile(marker,
			[]byte("This folder is in use, or was when its process ended.\n")); err != nil {
			return err
		}
	}

	deep := r.Report.Unclean || o.SyncFailed
	if err := quarantineCorruptBlocks(ctx, o.Dir, o.TSDB.MaxBlockDuration, deep, o.Log); err != nil {
		return err
	}

	repair := wal.RepairOptions{Deep: deep, SyncFailed: o.SyncFailed, Log: o.Log}
	if o.Snapshot != "" {
		repair.Snapshot, r.SnapshotErr = findSnapshot(o, deep)
	}
	if repair.Snapshot == "" {
		if err := RemoveSnapshots(o.Dir); err != nil { // The replay may need the disk space.
			return err
		}
	}
	logs, err := wal.Repair(ctx, o.Dir, repair)
	if err != nil {
		return err
	}
	r.SnapshotErr = errors.Join(r.SnapshotErr, logs.SnapshotErr)

	if err := r.replay(ctx, o, logs); err != nil {
		return err
	}

	r.Report.TornTails, r.Report.LostWAL = logs.TornTails, logs.Lost
	if err := r.finish(o, logs.Backup); err != nil {
		return errors.Join(err, r.DB.Close())
	}
	return nil
}

// replay opens the Prometheus TSDB, which replays the WAL. The caller must have repaired the WAL.
// If Prometheus finds corruption anyway, replay keeps a backup of the WAL and reports the data
// loss.
func (r *Result) replay(ctx context.Context, o Options, logs *wal.Result) error {
	options := *o.TSDB
	if !logs.HasExemplars { // Most tenants have none.
		options.MaxExemplars = min(options.MaxExemplars, 1)
	}
	if r.OutOfOrder = !o.DeferOutOfOrder || logs.HasExemplars || logs.HasOutOfOrder; !r.OutOfOrder {
		options.OutOfOrderTimeWindow = 0
	}
	r.MaxExemplars = options.MaxExemplars

	// Prometheus skips the out-of-order WAL after it has repaired the WAL itself. In that case, the
	// TSDB must be opened a second time.
	for attempt := 1; ; attempt++ {
		if err := ctx.Err(); err != nil {
			return err
		}
		r.Registry = prometheus.NewRegistry()
		options.EnableMemorySnapshotOnShutdown = o.Snapshot != "" && r.SnapshotErr == nil
		var err error
		if r.DB, err = tsdb.Open(o.Dir, slog.New(infoAsDebug{o.Log.Handler()}), r.Registry, &options, nil); err != nil {
			return err
		}
		if options.EnableMemorySnapshotOnShutdown {
			r.SnapshotErr = checkSnapshotLoaded(r.Registry)
		}

		repairs, err := tsdbmetrics.Find(r.Registry, prometheus.NewCounter(prometheus.CounterOpts{
			Name: "prometheus_tsdb_wal_corruptions_total", Help: "Total number of WAL corruptions.",
		}))
		switch {
		case err != nil:
		case tsdbmetrics.Value(repairs, &dto.Metric{}) == 0:
			return nil
		case attempt > 1:
			err = errkind.New(errkind.Corrupt, "WAL replay failed after a repair of the corrupt WAL")
		default:
			r.SnapshotErr = errors.New("the WAL was repaired")
			err = logs.RecordLoss(wal.Corruption{
				Log: wal.DirName, Reason: "Prometheus repaired the WAL during replay and deleted unreadable data",
			})
		}

		if err = errors.Join(err, Close(r.DB)); err != nil {
			return err
		}
		if logs.Backup, err = wal.NewBackup(o.Dir); err != nil {
			return err
		}
	}
}

// finish runs the last steps of opening a TSDB. It checks that every block was loaded, and syncs
// the file system to disk. It then deletes the backup of the WAL, unless the backup holds a
// corruption report.
func (r *Result) finish(o Options, backup string) error {
	missing, err := BlockDirs(o.Dir)
	if err != nil {
		return err
	}
	for _, b := range r.DB.Blocks() {
		delete(missing, b.Meta().ULID)
	}
	for id := range missing {
		return errkind.New(errkind.Corrupt,
			"block %s and %d more blocks passed the integrity check, but the TSDB did not load them",
			id, len(missing)-1)
	}

	if r.Report.Quarantined, err = listQuarantined(o.Dir); err != nil {
		return err
	}
	if err := RemoveSnapshots(o.Dir); err != nil {
		return err
	}
	// Samples written before a crash may exist only in the page cache. They must reach the disk
	// now, because the ingester acknowledges retries of them as duplicates.
	if err := wal.SyncVolume(o.Dir); err != nil {
		return err
	}
	return wal.ReleaseBackup(backup)
}

// MarkClean durably records that the TSDB in dir was shut down cleanly. The caller must call it
// only after DB.Close has succeeded, and only if no write or sync has failed since Open.
func MarkClean(dir string) error {
	if err := fsutil.Remove(filepath.Join(dir, openMarkerName)); err != nil {
		return fmt.Errorf("failed to mark TSDB %s as cleanly closed: %w", dir, err)
	}
	return nil
}

// IsUnclean reports whether the TSDB in dir lacks a clean shutdown, that is, whether MarkClean has
// not been called since the TSDB was last opened.
func IsUnclean(dir string) bool { return fsutil.Exists(filepath.Join(dir, openMarkerName)) }
