package diskstate

import (
	"cmp"
	"fmt"

	"github.com/duramendb/duramen/ring/record"
)

// Restart adjusts the state that a new process has loaded. If the phase is Running, markerErr is nil if the
// marker proves that only the process has crashed. The run then continues.
func (s *State) Restart(markerErr error, nonce string) {
	if s.Phase != Running {
		s.forgetWitnessed(nonce) // The file may come from a backup.
	} else if markerErr != nil {
		s.Phase = Starting
		s.becomeUnproven("the previous run did not stop cleanly, and its marker is invalid: "+markerErr.Error(), nonce)
	}
}

// BeginRun begins the run with the given random ID. The result collects the responses of the witnesses.
func (s *State) BeginRun(run, nonce string) Testimony {
	t := NewTestimony(run)
	if s.Phase == Stopped {
		t.StoppedRun = s.Run
	} else {
		s.becomeUnproven("the previous start was interrupted, or the state file was lost", nonce)
	}
	s.Run, s.Phase = run, Starting
	return t
}

// Serve ends the start of a run. Testimony.Suffices must be true for c.
func (s *State) Serve(run string, c Tally, nonce string) {
	s.Run, s.Phase = run, Running
	if !c.Proven() {
		s.becomeUnproven(fmt.Sprintf("only %d of %d witnesses confirm that the disk is current", c.Confirmed, c.Total),
			nonce)
	}
}

// BeginFirstRun begins a run without witnesses, after this process has added the disk to rec. registered is
// true if it has used record.Record.Register.
func (s *State) BeginFirstRun(run string, rec *record.Record, registered bool) {
	s.Run, s.Phase = run, Running
	s.adoptGeneration(rec)
	if !registered { // The disk holds no sample that queries need.
		s.Unproven, s.Losses = "", 0
	}
}

// ReportLoss makes the disk unproven, because files are corrupt or missing.
func (s *State) ReportLoss(reason, nonce string) {
	s.becomeUnproven(reason, nonce)
	s.Losses++
}

// AdoptUnprovenStart stores rec, in which this process has marked the disk as unproven. before is the state
// from which it has derived that change.
func (s *State) AdoptUnprovenStart(rec *record.Record, before *State, nonce string) {
	s.adoptGeneration(rec)
	if before.Unproven == "" {
		s.forgetWitnessed(nonce)
	}
	if s.Losses == before.Losses { // A later loss needs another fence.
		s.Unproven, s.Losses = "", 0
	}
}

func (s *State) adoptGeneration(rec *record.Record) {
	s.Adopt(rec)
	s.Generation = rec.Find(s.StorageID).Generation()
}

func (s *State) becomeUnproven(reason, nonce string) {
	s.Unproven = cmp.Or(s.Unproven, reason)
	s.forgetWitnessed(nonce)
}
