package ring

import (
	"cmp"
	"slices"

	"github.com/duramendb/duramen/ring/record"
)

// combine returns the members, sorted by ID. The record determines which ingesters may hold samples,
// and where. The entries contribute only addresses, liveness and the state of the processes.
func (r *Ring) combine(entries []Entry) []Member {
	disks := make(map[string]*record.Disk, len(r.record.Disks))
	for i := range r.record.Disks {
		disks[r.record.Disks[i].StorageID] = &r.record.Disks[i]
	}

	members, known := make([]Member, 0, len(entries)), make(map[string]bool, len(entries))
	for i := range entries {
		m := entries[i].Member
		switch d := disks[m.StorageID]; {
		case !m.Has(RoleIngester):
		case d != nil && d.Instance == m.ID:
			m = withDisk(m, d)
		case r.Alive(m, r.now):
			m.State, m.Fresh, m.Ordinal = Joining, true, NoOrdinal
		default:
			m.State = Left
		}
		members, known[m.ID] = append(members, m), true
	}
	for _, d := range slices.Backward(r.record.Disks) {
		if !known[d.Instance] {
			members, known[d.Instance] = append(members, absentMember(&d)), true
		}
	}
	slices.SortFunc(members, func(a, b Member) int { return cmp.Compare(a.ID, b.ID) })
	return members
}

func withDisk(m Member, d *record.Disk) Member {
	m.Zone, m.Ordinal, m.Fresh, m.Generation = d.ConfiguredZone(), d.Ordinal, false, d.Generation()
	if d.Retired != 0 || m.State == Left {
		m.State = Leaving
	}
	return m
}

// absentMember stands for a disk of which no process is known. It has no address and is not alive.
func absentMember(d *record.Disk) Member {
	return withDisk(Member{ID: d.Instance, StorageID: d.StorageID, Roles: []Role{RoleIngester}}, d)
}

// Record returns the membership record, which must not be modified. Its epoch is 0 if none is known.
func (r *Ring) Record() *record.Record { return r.record }

// Epoch returns the epoch of the membership record.
func (r *Ring) Epoch() uint64 { return r.record.Epoch }

// MemberOf returns the ingester of a disk. The result has no address if the process is unknown.
func (r *Ring) MemberOf(d record.Disk) Member {
	if m, ok := r.Get(d.Instance); ok && m.StorageID == d.StorageID && m.Has(RoleIngester) {
		return m
	}
	return absentMember(&d)
}

// Running reports whether the ingester of a disk is alive.
func (r *Ring) Running(d record.Disk) bool { return r.Alive(r.MemberOf(d), r.now) }

// Reports returns the reports of all ingesters. The caller owns the map.
func (r *Ring) Reports() record.Reports {
	reports := record.Reports{}
	for i := range r.members {
		m := &r.members[i]
		// After a rename, the entry with the previous instance ID has the same storage ID.
		if m.Report.Stored > reports[m.StorageID].Stored {
			reports[m.StorageID] = m.Report
		}
	}
	return reports
}

// Waits describes the pending changes of the membership record. See record.Record.Waits.
func (r *Ring) Waits() []string {
	if !r.record.Pending() {
		return nil
	}
	return r.record.Waits(r.Reports(), r.Running)
}

// Ahead returns the ingesters that have announced a newer record.
func (r *Ring) Ahead() (ahead []Member) {
	for i := range r.members {
		if r.members[i].Report.Stored > r.Epoch() {
			ahead = append(ahead, r.members[i])
		}
	}
	return ahead
}
