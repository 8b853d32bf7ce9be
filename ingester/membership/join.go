package membership

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"github.com/duramendb/duramen/internal/migrate"
	"github.com/duramendb/duramen/ring/diskstate"
	"github.com/duramendb/duramen/ring/gossip"
	"github.com/duramendb/duramen/ring/instance"
	"github.com/duramendb/duramen/ring/record"
)

// position returns the entry that the configuration implies for this disk.
func (m *Membership) position() record.Disk {
	return record.Disk{
		StorageID: m.disk.dir.StorageID(), Instance: m.opts.Instance, Zone: m.opts.Zone,
		Ordinal: instance.Ordinal(m.opts.Instance),
	}
}

// checkPosition returns an error if the configuration contradicts the entry of this disk, which may be nil.
func (m *Membership) checkPosition(d *record.Disk) error {
	if d == nil || d.Instance == m.opts.Instance && d.ConfiguredZone() == m.opts.Zone {
		return nil
	}
	return fmt.Errorf("cannot change the instance ID or zone of an ingester in the ring: data directory %s belongs to "+
		"-ring.instance-id=%q and -ring.instance-zone=%q. First start it with these settings, POST "+
		"/ingester/prepare-shutdown, and stop it. If the directory is a copy, use an empty directory instead",
		m.disk.dir.Path(), d.Instance, d.ConfiguredZone())
}

// join adds this disk to the record, and begins its first run.
func (m *Membership) join(ctx context.Context) error {
	latest, err := m.records.refresh(ctx)
	if err != nil {
		return fmt.Errorf("an ingester needs the bucket to join the ring: %w", err)
	}
	if m.firstEpoch == nil {
		m.firstEpoch = &latest.Epoch
	}
	if m.disk.state.Load().Self != nil {
		return nil // An earlier attempt has succeeded, or the state file is missing or outdated.
	}
	if err := m.checkNeighbors(latest); err != nil {
		return err
	}

	change := m.register
	if m.registered = m.registers(latest); !m.registered {
		if change, err = m.prepareJoin(ctx, latest); err != nil {
			return err
		}
	}
	rec, err := m.records.put(ctx, func(next *record.Record) error {
		err := change(next)
		if err == nil {
			m.joining = next.Find(m.disk.dir.StorageID()) // The put can succeed despite an error.
		}
		return err
	})
	if err != nil {
		return err
	}
	return m.beginFirstRun(ctx, rec)
}

// beginFirstRun begins a proven run if this process has added the disk to rec.
func (m *Membership) beginFirstRun(ctx context.Context, rec *record.Record) error {
	run, self := rand.Text(), rec.Find(m.disk.dir.StorageID())
	if self.Generation() != m.joining.Generation() {
		m.joining = nil
		return nil
	}
	if err := m.beginServing(run, func(s *diskstate.State) {
		s.BeginFirstRun(run, rec, m.registered)
		if m.registered {
			m.previous.carryOver(s)
		}
	}); err != nil {
		return err
	}
	m.witnesses.testimony = diskstate.NewTestimony(run)
	m.joining, m.previous = nil, nil
	m.log.Info("disk added to the membership record", "epoch", rec.Epoch, "zone", self.Zone, "ordinal", self.Ordinal)
	return m.records.spread(ctx, rec)
}

// checkNeighbors returns an error if gossip shows that this process is misconfigured.
func (m *Membership) checkNeighbors(latest *record.Record) error {
	if address := m.node.FindDuplicate(); address != "" {
		m.duplicateSeen = time.Now()
		return fmt.Errorf("duplicate instance ID: the process at %s also uses %q; set a different "+
			"-ring.instance-id on one of them", address, m.opts.Instance)
	}
	if latest.Phase == record.Open {
		return nil
	}
	other, err := m.node.ListedCluster()
	if other == "" || latest.Epoch > 0 {
		return err
	}
	// The next start must be able to use the right bucket.
	otherBucket, _ := record.FirstBucket(other)
	if own, _ := m.opts.Bucket.State(); own != otherBucket && !m.disk.dir.HoldsSamples() {
		err = m.disk.dir.SetBucketID("")
	}
	return errors.Join(err, fmt.Errorf("-memberlist.join leads to cluster %s, but the bucket has no record of it; "+
		"correct the join list or the bucket. If that cluster has lost all ingesters, stop its members", other))
}

// prepareJoin returns the change that adds this disk to an open record.
func (m *Membership) prepareJoin(ctx context.Context, latest *record.Record) (func(*record.Record) error, error) {
	reports := m.node.Ring().Reports()
	reached := m.records.exchangePerZone(ctx, func(d record.Disk) bool { return reports[d.StorageID].Active })
	check := func(rec *record.Record) error {
		if err := rec.CheckOpen(); err != nil {
			return err
		}
		if err := m.checkReplaceable(rec.Holder(m.opts.Instance)); err != nil {
			return err
		}
		return rec.CheckReachable(m.opts.Instance, reached, m.node.Ring().Running)
	}
	if err := check(latest); err != nil && latest.Epoch > 0 {
		return nil, err
	}

	// The disk may have the only replica of samples that it received outside of the record.
	floor, err := m.opts.Ingester.UploadAccepted(ctx, false, func(err error) {
		m.node.SetProblem(gossip.ProblemInactive, errors.Join(errUploadsFirst, err))
	})
	return func(next *record.Record) error {
		if next.Find(m.disk.dir.StorageID()) != nil && next.Phase == record.Open {
			return errors.New("an earlier attempt to join has succeeded")
		}
		if err := check(next); err != nil {
			return err
		}
		if floor != 0 {
			next.RaiseFloor(floor)
		}
		return next.Join(m.position(), m.opts.Factor)
	}, err
}

// duplicateWait is long enough for gossip to reveal a process with the same instance ID.
const duplicateWait = 3 * time.Minute

// checkReplaceable returns an error if other, which may be nil, has recently joined with this instance ID. Two
// processes that have not yet seen each other would otherwise replace each other continuously.
func (m *Membership) checkReplaceable(other *record.Disk) error {
	if other == nil || other.Joined <= *m.firstEpoch {
		return nil
	}
	if other.Joined != m.duplicateJoined {
		m.duplicateJoined, m.duplicateSeen = other.Joined, time.Now()
	}
	if time.Since(m.duplicateSeen) >= duplicateWait {
		return nil
	}
	return fmt.Errorf("duplicate instance ID: another disk has joined as %q; stop one of the two processes",
		m.opts.Instance)
}

var errUploadsFirst = errors.New("the ingester uploads its earlier samples before it joins the ring")

// introduce completes the join, once no query can overlook this disk.
func (m *Membership) introduce(ctx context.Context, s *diskstate.State) error {
	joined, reports := s.Self.Joined, m.node.Ring().Reports()
	informed := func(d record.Disk) bool { return reports[d.StorageID].Reveals(joined) }
	if s.Record.CheckIntroduced(joined, informed) != nil {
		m.records.exchangePerZone(ctx, func(d record.Disk) bool { return d.Joined < joined && !informed(d) })
		reports = m.node.Ring().Reports()
	}
	if err := s.Record.CheckIntroduced(joined, informed); err != nil {
		return err
	}

	if err := m.disk.dir.JoinRing(); err != nil {
		return err
	}
	if err := migrate.RemoveLevel1Ring(m.disk.dir.Path()); err != nil {
		return err
	}
	return m.disk.update(func(s *diskstate.State) { s.Introduced = joined })
}
