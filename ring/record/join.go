package record

import (
	"errors"
	"fmt"
	"math"
)

// Join adds a new disk to an open record, and retires the previous disk of its instance. If d.Ordinal is
// negative, the disk receives a free ordinal. If d.Zone is empty, it receives a virtual zone. The factor
// applies only if the record has no disks.
func (r *Record) Join(d Disk, factor int) error {
	if len(r.Disks) == 0 {
		r.Factor, r.PreviousFactor, r.FactorFence = factor, 0, 0
	}
	if d.Zone == "" && r.WriteFactor() != r.Factor {
		return errors.New("an ingester without ring.instance_zone cannot join while the replication factor changes")
	}
	if previous := r.Holder(d.Instance); previous != nil {
		r.Retire(previous)
		if d.Ordinal < 0 && previous.ConfiguredZone() == d.Zone {
			d.Ordinal = previous.Ordinal
		}
	}

	owners := map[int]string{}
	for _, other := range r.Disks {
		if other.Retired == 0 && other.ConfiguredZone() == d.Zone {
			owners[other.Ordinal] = other.Instance
		}
	}
	if owner := owners[d.Ordinal]; owner != "" {
		return fmt.Errorf("ordinal %d of zone %q belongs to %s; end -ring.instance-id with another number, or "+
			"remove that ingester from the ring", d.Ordinal, d.Zone, owner)
	}
	for d.Ordinal < 0 || owners[d.Ordinal] != "" {
		d.Ordinal++
	}
	r.add(d)
	return nil
}

func (r *Record) add(d Disk) {
	if d.Zone == "" {
		d.Zone, d.Virtual = VirtualZone(d.Ordinal, r.Factor), true
	}
	d.Joined = r.Epoch
	r.Disks = append(r.Disks, d)
}

// CheckReachable returns an error if a new disk of an instance could not complete its join. Queries need each
// disk in the record, so such a disk must stay out. reached holds the storage IDs of the active disks that have
// responded. See NeedsUpload for running.
func (r *Record) CheckReachable(instance string, reached map[string]bool, running func(Disk) bool) error {
	return r.CheckIntroduced(math.MaxUint64, func(d Disk) bool {
		// With 2 zones, the disk that the new disk replaces can be the only one of a required zone.
		replaced := d.Instance == instance && len(r.Witnesses(d.Zone)) == 1
		return reached[d.StorageID] || replaced && len(r.RemovalRisks(d, running)) == 0
	})
}

// CheckIntroduced returns an error if a querier with an epoch before joined could still reach a read
// quorum without learning of that epoch. informed reports whether a disk is active and knows the epoch.
func (r *Record) CheckIntroduced(joined uint64, informed func(Disk) bool) error {
	older := func(d Disk) bool { return d.Joined < joined && d.Abandoned == 0 }
	zones, need := r.countZones(older), 0
	for _, factor := range r.factors() {
		need = max(need, Majority(factor)-max(0, factor-zones))
	}
	have := r.countZones(func(d Disk) bool { return older(d) && informed(d) })
	if have >= need {
		return nil
	}
	return fmt.Errorf("a new ingester must reach active ingesters in %d zones, but has reached %d; %s", need, have,
		r.describeAwaited(func(d Disk) bool { return older(d) && !informed(d) }))
}
