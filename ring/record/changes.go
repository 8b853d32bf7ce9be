package record

import "slices"

// Report is the evidence that an ingester gossips about its disk. Each field states a fact about the
// past, so a delayed or repeated Report is still valid.
type Report struct {
	// Stored is an epoch that the disk has synced. Active is true if it had completed its join by then.
	Stored uint64 `json:"stored,omitempty"`
	Active bool   `json:"active,omitempty"`
	// Uploaded is an epoch that the disk stored before it uploaded all its samples. UploadedProven is
	// the same for an upload during which the disk was proven. All these samples are older than Floor.
	Uploaded       uint64 `json:"uploaded,omitempty"`
	UploadedProven uint64 `json:"uploaded_proven,omitempty"`
	Floor          int64  `json:"floor,omitempty"`
	// Run is the latest run ID that the ingester has stored in its bucket.
	Run StoredRun `json:"run,omitzero"`
	// Receipt is the number of the latest receipt that the ingester has found in its bucket.
	Receipt uint64 `json:"receipt,omitempty"`
}

// AfterUpload returns the report of a disk that has stored epoch, and then uploaded all its samples. floor is
// a time after these samples.
func (r Report) AfterUpload(epoch uint64, unproven bool, floor, now int64) Report {
	r.Uploaded, r.Floor = epoch, max(r.Floor, floor)
	if unproven { // The disk may have lost samples that it had uploaded.
		r.Floor = max(r.Floor, now)
	} else {
		r.UploadedProven = epoch
	}
	return r
}

// Reveals reports whether the disk informs each querier of the given epoch. See CheckIntroduced.
func (r Report) Reveals(epoch uint64) bool { return r.Active && r.Stored >= epoch }

// StoredRun is a run ID together with its version in the bucket.
type StoredRun struct {
	ID      string `json:"id"`
	Version uint64 `json:"version"`
}

// Reports maps storage IDs to the latest known reports.
type Reports map[string]Report

// Uploads describes the uploads that complete a pending change.
type Uploads struct {
	fence      uint64
	exceptZone string
	proven     bool // true if only the upload of a proven disk counts
}

// FactorUploads returns the uploads that end the change of the replication factor.
func (r *Record) FactorUploads() Uploads { return Uploads{fence: r.FactorFence} }

// SettleUploads returns the uploads that settle the start of d. Unproven peers count, because two unproven
// zones would otherwise wait for each other.
func SettleUploads(d Disk) Uploads { return Uploads{fence: d.Started, exceptZone: d.Zone} }

// ReleaseUploads returns the uploads with which the peers of a retired disk replace it.
func ReleaseUploads(d Disk) Uploads {
	return Uploads{fence: d.Retired, exceptZone: d.Zone, proven: d.Abandoned == 0}
}

func (u Uploads) includes(d Disk) bool {
	return d.Joined <= u.fence && d.Abandoned == 0 && d.Zone != u.exceptZone
}

// Awaits reports whether the upload of a disk with the given report is still missing.
func (u Uploads) Awaits(d Disk, report Report) bool {
	if u.proven {
		return u.includes(d) && report.UploadedProven < u.fence
	}
	return u.includes(d) && report.Uploaded < u.fence
}

func (u Uploads) awaited(reports Reports) func(Disk) bool {
	return func(d Disk) bool { return u.Awaits(d, reports[d.StorageID]) }
}

// Pending reports whether Advance has a change to complete.
func (r *Record) Pending() bool {
	return r.Phase != Open || r.PreviousFactor != 0 ||
		r.first(func(d Disk) bool { return d.Retired != 0 || d.Unproven }) != nil
}

// Advance completes each pending change for which the reports are sufficient, and describes the
// completed changes. now is used only for the floor of samples that have no other replica.
func (r *Record) Advance(reports Reports, now int64) (completed []string) {
	if r.Phase != Open {
		if !r.EndMigration() {
			return nil
		}
		completed = append(completed, "open the record")
	}

	minFloor := r.MinFloor(now)
	for i := range r.Disks {
		if d := &r.Disks[i]; r.Settle(d, reports, minFloor) {
			completed = append(completed, "settle "+d.Instance)
		}
	}
	for _, d := range slices.Backward(r.Disks) {
		if r.Release(d, reports, minFloor) {
			completed = append(completed, "release "+d.Instance)
		}
	}
	if r.EndFactorChange(reports, minFloor) {
		completed = append(completed, "end the change of the replication factor")
	}
	return completed
}

