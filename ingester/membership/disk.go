package membership

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"

	"github.com/duramendb/duramen/ingester/membership/marker"
	"github.com/duramendb/duramen/internal/datadir"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/ring/diskstate"
	"github.com/duramendb/duramen/ring/record"
)

// Names of files in the ring directory.
const (
	stateName   = "disk.json"
	counterName = "counter"
)

// Disk holds the protocol state of the local data directory, and decides whether the ingester may serve a
// request. It is safe for concurrent use.
type Disk struct {
	dir         *datadir.Dir
	bootID      string
	markerPaths marker.Paths
	marker      marker.Marker

	saving sync.Mutex // serializes changes of state
	state  atomic.Pointer[diskstate.State]

	queueing sync.Mutex
	queued   *stateChanges // nil if no change waits for saving
}

// stateChanges are saved together, because a witness receives the run IDs of a whole zone at once.
type stateChanges struct {
	changes []func(*diskstate.State)
	save    func() error
}

// OpenDisk loads the state of a data directory. The previous run continues if the marker in markerDir
// proves that only the process has crashed. bootID is "" if it is unknown. The caller must call Close.
func OpenDisk(dir *datadir.Dir, markerDir, bootID string) (*Disk, error) {
	if isInside(markerDir, dir.Path()) {
		return nil, fmt.Errorf("ring.marker_dir is %s, but must be outside of the data directory", markerDir)
	}
	s, err := readState(dir)
	if err != nil {
		return nil, err
	}
	d := &Disk{dir: dir, bootID: cmp.Or(bootID, rand.Text()), markerPaths: marker.Paths{
		Inside:  filepath.Join(dir.RingDir(), counterName),
		Outside: filepath.Join(markerDir, "duramen-"+s.StorageID+".marker"),
	}}

	var markerErr error
	if s.Phase == diskstate.Running {
		markerErr = d.marker.Resume(d.markerPaths, d.bootID+s.Run)
	}
	s.Restart(markerErr, rand.Text())
	d.state.Store(s)
	return d, nil
}

// isInside reports whether path is dir or lies below it. It returns false if either does not exist.
func isInside(path, dir string) bool {
	outer, err := os.Stat(dir)
	for previous := fs.FileInfo(nil); err == nil; path += "/.." {
		var info fs.FileInfo
		if info, err = os.Stat(path); err != nil || os.SameFile(info, previous) {
			break
		}
		if os.SameFile(info, outer) {
			return true
		}
		previous = info
	}
	return false
}

// readState treats a corrupt file as missing. A disk that is in the record then starts unproven.
func readState(dir *datadir.Dir) (*diskstate.State, error) {
	var s diskstate.State
	err := fsutil.ReadJSON(filepath.Join(dir.RingDir(), stateName), &s)
	if err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, fsutil.ErrCorrupt) {
		return nil, fmt.Errorf("read the membership state: %w", err)
	}
	if err != nil || s.StorageID != dir.StorageID() || s.Record != nil && s.Record.Validate() != nil {
		s = diskstate.State{StorageID: dir.StorageID()}
	}
	s.SetRecord(s.Record)
	return &s, nil
}

// Close releases the marker. If synced is true, the ingester must have synced and closed all its files,
// and Close records a clean stop.
func (d *Disk) Close(synced bool) (err error) {
	if synced && d.state.Load().Phase == diskstate.Running {
		if err = d.update(func(s *diskstate.State) { s.Phase = diskstate.Stopped }); err == nil {
			_ = os.Remove(d.markerPaths.Outside) // A remaining file matches no later run.
		}
	}
	return errors.Join(err, d.marker.Close())
}

// update syncs a change of the state before it takes effect.
func (d *Disk) update(change func(*diskstate.State)) error {
	d.queueing.Lock()
	if d.queued == nil {
		d.queued = &stateChanges{save: sync.OnceValue(d.saveQueued)}
	}
	batch := d.queued
	batch.changes = append(batch.changes, change)
	d.queueing.Unlock()
	return batch.save()
}

func (d *Disk) saveQueued() error {
	d.saving.Lock()
	defer d.saving.Unlock()
	d.queueing.Lock()
	changes := d.queued.changes
	d.queued = nil
	d.queueing.Unlock()

	next := *d.state.Load()
	for _, change := range changes {
		change(&next)
	}

	err := os.MkdirAll(d.dir.RingDir(), 0o755)
	if err == nil {
		err = fsutil.WriteJSON(filepath.Join(d.dir.RingDir(), stateName), &next)
	}
	if err == nil {
		err = d.marker.Advance()
	}
	if err != nil {
		return fmt.Errorf("save the membership state: %w", err)
	}
	d.state.Store(&next)
	return nil
}

// store syncs rec if it is newer than the stored record.
func (d *Disk) store(rec *record.Record) error {
	if !d.state.Load().IsOlderThan(rec) {
		return nil
	}
	return d.update(func(s *diskstate.State) { s.Adopt(rec) })
}

// Record returns the stored record, or nil. It must not be modified.
func (d *Disk) Record() *record.Record { return d.state.Load().Record }

// ReportLoss makes the disk unproven, because files are corrupt or missing. The ingester serves no
// requests until the record shows that.
func (d *Disk) ReportLoss(reason string) error {
	return d.update(func(s *diskstate.State) { s.ReportLoss(reason, rand.Text()) })
}

// CheckRead returns the values that a read response must carry: the epoch of the stored record, and the
// generation of the disk. Call it after opening the data. An error has the kind errkind.Unavailable.
func (d *Disk) CheckRead() (epoch, generation uint64, _ error) {
	s := d.state.Load()
	if !s.Readable() {
		return 0, 0, errNotActive()
	}
	return s.Record.Epoch, s.Generation, nil
}

// CheckWrite returns an error of the kind errkind.Unavailable unless the ingester may acknowledge a
// write that was routed with the given epoch. A call after the commit is required. It guarantees that
// an upload for a later fence includes the samples.
func (d *Disk) CheckWrite(epoch uint64) error {
	s := d.state.Load()
	if !s.Writable() {
		return errNotActive()
	}
	if s.Fenced(epoch) {
		return errkind.New(errkind.Unavailable,
			"the distributor's membership record is out of date: it has epoch %d, but writes need %d",
			epoch, s.Record.Fence)
	}
	return nil
}

// Committed must be called between the commit of samples and their acknowledgment.
func (d *Disk) Committed() error { return errkind.Transient(d.marker.Advance()) }

func errNotActive() error {
	return errkind.New(errkind.Unavailable, "the ingester is not an active ring member; see its /ready")
}
