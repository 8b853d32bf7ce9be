package ingester

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/duramendb/duramen/ingester/disk/recovery"
	"github.com/duramendb/duramen/ingester/disk/wal"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/tenant"
)

// matchesDir is a quick check for lost files at startup. It compares the tenant's directory
// with the inventory, a stored list of the expected files, and returns true if all listed blocks
// exist. It always returns false if the inventory lists a WAL, so that the caller opens the TSDB
// for a full check.
func (f *tenantInventory) matchesDir() bool {
	r, err := f.read()
	return err == nil && len(r.Logs) == 0 && fsutil.Exists(f.tenant.dir) && !slices.ContainsFunc(r.Blocks, f.lacksBlock)
}

// lacksBlock reports whether a block is neither in the tenant's directory nor in quarantine.
func (f *tenantInventory) lacksBlock(b inventoryBlock) bool {
	t := f.tenant
	name := b.ULID.String()
	return !fsutil.Exists(filepath.Join(t.dir, name)) &&
		!fsutil.Exists(filepath.Join(t.dir, recovery.QuarantineDirName, name))
}

// check detects WAL segments and blocks that have disappeared from the tenant's local
// directory. Before the TSDB is opened, it compares the directory with a saved list of its expected
// contents. It returns that list, without its snapshot if data was lost.
//
// If a missing block was already uploaded, queries read its time range from the bucket. Any other
// missing data is recorded on disk as lost.
func (f *tenantInventory) check(logID string) (*inventoryRecord, error) {
	t := f.tenant
	r, err := f.read()
	if errors.Is(err, fsutil.ErrCorrupt) {
		return &inventoryRecord{}, t.ing.inventory.reportUnverifiedDisk(err.Error())
	}
	if err != nil {
		return nil, err
	}
	losses, err := f.findLosses(&r, logID)
	if err != nil {
		return nil, err
	}

	floor := r.Floor
	for _, b := range r.Blocks {
		if f.lacksBlock(b) {
			floor = max(floor, b.MaxTime)
		}
	}
	if len(losses) > 0 {
		floor = max(floor, t.ing.now().UnixMilli()) // More blocks may have been uploaded after the record was written.
	}
	if err := t.blocks.RaiseFloor(floor); err != nil {
		return nil, err
	}

	switch {
	case len(losses) > 0:
		r.Snapshot = ""
		if err = f.writeLossReport(losses); err == nil {
			err = f.remove() // A failed open must not report the same loss again.
		}
	case len(r.Logs) > 0 && recovery.IsUnclean(t.dir):
		// After an unclean shutdown, the WAL repair may truncate a torn record that the recorded
		// sizes include.
		for name, end := range r.Logs {
			r.Logs[name] = logPosition{Segment: end.Segment}
		}
		r.Segments = nil
		err = fsutil.WriteJSON(f.path, r)
	}
	return &r, err
}

// findLosses detects lost data by comparing the tenant's directory with r, a saved list of the
// expected files. It reports each WAL that is shorter than recorded, and each block that
// disappeared before it was uploaded.
func (f *tenantInventory) findLosses(r *inventoryRecord, logID string) (losses []wal.Corruption, err error) {
	t := f.tenant
	// The record lags, so a lost log may also have held any sample that was accepted later.
	oldest := min(r.OldestInMemory, r.RecordedAt-(headSpan+t.ing.limits.For(t.id).OutOfOrderTimeWindow).Milliseconds())
	newest := t.ing.now().Add(tenant.MaxFutureTolerance).UnixMilli()

	otherWAL := r.LogID != "" && logID != "" && r.LogID != logID
	for _, name := range slices.Sorted(maps.Keys(r.Logs)) {
		end, err := logEnd(filepath.Join(t.dir, name))
		if err != nil {
			return nil, err
		}
		recorded := r.Logs[name]
		replaced := name == wal.DirName && otherWAL
		if end.before(recorded) || replaced || f.hasShrunkSegment(r, name) {
			losses = append(losses, wal.Corruption{
				Log: name, Segment: recorded.Segment, MinTime: oldest, MaxTime: newest + 1,
				Reason: fmt.Sprintf("directory %s was removed or replaced by an older copy", name),
			})
		}
	}
	for _, b := range r.Blocks {
		if !b.Shipped && f.lacksBlock(b) {
			losses = append(losses, wal.Corruption{
				MinTime: b.MinTime, MaxTime: b.MaxTime,
				Reason: fmt.Sprintf("block %s was removed before it was uploaded", b.ULID),
			})
		}
	}
	return losses, nil
}

// hasShrunkSegment reports whether a segment file in the given WAL directory is smaller than the
// size recorded for it in r. Missing segments are ignored, because a checkpoint may have replaced
// them. The WAL repair code checks for missing segments separately.
func (f *tenantInventory) hasShrunkSegment(r *inventoryRecord, log string) bool {
	t := f.tenant
	for path, size := range r.Segments {
		if filepath.Dir(path) != log {
			continue
		}
		if info, err := os.Stat(filepath.Join(t.dir, path)); err == nil && info.Size() < size {
			return true
		}
	}
	return false
}

// writeLossReport logs lost data and saves a report of it on disk, in a new directory among the
// tenant's WAL backups. Until an operator removes that directory, the ingester reports the loss
// again each time it opens the tenant's TSDB.
func (f *tenantInventory) writeLossReport(losses []wal.Corruption) error {
	t := f.tenant
	backup, err := wal.NewBackup(t.dir)
	if err != nil {
		return err
	}
	for _, loss := range losses {
		t.ing.log.Error("ingester data is missing, acknowledged samples may be lost", "tenant", t.id,
			"reason", loss.Reason, "report", backup)
	}
	return wal.KeepBackup(backup, losses)
}
