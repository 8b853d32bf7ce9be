package ingester

import (
	"cmp"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/tsdb/wlog"

	"github.com/duramendb/duramen/ingester/disk/wal"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/tenant"
)

// The inventory records which files each tenant's directory must contain. It is stored outside of
// the ingester's directory, so it survives if an operator removes a WAL or a tenant, or restores
// the directory from a backup. A directory that contains less than its record has lost samples. See
// tenantInventory.check.
//
// A record may lag behind the directory, which only delays the detection. It must never be ahead.
// Data is therefore synced before it is recorded, and the record is updated before data is removed
// on purpose.

const (
	inventorySuffix = ".json"
	// maxRefreshes limits how many tenants have their inventory record (the list of files that
	// their directory must contain) rewritten with each periodic WAL sync. It bounds the cost on an
	// ingester with thousands of tenants.
	maxRefreshes = 32
	// logIDName is the name of a file in the WAL directory that holds a unique ID of that
	// directory. The ID reveals whether the WAL was replaced. See inventoryRecord.LogID.
	logIDName = "duramen-id"
)

var errBlockVanished = errors.New("a local block was removed by another program")

// inventoryRecord lists the WAL segments and blocks that a tenant's directory must contain. It is
// stored outside of that directory, so that the ingester can detect deleted or rolled-back data
// when it opens the TSDB. Times are in milliseconds since the Unix epoch.
type inventoryRecord struct {
	// Logs holds the ends of the WAL and the out-of-order WAL, by directory name. It is empty
	// while all samples are in blocks.
	Logs map[string]logPosition `json:"logs,omitempty"`
	// Segments holds the sizes of the log segments, by their path in the tenant's directory. A backup that
	// is unpacked over the directory replaces earlier segments, and leaves the last one in place.
	Segments map[string]int64 `json:"segments,omitempty"`
	// LogID is a unique ID of the WAL directory. Segment numbers restart at 0 when a new WAL is
	// created, so the recorded positions are only meaningful for the directory with this ID.
	LogID string `json:"log_id,omitempty"`
	// OldestInMemory is the lowest timestamp that may not be in a block yet.
	OldestInMemory int64            `json:"oldest_in_memory"`
	Blocks         []inventoryBlock `json:"blocks,omitempty"`
	// Floor is the highest end time of any block that was deleted locally, copied from
	// shipper.State. Samples before it may exist only in the bucket.
	Floor int64 `json:"floor"`
	// Snapshot identifies the head snapshot of a clean shutdown. Every open replaces the record, also
	// in releases without snapshots, so the field always describes the directory's previous use.
	Snapshot string `json:"snapshot,omitempty"`
	// RecordedAt is the time of the last change.
	RecordedAt int64 `json:"recorded_at"`
}

// logPosition is the end of a WAL: the number of its last segment and the size of that segment.
type logPosition struct {
	Segment int   `json:"segment"`
	Bytes   int64 `json:"bytes"`
}

// inventoryBlock is the ID and time range of a local block that a tenant's directory is expected to
// contain. MaxTime is exclusive.
type inventoryBlock struct {
	ULID    ulid.ULID `json:"ulid"`
	MinTime int64     `json:"min_time"`
	MaxTime int64     `json:"max_time"`
	Shipped bool      `json:"shipped"`
}

// sameContent reports whether two records of a tenant's expected files are equal, ignoring the time
// at which they were recorded.
func (r *inventoryRecord) sameContent(other *inventoryRecord) bool {
	return maps.Equal(r.Logs, other.Logs) && maps.Equal(r.Segments, other.Segments) &&
		slices.Equal(r.Blocks, other.Blocks) &&
		r.OldestInMemory == other.OldestInMemory && r.Floor == other.Floor
}

// logBytes returns the size of the recorded log segments.
func (r *inventoryRecord) logBytes() (n int64) {
	for _, size := range r.Segments {
		n += size
	}
	return n
}

