package record

import (
	"math"
	"slices"
	"strings"

	"github.com/duramendb/duramen/internal/errkind"
)

// Range is the time range [Start, End). The zero value is empty.
type Range struct {
	Start int64 `json:"start"`
	End   int64 `json:"end"`
}

// Overlaps reports whether the range contains a time in [mint, maxt].
func (l Range) Overlaps(mint, maxt int64) bool {
	return l.Start < l.End && mint < l.End && l.Start <= maxt
}

// Retire stops the writes to d, which must point into r.
func (r *Record) Retire(d *Disk) {
	if d.Retired == 0 {
		d.Retired, r.Fence = r.Epoch, r.Epoch
	}
}

// RetireDead retires those of the given disks that the other zones can replace, and describes the changes. See
// NeedsUpload for running.
func (r *Record) RetireDead(storageIDs []string, running func(Disk) bool) (changes []string) {
	for _, id := range storageIDs {
		if d := r.Find(id); d != nil && d.Retired == 0 && len(r.RemovalRisks(*d, running)) == 0 {
			r.Retire(d)
			changes = append(changes, "retire the unreachable "+d.Instance)
		}
	}
	return changes
}

// Removal is the request of an operator to forget an instance.
type Removal struct {
	Instance string
	// AcceptLoss abandons the disks instead of retiring them. All their samples must be older than End.
	AcceptLoss bool
	End        int64
	// Writer is the storage ID of the ingester that changes the record. Its disk is never removed.
	Writer string
	// HasFurtherDisk is true if the instance runs with a disk that is not in the record.
	HasFurtherDisk bool
}

// Forget retires or abandons the disks of an instance that do not run, and reports whether there are any. An
// error has the kind errkind.Unprocessable. See NeedsUpload for running.
func (r *Record) Forget(request Removal, running func(Disk) bool) (found bool, _ error) {
	// The replacement of a retired disk may be down only for a restart, unless the instance has a further disk.
	onlyRetired := slices.ContainsFunc(r.Disks, func(d Disk) bool {
		return d.Instance == request.Instance && d.Retired != 0 && !running(d) &&
			(d.Abandoned == 0 || !request.HasFurtherDisk)
	})
	for i := range r.Disks {
		d := &r.Disks[i]
		runs := running(*d) || d.StorageID == request.Writer
		if d.Instance != request.Instance || runs || onlyRetired && d.Retired == 0 {
			continue
		}
		found = true
		switch risks := r.RemovalRisks(*d, running); {
		case d.Abandoned != 0:
		case request.AcceptLoss:
			r.Abandon(d, request.End)
		case len(risks) > 0:
			return true, errkind.New(errkind.Unprocessable, "member %q may hold samples that are not in the bucket: "+
				"%s. If its disk is gone for good, set data-loss=accept", d.Instance, strings.Join(risks, "; "))
		default:
			r.Retire(d)
		}
	}
	return found, nil
}

// Abandon declares that d, which must point into r, never runs again. All its samples must be older than end.
func (r *Record) Abandon(d *Disk, end int64) {
	r.Retire(d)
	d.Abandoned = r.Epoch
	r.recordLoss(end)
}

// MarkUnproven records an unproven start of d, which must point into r. All its samples must be older than end.
func (r *Record) MarkUnproven(d *Disk, damaged bool, end int64) {
	d.Started, r.Fence = r.Epoch, r.Epoch
	d.Unproven = true
	if damaged {
		d.Damaged = true
		r.recordLoss(end)
	}
}

// recordLoss sets the lost range if a whole write quorum may have lost samples.
func (r *Record) recordLoss(end int64) {
	if r.countZones(func(d Disk) bool { return d.Abandoned != 0 || d.Damaged }) >= r.GuaranteedReplicas() {
		r.LoseBefore(end)
	}
}

// LoseBefore extends the lost range to all times before end, because ingesters can accept samples of any age.
func (r *Record) LoseBefore(end int64) {
	r.Lost = Range{Start: math.MinInt64, End: max(r.Lost.End, end)}
}

// ClearLostBefore removes the part of the lost range that precedes a time. It reports whether there was any.
func (r *Record) ClearLostBefore(t int64) bool {
	switch {
	case r.Lost == Range{} || t <= r.Lost.Start:
		return false
	case t >= r.Lost.End:
		r.Lost = Range{}
	default:
		r.Lost.Start = t
	}
	return true
}
