package record

import (
	"fmt"
	"strings"
)

// maxListed limits the number of disks or changes in a text for operators.
const maxListed = 5

// Options is the advice for an operator if a change waits for ingesters.
const Options = "start each of them that is down, or see its log. If its disk is gone for good, " +
	"POST /ring/forget?instance=ID&data-loss=accept"

// Waits describes some of the pending changes, each with its reason and the operator's options. See
// NeedsUpload for running.
func (r *Record) Waits(reports Reports, running func(Disk) bool) (waits []string) {
	if err := r.CheckOpen(); err != nil {
		return []string{err.Error()}
	}
	if r.PreviousFactor != 0 {
		waits = append(waits, fmt.Sprintf("the change of the replication factor from %d to %d needs uploads; %s",
			r.PreviousFactor, r.Factor, r.describeAwaited(r.FactorUploads().awaited(reports))))
	}
	for _, d := range r.Disks {
		switch {
		case len(waits) == maxListed:
			return waits
		case d.Unproven:
			waits = append(waits, fmt.Sprintf("the unproven start of %s needs the uploads of the other zones; %s",
				d.Instance, r.describeAwaited(SettleUploads(d).awaited(reports))))
		case d.Retired != 0:
			waits = append(waits, fmt.Sprintf("a disk of %s stays in the ring until its samples are in the bucket; %s",
				d.Instance, r.describeAwaited(r.blocksRelease(d, reports, running(d)))))
		}
	}
	return waits
}

// blocksRelease returns a function that reports whether the release of d waits for a disk.
func (r *Record) blocksRelease(d Disk, reports Reports, running bool) func(Disk) bool {
	switch {
	case reports[d.StorageID].UploadedProven >= d.Retired:
		return lacksRetirement(d, reports)
	case d.Abandoned != 0 || !running && r.peersSuffice(d):
		return ReleaseUploads(d).awaited(reports)
	default:
		return func(other Disk) bool { return other.StorageID == d.StorageID }
	}
}

func (r *Record) describeAwaited(awaited func(Disk) bool) string {
	var names []string
	for _, d := range r.Disks {
		if awaited(d) {
			names = append(names, d.Instance)
		}
	}
	if len(names) == 0 {
		return "waiting for an ingester to write the membership record; check the bucket"
	}
	if more := len(names) - maxListed; more > 0 {
		names = append(names[:maxListed], fmt.Sprint(more, " more"))
	}
	return "waiting for " + strings.Join(names, ", ") + ": " + Options
}

// RemovalRisks returns the reasons why the peers of d cannot replace it now. Without such a reason,
// retiring d leads to its release, and loses no sample. See NeedsUpload for running.
func (r *Record) RemovalRisks(d Disk, running func(Disk) bool) (risks []string) {
	if r.GuaranteedReplicas() == 1 {
		return []string{"its samples may have no other replica"}
	}
	for _, peer := range r.Disks {
		switch {
		case peer.Zone == d.Zone || len(risks) == maxListed:
		case peer.Unproven || peer.Abandoned != 0:
			risks = append(risks, fmt.Sprintf("%s in zone %s may have lost samples", peer.Instance, peer.Zone))
		case !running(peer):
			risks = append(risks, fmt.Sprintf("%s in zone %s is also unreachable", peer.Instance, peer.Zone))
		}
	}
	return risks
}
