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
	"github.com/duramendb/duramen/ring/record"
)

// Names of files in the ring directory.
const (
	stateName   = "disk.json"
	counterName = "counter"
)

// phase is the state of a run.
type phase string

const (
	starting phase = "" // The witnesses have not stored the run ID.
	running  phase = "running"
	stopped  phase = "stopped" // The ingester has synced and closed all files.
)

// state is the content of the state file. A published state is immutable.
type state struct {
	StorageID string `json:"storage_id"`
	// Record is nil before the disk has joined, and after it has left.
	Record *record.Record `json:"record,omitempty"`
	// Generation is the latest record.Disk.Generation that this copy of the disk has created.
	Generation uint64 `json:"generation,omitempty"`
	// Introduced is the epoch of the latest join that the disk has completed.
	Introduced uint64 `json:"introduced,omitempty"`
	// HadPeers is true if another ingester may have held samples of the cluster.
	HadPeers bool `json:"had_peers,omitempty"`

	Run   string `json:"run,omitempty"`
	Phase phase  `json:"phase,omitempty"`
	// Unproven is the reason for an unproven start that is not in the record yet, or "". Losses counts
	// the calls of ReportLoss that it covers.
	Unproven string `json:"unproven,omitempty"`
	Losses   int    `json:"losses,omitempty"`

	// Witnessed maps storage IDs to run IDs. Unknown is the random value that stands for a missing entry.
	// It changes when the map is cleared, so that a delayed request cannot match.
	Witnessed map[string]string `json:"witnessed,omitempty"`
	Unknown   string            `json:"unknown_run,omitempty"`

	// Diverged is set if the bucket has a record that does not descend from Record. endDivergence clears it.
	Diverged bool `json:"diverged,omitempty"`

	self *record.Disk // the entry in Record, or nil
}

func (s *state) forgetWitnessed() { s.Witnessed, s.Unknown = nil, rand.Text() }

func (s *state) becomeUnproven(reason string) {
	s.Unproven = cmp.Or(s.Unproven, reason)
	s.forgetWitnessed()
}

// adopt replaces the record by a newer one. Before the disk has joined, it is not tied to a cluster.
func (s *state) adopt(rec *record.Record) {
	if s.isOlderThan(rec) {
		s.Record = rec
		s.HadPeers = s.HadPeers || len(rec.Disks) > 1
	}
}

func (s *state) isOlderThan(rec *record.Record) bool {
	if s.Record == nil {
		own := rec.Find(s.StorageID)
		return own != nil && !own.Unregistered
	}
	return rec.Cluster == s.Record.Cluster && rec.Epoch > s.Record.Epoch
}

// readable reports whether the stored record describes all that the disk may have lost.
func (s *state) readable() bool {
	return s.self != nil && s.Phase == running && s.Record.Phase == record.Open && s.Unproven == "" &&
		s.self.Generation() == s.Generation && s.self.Abandoned == 0 && !s.Diverged
}

func (s *state) active() bool { return s.readable() && s.Introduced == s.self.Joined }

func (s *state) writable() bool { return s.active() && s.self.Retired == 0 }

// Disk holds the protocol state of the local data directory, and decides whether the ingester may serve a
// request. It is safe for concurrent use.
type Disk struct {
	dir         *datadir.Dir
	bootID      string
	markerPaths marker.Paths
	marker      marker.Marker

	saving sync.Mutex // serializes changes of state
	state  atomic.Pointer[state]

	queueing sync.Mutex
	queued   *stateChanges // nil if no change waits for saving
}

// stateChanges are saved together, because a witness receives the run IDs of a whole zone at once.
type stateChanges struct {
	changes []func(*state)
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

	if s.Phase != running {
		s.forgetWitnessed() // The file may come from a backup.
	} else if err := d.marker.Resume(d.markerPaths, d.bootID+s.Run); err != nil {
		s.Phase = starting
		s.becomeUnproven("the previous run did not stop cleanly, and its marker is invalid: " + err.Error())
	}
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
func readState(dir *datadir.Dir) (*state, error) {
	var s state
	err := fsutil.ReadJSON(filepath.Join(dir.RingDir(), stateName), &s)
	if err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, fsutil.ErrCorrupt) {
		return nil, fmt.Errorf("read the membership state: %w", err)
	}
	if err != nil || s.StorageID != dir.StorageID() || s.Record != nil && s.Record.Validate() != nil {
		s = state{StorageID: dir.StorageID()}
	}
	s.self = s.Record.Find(s.StorageID)
	return &s, nil
}

// Close releases the marker. If synced is true, the ingester must have synced and closed all its files,
// and Close records a clean stop.
func (d *Disk) Close(synced bool) (err error) {
	if synced && d.state.Load().Phase == running {
		if err = d.update(func(s *state) { s.Phase = stopped }); err == nil {
			_ = os.Remove(d.markerPaths.Outside) // A remaining file matches no later run.
		}
	}
	return errors.Join(err, d.marker.Close())
}

// update syncs a change of the state before it takes effect.
func (d *Disk) update(change func(*state)) error {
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
	next.self = next.Record.Find(next.StorageID)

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
	if !d.state.Load().isOlderThan(rec) {
		return nil
	}
	return d.update(func(s *state) { s.adopt(rec) })
}

// Record returns the stored record, or nil. It must not be modified.
func (d *Disk) Record() *record.Record { return d.state.Load().Record }

// ReportLoss makes the disk unproven, because files are corrupt or missing. The ingester serves no
// requests until the record shows that.
func (d *Disk) ReportLoss(reason string) error {
	return d.update(func(s *state) {
		s.becomeUnproven(reason)
		s.Losses++
	})
}

// CheckRead returns the values that a read response must carry: the epoch of the stored record, and the
// generation of the disk. Call it after opening the data. An error has the kind errkind.Unavailable.
func (d *Disk) CheckRead() (epoch, generation uint64, _ error) {
	s := d.state.Load()
	if !s.readable() {
		return 0, 0, errNotActive()
	}
	return s.Record.Epoch, s.Generation, nil
}

// CheckWrite returns an error of the kind errkind.Unavailable unless the ingester may acknowledge a
// write that was routed with the given epoch. A call after the commit is required. It guarantees that
// an upload for a later fence includes the samples.
func (d *Disk) CheckWrite(epoch uint64) error {
	s := d.state.Load()
	if !s.writable() {
		return errNotActive()
	}
	if epoch < s.Record.Fence {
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
