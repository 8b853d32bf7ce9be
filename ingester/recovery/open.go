// Package recovery opens the Prometheus TSDB of one tenant without losing data that is still readable.
// Before Prometheus sees the directory, Open quarantines unreadable blocks and repairs the write-ahead
// logs with package wal. It reports everything that may have been lost, and leaves the reaction to the
// caller. See ../docs/disk.md for the files and the failure cases.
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

	"github.com/duramendb/duramen/ingester/tsdbmetrics"
	"github.com/duramendb/duramen/ingester/wal"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/fsutil"
)

// openMarkName is a file that exists while a TSDB is open; found at an open, it tells an unclean stop.
const openMarkName = "duramen.open"

// Options configure Open.
type Options struct {
	// Dir is the tenant's folder; it is created when missing.
	Dir string
	// TSDB are the options for Prometheus's Open.
	TSDB *tsdb.Options
	Log  *slog.Logger
	// SyncFailed is set when wal.Syncer named the tenant to onError: the newest segments are written anew.
	SyncFailed bool
}

// Result is an open TSDB and what was found while opening it. The caller closes DB.
type Result struct {
	DB *tsdb.DB
	// Epoch is random, never zero and another one at each open: series references live no longer than it.
	Epoch uint64
	// Registry is private to this open; Prometheus's counters of this tenant are read from it.
	Registry *prometheus.Registry
	// Exemplars is set when the logs hold some. Otherwise DB has no ring for them, whatever the options say.
	Exemplars bool
	Report    Report
}

// Report says what Open found in a tenant's folder and what it did about it.
type Report struct {
	// Unclean is set when the last use of the folder did not end with MarkClean: a kill, a crash or a power cut.
	Unclean bool
	// TornTails are logs whose last record was incomplete, as a kill leaves them. Nothing acknowledged was in it.
	TornTails []wal.Damage
	// LostWAL is damage that no kill explains. Acknowledged samples may be gone: the replica is like one with a lost disk
	// until an operator removes the folder named in Backup. It includes damage found by earlier opens and not yet removed.
	LostWAL []wal.Damage
	// Quarantined are all blocks set aside, by this open or an earlier one. A query over their range must fail by name
	// unless the manifest lists the block.
	Quarantined []QuarantinedBlock
}

// Damaged reports whether an operator has something to look at.
func (r *Report) Damaged() bool { return len(r.LostWAL) > 0 || len(r.Quarantined) > 0 }

// Open brings a tenant's folder into a state that Prometheus does not have to repair, opens it and reports what was
// found.
//
// Prometheus repairs a log by deleting all that follows the first record it cannot read, and a torn end is such a record.
// It then runs without the log of out-of-order samples, which it did not get to replay and deletes at the next
// compaction. It repairs a torn checkpoint by deleting the log. So nothing is left for it to repair: the scan finds
// what it would stumble over, and the repair takes out just that. See docs/disk.md.
//
// ctx is asked between steps; replay itself cannot be stopped.
func Open(ctx context.Context, o Options) (*Result, error) {
	t := &Result{Epoch: rand.Uint64() | 1}
	if err := t.open(ctx, o); err != nil {
		return nil, fmt.Errorf("open tsdb %s: %w", o.Dir, err)
	}
	return t, nil
}

func (t *Result) open(ctx context.Context, o Options) error {
	if err := os.MkdirAll(o.Dir, 0o777); err != nil {
		return err
	}
	if t.Report.Unclean = IsUnclean(o.Dir); !t.Report.Unclean {
		mark := filepath.Join(o.Dir, openMarkName)
		if err := fsutil.WriteFile(mark, []byte("This folder is in use, or was when its process ended.\n")); err != nil {
			return err
		}
	}
	deep := t.Report.Unclean || o.SyncFailed
	if err := quarantineBadBlocks(ctx, o.Dir, o.TSDB.MaxBlockDuration, deep, o.Log); err != nil {
		return err
	}
	logs, err := wal.Repair(ctx, o.Dir, wal.RepairOptions{Deep: deep, SyncFailed: o.SyncFailed, Log: o.Log})
	if err != nil {
		return err
	}
	t.Exemplars = logs.HasExemplars
	if err := t.replay(ctx, o, logs); err != nil {
		return err
	}
	t.Report.TornTails, t.Report.LostWAL = logs.TornTails, logs.Lost
	if err := t.finish(o, logs.Backup); err != nil {
		return errors.Join(err, t.DB.Close())
	}
	return nil
}

// replay opens Prometheus's TSDB. Should Prometheus find something to repair all the same, the logs as found are kept, and the
// TSDB is opened once more, because after a repair the log of out-of-order samples was not replayed.
func (t *Result) replay(ctx context.Context, o Options, logs *wal.Result) error {
	options := *o.TSDB
	if !t.Exemplars {
		options.MaxExemplars = 0 // most tenants have none: the first that arrives makes the ring
	}
	for attempt := 1; ; attempt++ {
		if err := ctx.Err(); err != nil {
			return err
		}
		t.Registry = prometheus.NewRegistry()
		var err error
		if t.DB, err = tsdb.Open(o.Dir, o.Log, t.Registry, &options, nil); err != nil {
			return err
		}
		repairs, err := tsdbmetrics.Find(t.Registry, prometheus.NewCounter(prometheus.CounterOpts{
			Name: "prometheus_tsdb_wal_corruptions_total", Help: "Total number of WAL corruptions.",
		}))
		switch {
		case err != nil:
		case tsdbmetrics.Value(repairs, &dto.Metric{}) == 0:
			return nil
		case attempt > 1:
			err = errkind.New(errkind.Corrupt, "write log does not replay after a repair")
		default:
			err = logs.RecordLoss(wal.Damage{
				Log: wal.DirName, Reason: "replay repaired the log by deleting what it could not read",
			})
		}
		if err = errors.Join(err, t.DB.Close()); err != nil {
			return err
		}
		if logs.Backup, err = wal.NewBackup(o.Dir); err != nil {
			return err
		}
	}
}

// finish checks that no block was left out, makes all of it durable and drops the linked logs unless they are kept. Samples of
// before a kill may be in the kernel's memory only, and a sender that repeats them is told that they are held.
func (t *Result) finish(o Options, backup string) error {
	missing, err := BlockDirs(o.Dir)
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
	if err := wal.SyncVolume(o.Dir); err != nil {
		return err
	}
	return wal.ReleaseBackup(backup)
}

// MarkClean records durably that the TSDB in dir was closed in order, after all of its writes succeeded. Call it
// after a Close that returned nil, and never after a write or sync of this open failed.
func MarkClean(dir string) error {
	if err := fsutil.Remove(filepath.Join(dir, openMarkName)); err != nil {
		return fmt.Errorf("mark %s as closed: %w", dir, err)
	}
	return nil
}

// IsUnclean reports whether the TSDB in dir was opened and MarkClean has not been called since.
func IsUnclean(dir string) bool { return fsutil.Exists(filepath.Join(dir, openMarkName)) }
