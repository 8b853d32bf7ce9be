package diskstate

import (
	"cmp"

	"github.com/duramendb/duramen/ring/record"
)

// BucketWitness stands for the bucket among the storage IDs of the witnesses.
const BucketWitness = ""

// WitnessedRun returns the run ID that this disk holds as a witness of another disk.
func (s *State) WitnessedRun(storageID string) string {
	return cmp.Or(s.Witnessed[storageID], s.Unknown)
}

// ReplaceWitnessedRun stores the run ID of another disk, if WitnessedRun returns expected. It also drops the
// run IDs of released disks, which bounds the map.
func (s *State) ReplaceWitnessedRun(storageID, expected, run string) {
	if s.WitnessedRun(storageID) != expected {
		return
	}
	kept := map[string]string{}
	for _, d := range cmp.Or(s.Record, &record.Record{}).Disks {
		if old, ok := s.Witnessed[d.StorageID]; ok {
			kept[d.StorageID] = old
		}
	}
	kept[storageID] = run
	s.Witnessed = kept
}

func (s *State) forgetWitnessed(nonce string) { s.Witnessed, s.Unknown = nil, nonce }

// Testimony collects the responses of the witnesses to one run. The keys of its maps are storage IDs.
type Testimony struct {
	Run string
	// StoppedRun is the previous run if it has stopped cleanly, or "".
	StoppedRun string
	// replaced holds the run ID that each witness had before this run.
	replaced map[string]string
	stored   map[string]bool
}

// NewTestimony returns a Testimony that only spreads a run ID, and cannot prove a start.
func NewTestimony(run string) Testimony {
	return Testimony{Run: run, replaced: map[string]string{}, stored: map[string]bool{}}
}

// Add records the result of a call to a witness. found is the ID that the witness had, or "" if that is unknown.
// stored is true if the witness has stored the ID of this run.
func (t *Testimony) Add(witness, found string, stored bool) {
	if found != "" && found != t.Run { // After a lost response, the next call finds this run.
		t.replaced[witness] = found
	}
	t.stored[witness] = stored
}

// StoredBy reports whether a witness has stored the run ID.
func (t *Testimony) StoredBy(witness string) bool { return t.stored[witness] }

// Witnesses returns the witnesses of the disks in a zone. The last one is the bucket.
func Witnesses(rec *record.Record, zone string) []record.Disk {
	return append(rec.Witnesses(zone), record.Disk{StorageID: BucketWitness, Instance: "bucket"})
}

// Count evaluates the responses for the witnesses of a zone.
func (t *Testimony) Count(rec *record.Record, zone string) (c Tally) {
	for _, w := range Witnesses(rec, zone) {
		c.Total++
		// Only the bucket can show that a retired witness has not been released and replaced.
		if t.stored[w.StorageID] && (w.Retired == 0 || t.stored[BucketWitness]) {
			c.Stored++
			if t.StoppedRun != "" && t.replaced[w.StorageID] == t.StoppedRun {
				c.Confirmed++
			}
		}
	}
	return c
}

// Suffices reports whether the start may end with the responses that c counts. Until timedOut is true, the
// start waits for missing responses that could still prove it.
func (t *Testimony) Suffices(c Tally, timedOut bool) bool {
	provable := t.StoppedRun != "" && c.Confirmed+c.Total-c.Stored >= record.Majority(c.Total)
	return c.Witnessed() && (c.Proven() || !provable || timedOut)
}

// Tally counts all witnesses, the witnesses that have stored the run ID, and those of them that have confirmed
// the stopped run.
type Tally struct{ Total, Stored, Confirmed int }

// Witnessed reports whether a majority has stored the run ID.
func (c Tally) Witnessed() bool { return c.Stored >= record.Majority(c.Total) }

// Proven reports whether a majority has confirmed that the disk is current.
func (c Tally) Proven() bool { return c.Confirmed >= record.Majority(c.Total) }