func (p logPosition) before(other logPosition) bool {
	return p.Segment < other.Segment || p.Segment == other.Segment && p.Bytes < other.Bytes
}

// logEnd returns the number and size of the last segment of the WAL in dir. The number is -1 if the
// WAL has no segment.
func logEnd(dir string) (logPosition, error) {
	numbers, err := wal.SegmentNumbers(dir)
	if err != nil || len(numbers) == 0 {
		return logPosition{Segment: -1}, err
	}
	last := numbers[len(numbers)-1]
	info, err := os.Stat(wlog.SegmentName(dir, last))
	if err != nil {
		return logPosition{}, err
	}
	return logPosition{Segment: last, Bytes: info.Size()}, nil
}

// logID returns the random ID of a tenant's WAL, which is stored in a file in the WAL directory. If
// the file is missing, logID creates it with a new ID. It does not fsync the file, so the ID may be
// empty after a power failure.
func logID(tenantDir string) (string, error) {
	path := filepath.Join(tenantDir, wal.DirName, logIDName)
	id, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		id = []byte(rand.Text())
		err = os.WriteFile(path, id, 0o666)
		// recovery.Open syncs the file later.
	}
	return string(id), err
}

// inventoryTenants returns the IDs of the tenants that have an inventory record (a list of their
// expected files) in dir. It creates dir if necessary.
func inventoryTenants(dir string) (ids []string, err error) {
	if err := os.MkdirAll(dir, 0o777); err != nil {
		return nil, fmt.Errorf(
			"failed to create the directory for tracking each tenant's WAL segments and blocks: %w", err)
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, fmt.Errorf(
			"failed to read the files that list each tenant's WAL segments and blocks: %w", err)
	}
	for _, e := range entries {
		if id, ok := strings.CutSuffix(e.Name(), inventorySuffix); ok && tenant.ValidateID(id) == nil {
			ids = append(ids, id)
		}
	}
	return ids, nil
}

// tenantInventory reads and writes the inventory record of one tenant, which lists the WAL segments
// and blocks that the tenant's directory must contain. It is safe for concurrent use.
type tenantInventory struct {
	tenant *tenantDB
	path   string

	mu sync.Mutex
	// instance is the open TSDB from which the record is refreshed, or nil.
	instance *tsdbInstance
	// written is the content of the file while instance is set. It is replaced, never modified.
	written *inventoryRecord
}

// read returns the tenant's list of expected files from disk. If the list does not exist, read
// returns an empty record, so that no file counts as missing.
func (f *tenantInventory) read() (r inventoryRecord, err error) {
	if err := fsutil.ReadJSON(f.path, &r); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return inventoryRecord{}, err
	}
	return r, nil
}

// showsAllShipped reports whether the record on disk lists neither a WAL nor a block that awaits its upload.
func (f *tenantInventory) showsAllShipped() bool {
	r, err := f.read()
	unshipped := slices.ContainsFunc(r.Blocks, func(b inventoryBlock) bool { return !b.Shipped })
	return err == nil && len(r.Logs) == 0 && !unshipped
}

// store durably writes r, the list of files that the tenant's directory must contain. It also
// enables periodic updates of that list from the given open TSDB.
func (f *tenantInventory) store(inst *tsdbInstance, r *inventoryRecord) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := os.MkdirAll(filepath.Dir(f.path), 0o777); err != nil {
		return err
	}
	if err := fsutil.WriteJSON(f.path, r); err != nil {
		return err
	}
	f.instance, f.written = inst, r
	return nil
}

// current returns the most recently saved list of the files that the tenant's TSDB directory must
// contain. The list is empty if the TSDB is not open.
func (f *tenantInventory) current() *inventoryRecord {
	f.mu.Lock()
	defer f.mu.Unlock()
	return cmp.Or(f.written, &inventoryRecord{})
}

