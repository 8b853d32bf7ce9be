package record

import (
	"cmp"
	"fmt"

	"github.com/duramendb/duramen/internal/errkind"
)

// Majority returns the size of a majority of n.
func Majority(n int) int { return n/2 + 1 }

// factors returns the replication factors that reads, writes and joins must satisfy.
func (r *Record) factors() [2]int { return [2]int{r.Factor, cmp.Or(r.PreviousFactor, r.Factor)} }

// WriteFactor returns the number of replicas of a new sample.
func (r *Record) WriteFactor() int { return max(r.Factor, r.PreviousFactor) }

// GuaranteedReplicas returns the smallest write quorum of any sample that may not be in the bucket.
func (r *Record) GuaranteedReplicas() int {
	factors := r.factors()
	return Majority(min(factors[0], factors[1]))
}

// ReadQuorum returns how many of the record's zones a query needs.
//
// The first result overlaps each write quorum of this epoch. The second is also a majority of the
// replication factor. Only that many zones give a complete result, because they reveal a newer join.
func (r *Record) ReadQuorum(zones int) (overlapping, complete int) {
	for _, factor := range r.factors() {
		overlapping = max(overlapping, max(zones, factor)-Majority(factor)+1)
	}
	return overlapping, max(overlapping, Majority(r.WriteFactor()))
}

// ChangeFactor begins a change of the replication factor. Advance ends it. An error has the kind
// errkind.Unprocessable.
func (r *Record) ChangeFactor(factor int) error {
	zones := r.countZones(func(d Disk) bool { return d.Retired == 0 })
	var reason string
	switch {
	case r.Phase != Open || r.PreviousFactor != 0:
		reason = "an earlier change has not ended"
	case r.first(func(d Disk) bool { return d.Virtual }) != nil:
		reason = "some ingesters have no ring.instance_zone, so their zones depend on the factor"
	case zones < factor:
		reason = fmt.Sprintf("only %d zones have ingesters", zones)
	default:
		r.PreviousFactor, r.Factor = r.Factor, factor
		r.FactorFence, r.Fence = r.Epoch, r.Epoch
		return nil
	}
	return errkind.New(errkind.Unprocessable,
		"cannot change the replication factor to %d: %s. See docs/how-to/change-replication.md", factor, reason)
}

// AssumeOneReplica makes queries need all zones until all disks have uploaded their samples.
func (r *Record) AssumeOneReplica() {
	if r.WriteFactor() > 1 {
		r.PreviousFactor = 1
		r.FactorFence, r.Fence = r.Epoch, r.Epoch
	}
}
