package membership

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/duramendb/duramen/ring/gossip"
	"github.com/duramendb/duramen/ring/record"
)

// witnessTimeout is how long a start waits for further witnesses that could prove it.
const witnessTimeout = 10 * time.Second

// proveStart begins a new run. It returns an error until a majority of the witnesses has stored its ID.
func (m *Membership) proveStart(ctx context.Context) error {
	if m.testimony.run == "" {
		t := newTestimony(rand.Text(), "")
		if err := m.disk.update(func(s *state) {
			if s.Phase == stopped {
				t.stoppedRun = s.Run
			} else {
				s.becomeUnproven("the previous start was interrupted, or the state file was lost")
			}
			s.Run, s.Phase = t.run, starting
		}); err != nil {
			return err
		}
		m.testimony = t
	}

	t := &m.testimony
	decided := func(c tally) bool { return c.proven() || c.witnessed() && (t.stoppedRun == "" || !c.provable()) }
	c, failures := m.callWitnesses(ctx, decided)
	if c.witnessed() && t.witnessedAt.IsZero() {
		t.witnessedAt = time.Now()
	}
	if !c.witnessed() || !decided(c) && time.Since(t.witnessedAt) < witnessTimeout {
		return awaitWitnesses(c, failures)
	}
	return m.beginServing(t.run, func(s *state) {
		if !c.proven() {
			s.becomeUnproven(fmt.Sprintf("only %d of %d witnesses confirm that the disk is current",
				c.confirmed, c.total))
		}
	})
}

func awaitWitnesses(c tally, failures []string) error {
	return fmt.Errorf("%d of %d witnesses must confirm this start, but these do not respond (%s): %s",
		record.Majority(c.total), c.total, strings.Join(failures, "; "), record.Options)
}

// beginServing saves that a run serves requests, together with the given change.
func (m *Membership) beginServing(run string, change func(*state)) error {
	err := m.disk.marker.Create(m.disk.markerPaths, m.disk.bootID+run)
	if err != nil {
		err = fmt.Errorf("each crash of this ingester will make the other zones upload their samples; set "+
			"-ring.marker-dir to a writable directory: %w", err)
	}
	m.node.SetProblem(gossip.ProblemMarker, err)

	return m.disk.update(func(s *state) {
		s.Run, s.Phase = run, running
		change(s)
	})
}

// recordUnprovenStart marks this disk as unproven in the record.
func (m *Membership) recordUnprovenStart(ctx context.Context) error {
	const needsBucket = "the disk may have lost samples (%s), and the ingester needs the bucket to record that: %w"
	s := m.disk.state.Load()
	reason := cmp.Or(s.Unproven, "another copy of the disk has run since")
	if _, err := m.refresh(ctx); err != nil {
		return fmt.Errorf(needsBucket, reason, err)
	}
	m.testimony = newTestimony(s.Run, "")
	if c, failures := m.callWitnesses(ctx, tally.witnessed); !c.witnessed() {
		return awaitWitnesses(c, failures)
	}

	rec, err := m.put(ctx, func(next *record.Record) error {
		self := next.Find(s.StorageID)
		if self == nil || self.Abandoned != 0 {
			return errors.New("the disk was removed from the ring")
		}
		if m.previous != nil && m.previous.self == nil { // A single node has used the disk in between.
			next.AssumeOneReplica()
		}
		next.MarkUnproven(self, s.Losses > 0, m.sampleHorizon())
		return nil
	})
	if err != nil {
		return fmt.Errorf(needsBucket, reason, err)
	}

	if err := m.disk.update(func(next *state) {
		next.adopt(rec)
		next.Generation = rec.Find(s.StorageID).Generation()
		if s.Unproven == "" {
			next.forgetWitnessed()
		}
		if next.Losses == s.Losses { // A later loss needs another fence.
			next.Unproven, next.Losses = "", 0
		}
	}); err != nil {
		return err
	}
	m.previous = nil
	m.log.Warn("disk is unproven, so queries need the other zones until those have uploaded their samples",
		"reason", reason, "epoch", rec.Epoch)
	return m.spread(ctx, rec)
}
