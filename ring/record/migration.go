package record

import (
	"errors"
	"fmt"
)

// Reserve replaces all disks by the disk of a deployment that does not follow the protocol, such as a
// single node. No cluster can use the bucket until that deployment registers or is abandoned.
func (r *Record) Reserve(storageID, name string) {
	r.Phase, r.Fence = Reserved, r.Epoch
	r.Factor, r.PreviousFactor, r.FactorFence = 1, 0, 0
	r.Disks = nil
	r.add(Disk{StorageID: storageID, Instance: name, Unregistered: true})
}

// NeedsRegistration reports whether a disk enters the record through Register instead of Join. hasPrevious is
// true if the disk has received samples without a record.
func (r *Record) NeedsRegistration(storageID string, hasPrevious bool) bool {
	// The reservation of another single node must stay.
	return r.Phase != Open && (r.Find(storageID) != nil || hasPrevious && r.Phase != Reserved)
}

// Register adds a disk whose samples were written without a record, and the other disks of its
// previous ring. The record must be empty or not open. Advance opens it after all these disks have
// registered. Only the factor of the first registration applies.
func (r *Record) Register(self Disk, others []Disk, factor int) {
	if r.Phase != Migrating {
		r.Phase, r.Disks = Migrating, nil
		r.Factor, r.PreviousFactor, r.FactorFence = factor, 0, 0
		r.AssumeOneReplica()
	}
	self.Ordinal = max(self.Ordinal, 0)
	for _, d := range append([]Disk{self}, others...) {
		if r.Find(d.StorageID) == nil {
			d.Unregistered = true
			r.add(d)
		}
	}
	r.Find(self.StorageID).Unregistered = false
}

// EndMigration opens a record that is not open, unless a disk has yet to register. It reports whether it has done so.
func (r *Record) EndMigration() bool {
	if r.first(awaitsRegistration) != nil {
		return false
	}
	r.Phase = Open
	r.AssumeOneReplica() // The earlier deployment may have lost replicas unnoticed.
	return true
}

func awaitsRegistration(d Disk) bool { return d.Unregistered && d.Abandoned == 0 }

// CheckOpen returns an error with the operator's options unless the record is open.
func (r *Record) CheckOpen() error {
	switch {
	case r.Phase == Open:
		return nil
	case r.Epoch == 0 && len(r.Disks) == 0:
		return errors.New("this instance has not received the membership record from an ingester")
	default:
		return fmt.Errorf("all data directories that have used the bucket must first start as cluster members "+
			"of this release; %s", r.describeAwaited(awaitsRegistration))
	}
}
