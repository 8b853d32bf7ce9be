// Package diskstate contains the decisions of one ingester in the membership protocol, as functions without
// clocks, goroutines or I/O. Package ingester/membership supplies their inputs and performs their results, and
// test/protocolmodel checks them. Package ring/record defines the terms, and the rules for changing the record.
//
// A run is the time from a start of the ingester to its next clean stop or reboot. It continues across a
// process crash. Each run has a random ID. The witnesses of a disk store the ID of its latest run. They are
// the bucket and one ingester of each other zone.
//
// [State] is the saved state of a disk, and [State.Next] selects its next step. A [Testimony] decides whether a
// start is proven. A parameter named nonce must be a new random text.
package diskstate

import "github.com/duramendb/duramen/ring/record"

// Phase is the state of a run.
type Phase string

// The phases of a run.
const (
	Starting Phase = "" // The witnesses have not stored the run ID.
	Running  Phase = "running"
	Stopped  Phase = "stopped" // The ingester has synced and closed all files.
)

// State is the content of the state file of a disk. A shared State must not be modified. To change it, call
// the modifying methods on a copy. The ingester must sync a change before it acts on that change.
type State struct {
	StorageID string `json:"storage_id"`
	// Record is nil before the disk has joined, and after it has left.
	Record *record.Record `json:"record,omitempty"`
	// Self is the entry of the disk in Record, or nil. SetRecord updates it.
	Self *record.Disk `json:"-"`
	// Generation is the latest record.Disk.Generation that this copy of the disk has created.
	Generation uint64 `json:"generation,omitempty"`
	// Introduced is the epoch of the latest join that the disk has completed.
	Introduced uint64 `json:"introduced,omitempty"`
	// HadPeers is true if another ingester may have held samples of the cluster.
	HadPeers bool `json:"had_peers,omitempty"`

	Run   string `json:"run,omitempty"`
	Phase Phase  `json:"phase,omitempty"`
	// Unproven is the reason for an unproven start that is not in the record yet, or "". Losses counts
	// the calls of ReportLoss that it covers.
	Unproven string `json:"unproven,omitempty"`
	Losses   int    `json:"losses,omitempty"`

	// Witnessed maps storage IDs to run IDs. Unknown is the random value that stands for a missing entry.
	// It changes when the map is cleared, so that a delayed request cannot match.
	Witnessed map[string]string `json:"witnessed,omitempty"`
	Unknown   string            `json:"unknown_run,omitempty"`

	// Diverged is set if the bucket has a record that does not descend from Record. See EndDivergence.
	Diverged bool `json:"diverged,omitempty"`
}

// SetRecord replaces the record by rec, which may be nil.
func (s *State) SetRecord(rec *record.Record) { s.Record, s.Self = rec, rec.Find(s.StorageID) }

// Adopt replaces the record by a newer one. Before the disk has joined, it is not tied to a cluster.
func (s *State) Adopt(rec *record.Record) {
	if s.IsOlderThan(rec) {
		s.SetRecord(rec)
		s.HadPeers = s.HadPeers || len(rec.Disks) > 1
	}
}

// IsOlderThan reports whether Adopt would accept rec.
func (s *State) IsOlderThan(rec *record.Record) bool {
	if s.Record == nil {
		own := rec.Find(s.StorageID)
		return own != nil && !own.Unregistered
	}
	return rec.Cluster == s.Record.Cluster && rec.Epoch > s.Record.Epoch
}

// Readable reports whether the stored record describes all that the disk may have lost.
func (s *State) Readable() bool {
	return s.Self != nil && s.Phase == Running && s.Record.Phase == record.Open && s.Unproven == "" &&
		s.Self.Generation() == s.Generation && s.Self.Abandoned == 0 && !s.Diverged
}

// Active reports whether the disk is readable and has completed its join.
func (s *State) Active() bool { return s.Readable() && s.Introduced == s.Self.Joined }

// Writable reports whether the disk accepts the writes that are not fenced.
func (s *State) Writable() bool { return s.Active() && s.Self.Retired == 0 }

// Fenced reports whether a writable disk must reject a write that was routed with the given epoch.
func (s *State) Fenced(epoch uint64) bool { return epoch < s.Record.Fence }

// Step is the next action of an ingester on its way to accepting writes.
type Step uint8

// The steps. A step whose name begins with Await cannot proceed until another member changes the record.
const (
	// Done means that the disk is writable, or that it is leaving.
	Done Step = iota
	// Join adds the disk to the record.
	Join
	// BeginFirstRun checks whether the last attempt to join has created the entry. See State.BeginFirstRun.
	BeginFirstRun
	// EndDivergence raises the floor above the samples of the other cluster, and clears Diverged.
	EndDivergence
	// RejectPosition reports that the configuration contradicts the entry.
	RejectPosition
	AwaitOpenRecord
	AwaitRelease
	// ProveStart calls the witnesses. See State.BeginRun.
	ProveStart
	// RecordUnprovenStart creates a fence. See State.AdoptUnprovenStart.
	RecordUnprovenStart
	// Introduce completes the join. See record.Record.CheckIntroduced.
	Introduce
)

// Process holds the inputs of Next that do not outlive the process.
type Process struct {
	// Joining is true from an attempt to join until the step BeginFirstRun.
	Joining bool
	// Leaving is true while the process stops for a scale-down.
	Leaving bool
	// Misplaced is true if the entry has another instance ID or zone than the configuration.
	Misplaced bool
}

// Next returns the step that the ingester must take.
func (s *State) Next(p Process) Step {
	removed := AwaitRelease
	if p.Leaving {
		removed = Done
	}
	switch {
	case s.Self == nil && p.Leaving:
		return Done
	case s.Self == nil:
		return Join
	case p.Joining:
		return BeginFirstRun
	case s.Diverged:
		return EndDivergence
	case p.Misplaced:
		return RejectPosition
	case s.Record.Phase != record.Open:
		return AwaitOpenRecord
	case s.Self.Abandoned != 0:
		return removed
	case s.Phase != Running:
		return ProveStart
	case !s.Readable():
		return RecordUnprovenStart
	case s.Self.Retired != 0:
		return removed
	case !s.Active():
		return Introduce
	default:
		return Done
	}
}
