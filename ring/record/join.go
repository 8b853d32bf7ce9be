package record

import (
	"errors"
	"fmt"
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