// detach stops the periodic updates of the saved list of a tenant's TSDB files, which is used to
// detect data loss. It is called before the TSDB is closed, and returns the last saved list.
func (f *tenantInventory) detach() *inventoryRecord {
	f.mu.Lock()
	defer f.mu.Unlock()
	last := cmp.Or(f.written, &inventoryRecord{})
	f.instance, f.written = nil, nil
	return last
}

// prepareRefresh prepares an update of the on-disk list of WAL segments and blocks that the
// tenant's directory must contain. It writes the new list to a temporary file and returns a
// function that renames the file into place. The function is nil if no update is needed.
//
// The caller must sync the volume before it calls the function. Otherwise, after a power failure,
// the list could name WAL data that never reached the disk.
func (f *tenantInventory) prepareRefresh() (replace func() error, err error) {
	f.mu.Lock()
	inst, written := f.instance, f.written
	f.mu.Unlock()
	if inst == nil {
		return nil, nil
	}

	r, vanished := newInventoryRecord(inst, written)
	if vanished {
		inst.tenant.fail(inst, errBlockVanished) // The next open raises the floor or reports the loss.
		return nil, nil
	}
	if !fsutil.Exists(filepath.Join(inst.tenant.dir, wal.DirName, logIDName)) {
		inst.tenant.rescueHead(inst)
		return nil, nil
	}
	if len(written.Logs) > 0 {
		err = f.addLogs(r, written)
	}
	if err != nil || r.sameContent(written) {
		return nil, err
	}

	temp := f.path + ".tmp"
	data, err := json.Marshal(r)
	if err == nil {
		err = os.WriteFile(temp, data, 0o666)
	}
	if err != nil {
		return nil, err
	}
	return func() error {
		f.mu.Lock()
		defer f.mu.Unlock()
		if f.written != written {
			return os.Remove(temp) // A newer record was stored, or the TSDB was closed.
		}
		if err := os.Rename(temp, f.path); err != nil {
			return err
		}
		f.written = r
		return nil
	}, nil
}

// newInventoryRecord returns a list of the blocks that the tenant's directory must contain, so that
// data loss can be detected later. The caller adds the WAL segments with addLogs. The second result
// is true if a block in the previous list has disappeared unexpectedly.
func newInventoryRecord(inst *tsdbInstance, previous *inventoryRecord) (r *inventoryRecord, vanished bool) {
	r = &inventoryRecord{
		LogID:          inst.logID,
		OldestInMemory: inst.oldestInMemory(), // Read the head before the blocks. See oldestUnshipped.
		Floor:          inst.blocks.Deleted().Floor,
		RecordedAt:     inst.tenant.ing.now().UnixMilli(),
	}
	if inst.db.Head().NumSeries() == 0 {
		r.OldestInMemory = everythingShipped // An empty head reports the end of the last block.
	}
	for _, b := range inst.db.Blocks() {
		meta := b.Meta()
		_, listed := inst.blocks.ListedVersion(meta.ULID)
		shipped := listed || slices.Contains(inst.blocksAtOpen,
			inventoryBlock{meta.ULID, meta.MinTime, meta.MaxTime, true})
		r.Blocks = append(r.Blocks, inventoryBlock{meta.ULID, meta.MinTime, meta.MaxTime, shipped})
	}

	// Keep a block that has disappeared although retention did not delete it, so that the next open
	// of the TSDB detects the loss.
	for _, old := range previous.Blocks {
		present := slices.ContainsFunc(r.Blocks, func(b inventoryBlock) bool { return b.ULID == old.ULID })
		if !present && !inst.blocks.WasReleased(old.ULID) {
			r.Blocks, vanished = append(r.Blocks, old), true
		}
	}
	return r, vanished
}

