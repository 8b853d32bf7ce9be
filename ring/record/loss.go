package record

import "math"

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
