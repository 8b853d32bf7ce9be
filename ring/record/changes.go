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

// StoredRun is a run ID together with its version in the bucket.
type StoredRun struct {
	ID      string `json:"id"`
	Version uint64 `json:"version"`
}

// Reports maps storage IDs to the latest known reports.
type Reports map[string]Report

// uploads describes the uploads that complete a pending change.
type uploads struct {
	fence      uint64
	exceptZone string
	proven     bool // true if only the upload of a proven disk counts
}

func (r *Record) factorUploads() uploads { return uploads{fence: r.FactorFence} }

// settleUploads accepts unproven peers, because two unproven zones would otherwise wait for each other.
func settleUploads(d Disk) uploads { return uploads{fence: d.Started, exceptZone: d.Zone} }

func releaseUploads(d Disk) uploads {
	return uploads{fence: d.Retired, exceptZone: d.Zone, proven: d.Abandoned == 0}
}

func (u uploads) includes(d Disk) bool {
	return d.Joined <= u.fence && d.Abandoned == 0 && d.Zone != u.exceptZone
}

// awaited returns a function that reports whether the upload of a disk is still missing.
func (u uploads) awaited(reports Reports) func(Disk) bool {
	return func(d Disk) bool {
		if u.proven {
			return u.includes(d) && reports[d.StorageID].UploadedProven < u.fence
		}
		return u.includes(d) && reports[d.StorageID].Uploaded < u.fence
	}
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
		if r.first(awaitsRegistration) != nil {
			return nil
		}
		r.Phase = Open
		r.AssumeOneReplica() // The earlier deployment may have lost replicas unnoticed.
		completed = append(completed, "open the record")
	}

	// A disk may have uploaded samples before it lost them, and no report covers these.
	var minFloor int64
	if r.GuaranteedReplicas() == 1 || r.first(func(d Disk) bool { return d.Abandoned != 0 }) != nil {
		minFloor = now
	}
	for i := range r.Disks {
		if d := &r.Disks[i]; d.Unproven && r.consume(settleUploads(*d), reports, minFloor) {
			d.Unproven, d.Damaged = false, false
			completed = append(completed, "settle "+d.Instance)
		}
	}
	for i, d := range slices.Backward(r.Disks) {
		if d.Retired != 0 && r.consumeRelease(d, reports, minFloor) {
			r.Disks = slices.Delete(r.Disks, i, i+1)
			completed = append(completed, "release "+d.Instance)
		}
	}
	if r.PreviousFactor != 0 && r.consume(r.factorUploads(), reports, minFloor) {
		r.PreviousFactor, r.FactorFence = 0, 0
		completed = append(completed, "end the change of the replication factor")
	}
	return completed
}

// consume reports whether the uploads are complete. If so, it raises the floor above their samples.
func (r *Record) consume(u uploads, reports Reports, floor int64) bool {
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
	return r.peersSuffice(d) && r.consume(releaseUploads(d), reports, minFloor)
}

// lacksRetirement returns a function that reports whether a peer of d has yet to store its retirement.
func lacksRetirement(d Disk, reports Reports) func(Disk) bool {
	return func(peer Disk) bool {
		return releaseUploads(d).includes(peer) && reports[peer.StorageID].Stored < d.Retired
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
	reports := Reports{self.StorageID: report}
	switch {
	case r.Phase != Open:
		return false
	case r.PreviousFactor != 0 && r.factorUploads().awaited(reports)(self):
		return true
	case !self.Unproven && report.UploadedProven < self.Retired:
		return true
	}
	return slices.ContainsFunc(r.Disks, func(d Disk) bool {
		if d.Unproven && settleUploads(d).awaited(reports)(self) {
			return true
		}
		if d.Retired == 0 || !releaseUploads(d).awaited(reports)(self) {
			return false
		}
		return d.Abandoned != 0 || !self.Unproven && !running(d) && r.peersSuffice(d)
	})
}
