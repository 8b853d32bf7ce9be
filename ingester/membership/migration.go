package membership

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"

	"github.com/duramendb/duramen/internal/datadir"
	"github.com/duramendb/duramen/internal/migrate"
	"github.com/duramendb/duramen/ring/diskstate"
	"github.com/duramendb/duramen/ring/record"
)

// previousRing describes a deployment that wrote samples without a record: a cluster of release 0.1.0,
// or a single node, for which all fields are zero.
type previousRing struct {
	self    *record.Disk
	others  []record.Disk
	factor  int
	floor   int64
	damaged bool // true if this disk has a known loss
}

// readLegacyRing returns nil unless the directory belongs to an ingester of release 0.1.0 that has joined.
// A disk without a readable ring can still register after another disk has listed it.
func readLegacyRing(dir *datadir.Dir) (*previousRing, error) {
	old, err := migrate.ReadLevel1Ring(dir.Path(), dir.StorageID())
	if old == nil {
		return nil, err
	}
	disk := func(i migrate.Level1Ingester) record.Disk {
		return record.Disk{StorageID: i.StorageID, Instance: i.ID, Zone: i.Zone, Ordinal: i.Ordinal}
	}
	p := &previousRing{self: new(disk(old.Self)), factor: old.Factor, floor: old.Floor, damaged: old.Damaged}
	for _, other := range old.Others {
		p.others = append(p.others, disk(other))
	}
	return p, nil
}

// Migrating reports whether the disk still has the state of release 0.1.0.
func (d *Disk) Migrating() bool { return migrate.HasLevel1Ring(d.dir.Path()) }

// loadPrevious sets m.previous, unless the disk has been in a record.
func (m *Membership) loadPrevious() (err error) {
	if m.disk.state.Load().Generation != 0 {
		return nil
	}
	if m.previous, err = readLegacyRing(m.disk.dir); m.previous == nil {
		if !m.disk.dir.IsInRing() && m.disk.dir.HoldsSamples() {
			m.previous = &previousRing{}
		}
		return err
	}
	if factor := m.previous.factor; factor != 0 && factor != m.opts.Factor {
		return fmt.Errorf("cannot change the replication factor during the upgrade from 0.1.0; start with "+
			"-ring.replication-factor=%d, and then follow docs/how-to/change-replication.md", factor)
	}
	return m.checkPosition(m.previous.self)
}

// registers reports whether this disk enters the record through record.Record.Register.
func (m *Membership) registers(rec *record.Record) bool {
	return rec.NeedsRegistration(m.disk.dir.StorageID(), m.previous != nil)
}

// register adds this disk and the disks of its previous ring to next.
func (m *Membership) register(next *record.Record) error {
	if next.Epoch > 1 && !m.registers(next) {
		return errors.New("the membership record has changed")
	}
	p := cmp.Or(m.previous, &previousRing{})
	next.Register(*cmp.Or(p.self, new(m.position())), p.others, m.opts.Factor)
	next.RaiseFloor(p.floor)
	return nil
}

// carryOver adds the history of a registered disk to its state. p may be nil.
func (p *previousRing) carryOver(s *diskstate.State) {
	if p == nil {
		return
	}
	s.HadPeers = s.HadPeers || p.floor != 0
	if p.damaged {
		s.ReportLoss("release 0.1.0 had detected a loss", rand.Text())
	}
}
