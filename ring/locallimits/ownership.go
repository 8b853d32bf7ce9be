package locallimits

import (
	"math"

	"github.com/duramendb/duramen/ring"
)

// headroomDeviations is the minimum headroom of Ownership.Share, in standard deviations of the
// number of owned series. A few series spread less evenly than placementTolerance allows.
const headroomDeviations = 6

// Ownership is the set of a tenant's series that the ring places on one ingester. It is immutable.
type Ownership struct {
	placement  *ring.Placement
	partitions [ring.Partitions / 64]uint64 // one bit per partition
	count      int                          // number of set bits
}

// Ownership returns the tenant's series that the ring currently places on this ingester. last is
// the previous result for the tenant, or nil. If the placement has changed since, the call takes
// several milliseconds.
func (l Ingester) Ownership(tenantID string, last *Ownership) *Ownership {
	p := l.placement(tenantID)
	if last != nil && last.placement == p {
		return last
	}

	o := &Ownership{placement: p}
	for partition := range ring.Partitions {
		for _, slot := range p.Replicas(uint16(partition)).Members {
			if p.Ingesters()[slot].ID == l.self {
				o.partitions[partition/64] |= 1 << (partition % 64)
				o.count++
			}
		}
	}
	return o
}

// Contains reports whether the set contains the series with the given labels.StableHash.
func (o *Ownership) Contains(stableHash uint64) bool {
	partition := o.placement.Partition(stableHash)
	return o.partitions[partition/64]&(1<<(partition%64)) != 0
}

// Equal reports whether two sets of one tenant contain the same series. other may be nil.
func (o *Ownership) Equal(other *Ownership) bool {
	return o == other || other != nil && o.partitions == other.partitions
}

// Share returns the part of a cluster-wide series limit that applies to the set, with headroom.
func (o *Ownership) Share(limit int) int {
	fraction := float64(o.count) / ring.Partitions
	mean := float64(limit) * fraction
	likelyMax := int(math.Ceil(mean + headroomDeviations*math.Sqrt(mean*(1-fraction))))
	return max(scaleLimit(limit, fraction), min(limit, likelyMax))
}