// addLogs records in r the names and sizes of the tenant's WAL segments, including the out-of-order
// WAL. When the TSDB is next opened, the record is used to detect missing or truncated segments.
func (f *tenantInventory) addLogs(r, previous *inventoryRecord) (err error) {
	if r.Logs, err = f.logEnds(previous.Logs); err != nil {
		return err
	}
	r.Segments = map[string]int64{}
	for name := range r.Logs {
		numbers, err := wal.SegmentNumbers(filepath.Join(f.tenant.dir, name))
		if err != nil {
			return err
		}
		for _, number := range numbers {
			path := wlog.SegmentName(name, number)
			// A checkpoint may have removed it.
			if info, err := os.Stat(filepath.Join(f.tenant.dir, path)); err == nil {
				// A recorded size never decreases, so that the truncation of a segment remains
				// detectable.
				r.Segments[path] = max(info.Size(), previous.Segments[path])
			}
		}
	}
	return nil
}

// logEnds returns the end positions of the tenant's WAL and out-of-order WAL, keyed by directory
// name. A position never moves back from its previous value in the "recorded" argument. The
// ingester can thus detect a removed or truncated log when it next opens the TSDB.
func (f *tenantInventory) logEnds(recorded map[string]logPosition) (map[string]logPosition, error) {
	ends := map[string]logPosition{}
	maps.Copy(ends, recorded)
	for _, name := range []string{wal.DirName, wlog.WblDirName} {
		end, err := logEnd(filepath.Join(f.tenant.dir, name))
		if err != nil {
			return nil, fmt.Errorf("failed to find the last segment of WAL directory %s: %w", name, err)
		}
		if end.Segment >= 0 && !end.before(ends[name]) {
			ends[name] = end
		}
	}
	return ends, nil
}

// recordOpen writes the inventory record (the list of expected WAL segments and blocks) of a TSDB
// that was just opened and synced.
func (f *tenantInventory) recordOpen(inst *tsdbInstance) (err error) {
	r, _ := newInventoryRecord(inst, &inventoryRecord{})
	if inst.appender.logsRecorded = r.OldestInMemory != everythingShipped; inst.appender.logsRecorded {
		if err = f.addLogs(r, &inventoryRecord{}); err != nil {
			return err
		}
	}

	existed := fsutil.Exists(f.path)
	if err := f.store(inst, r); err != nil || existed {
		return err
	}
	f.tenant.ing.inventory.count(1)
	return nil
}

// recordLogs adds the WAL to the tenant's inventory (the list of expected files), so that a missing
// WAL is reported as data loss from now on. It runs before the first sample enters an empty head.
// The caller must hold appender.mu.
func (f *tenantInventory) recordLogs(inst *tsdbInstance) (err error) {
	r, _ := newInventoryRecord(inst, f.current())
	if r.Logs, err = f.logEnds(map[string]logPosition{wal.DirName: {}}); err != nil {
		return err
	}
	for name, end := range r.Logs {
		// Only the name of the segment is made durable here, so its size must not be recorded.
		r.Logs[name] = logPosition{Segment: end.Segment}
		if err := fsutil.SyncDir(filepath.Join(f.tenant.dir, name)); err != nil {
			return err
		}
	}
	return f.store(inst, r)
}

// finalRecord returns the list of files that the tenant's directory must contain after a clean
// shutdown of its TSDB. If all samples are already in blocks, the list omits the WAL, which can
// then be deleted.
func (f *tenantInventory) finalRecord(inst *tsdbInstance) (r *inventoryRecord, err error) {
	last := f.detach()
	if r, _ = newInventoryRecord(inst, last); r.OldestInMemory != everythingShipped {
		err = f.addLogs(r, last)
	}
	return r, err
}

// logRefreshFailure logs a failure to update the tenant's inventory record (the list of expected
// files). The previous record stays valid, so the caller can continue.
func (f *tenantInventory) logRefreshFailure(err error) {
	if err != nil {
		f.tenant.ing.log.Warn(
			"failed to update the list of local WAL segments and blocks that is used to detect data loss",
			"tenant", f.tenant.id, "err", err)
	}
}

// remove removes the record of a tenant whose TSDB is closed.
func (f *tenantInventory) remove() error {
	if fsutil.Exists(f.path) {
		f.tenant.ing.inventory.count(-1)
	}
	return fsutil.Remove(f.path)
}
