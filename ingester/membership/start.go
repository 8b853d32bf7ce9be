package membership

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/duramendb/duramen/ring/diskstate"
	"github.com/duramendb/duramen/ring/gossip"
	"github.com/duramendb/duramen/ring/record"
)

// witnessTimeout is how long a start waits for further witnesses that could prove it.
const witnessTimeout = 10 * time.Second

// proveStart begins a new run. It returns an error until a majority of the witnesses has stored its ID.
func (m *Membership) proveStart(ctx context.Context) error {
	t := &m.witnesses.testimony
	if t.Run == "" {
		var begun diskstate.Testimony
		if err := m.disk.update(func(s *diskstate.State) { begun = s.BeginRun(rand.Text(), rand.Text()) }); err != nil {
			return err
		}
		*t = begun
	}

	c, failures := m.witnesses.call(ctx, func(c diskstate.Tally) bool { return t.Suffices(c, false) })
	if c.Witnessed() && m.witnessedAt.IsZero() {
		m.witnessedAt = time.Now()
	}
	if !t.Suffices(c, time.Since(m.witnessedAt) >= witnessTimeout) {
		return awaitWitnesses(c, failures)
	}
	return m.beginServing(t.Run, func(s *diskstate.State) { s.Serve(t.Run, c, rand.Text()) })
}

func awaitWitnesses(c diskstate.Tally, failures []string) error {
	return fmt.Errorf("%d of %d witnesses must confirm this start, but these do not respond (%s): %s",
		record.Majority(c.Total), c.Total, strings.Join(failures, "; "), record.Options)
}

// beginServing creates the marker of a run, and then saves the change with which that run serves requests.
func (m *Membership) beginServing(run string, change func(*diskstate.State)) error {
	err := m.disk.marker.Create(m.disk.markerPaths, m.disk.bootID+run)
	if err != nil {
		err = fmt.Errorf("each crash of this ingester will make the other zones upload their samples; set "+
			"-ring.marker-dir to a writable directory: %w", err)
	}
	m.node.SetProblem(gossip.ProblemMarker, err)

	return m.disk.update(change)
}

// recordUnprovenStart marks this disk as unproven in the record.
func (m *Membership) recordUnprovenStart(ctx context.Context) error {
	const needsBucket = "the disk may have lost samples (%s), and the ingester needs the bucket to record that: %w"
	s := m.disk.state.Load()
	reason := cmp.Or(s.Unproven, "another copy of the disk has run since")
	if _, err := m.records.refresh(ctx); err != nil {
		return fmt.Errorf(needsBucket, reason, err)
	}
	m.witnesses.testimony = diskstate.NewTestimony(s.Run)
	if c, failures := m.witnesses.call(ctx, diskstate.Tally.Witnessed); !c.Witnessed() {
		return awaitWitnesses(c, failures)
	}

	rec, err := m.records.put(ctx, func(next *record.Record) error {
		self := next.Find(s.StorageID)
		if self == nil || self.Abandoned != 0 {
			return errors.New("the disk was removed from the ring")
		}
		if m.previous != nil && m.previous.self == nil { // A single node has used the disk in between.
			next.AssumeOneReplica()
		}
		next.MarkUnproven(self, s.Losses > 0, m.records.sampleHorizon())
		return nil
	})
	if err != nil {
		return fmt.Errorf(needsBucket, reason, err)
	}

	if err := m.disk.update(func(next *diskstate.State) { next.AdoptUnprovenStart(rec, s, rand.Text()) }); err != nil {
		return err
	}
	m.previous = nil
	m.log.Warn("disk is unproven, so queries need the other zones until those have uploaded their samples",
		"reason", reason, "epoch", rec.Epoch)
	return m.records.spread(ctx, rec)
}