// MinFloor returns the lowest floor with which a change may complete. A disk may have uploaded samples before
// it lost them, and no report covers these if they had no other replica.
func (r *Record) MinFloor(now int64) int64 {
	if r.GuaranteedReplicas() == 1 || r.first(func(d Disk) bool { return d.Abandoned != 0 }) != nil {
		return now
	}
	return 0
}

// Settle completes an unproven start of d, which must point into r. Like the other steps of Advance, it returns
// false and changes nothing if there is no such change, or if the reports are not sufficient.
func (r *Record) Settle(d *Disk, reports Reports, minFloor int64) bool {
	if d.Unproven && r.consume(SettleUploads(*d), reports, minFloor) {
		d.Unproven, d.Damaged = false, false
		return true
	}
	return false
}

// Release removes a retired disk. See Settle.
func (r *Record) Release(d Disk, reports Reports, minFloor int64) bool {
	if d.Retired != 0 && r.consumeRelease(d, reports, minFloor) {
		r.Disks = slices.DeleteFunc(r.Disks, func(other Disk) bool { return other == d })
		return true
	}
	return false
}

// EndFactorChange drops the previous replication factor. See Settle.
func (r *Record) EndFactorChange(reports Reports, minFloor int64) bool {
	if r.PreviousFactor != 0 && r.consume(r.FactorUploads(), reports, minFloor) {
		r.PreviousFactor, r.FactorFence = 0, 0
		return true
	}
	return false
}

// consume reports whether the uploads are complete. If so, it raises the floor above their samples.
func (r *Record) consume(u Uploads, reports Reports, floor int64) bool {
	if r.first(u.awaited(reports)) != nil {
		return false
	}
	for _, d := range r.Disks {
		if u.includes(d) {
			floor = max(floor, reports[d.StorageID].Floor)
		}
	}
	r.RaiseFloor(floor)
	return true
}

// consumeRelease is like consume for a retired disk. Either the disk or its peers must have uploaded.
func (r *Record) consumeRelease(d Disk, reports Reports, minFloor int64) bool {
	if own := reports[d.StorageID]; own.UploadedProven >= d.Retired && r.first(lacksRetirement(d, reports)) == nil {
		r.RaiseFloor(own.Floor)
		return true
	}
	return r.peersSuffice(d) && r.consume(ReleaseUploads(d), reports, minFloor)
}

// lacksRetirement returns a function that reports whether a peer of d has yet to store its retirement.
func lacksRetirement(d Disk, reports Reports) func(Disk) bool {
	return func(peer Disk) bool {
		return ReleaseUploads(d).includes(peer) && reports[peer.StorageID].Stored < d.Retired
	}
}

// peersSuffice reports whether the uploads of its peers can release d.
func (r *Record) peersSuffice(d Disk) bool {
	abandonedPeer := r.first(func(peer Disk) bool { return peer.Abandoned != 0 && peer.Zone != d.Zone })
	return d.Abandoned != 0 || r.GuaranteedReplicas() > 1 && abandonedPeer == nil
}

// NeedsUpload reports whether a pending change waits for an upload of self. running reports whether
// a disk can upload its own samples, which saves the uploads of all its peers.
func (r *Record) NeedsUpload(self Disk, report Report, running func(Disk) bool) bool {
	switch {
	case r.Phase != Open:
		return false
	case r.PreviousFactor != 0 && r.FactorUploads().Awaits(self, report):
		return true
	case !self.Unproven && report.UploadedProven < self.Retired:
		return true
	}
	return slices.ContainsFunc(r.Disks, func(d Disk) bool {
		if d.Unproven && SettleUploads(d).Awaits(self, report) {
			return true
		}
		if d.Retired == 0 || !ReleaseUploads(d).Awaits(self, report) {
			return false
		}
		return d.Abandoned != 0 || !self.Unproven && !running(d) && r.peersSuffice(d)
	})
}
