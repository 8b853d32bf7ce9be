package locallimits

import (
	"math"
	"slices"
	"sync"

	"github.com/duramendb/duramen/ring"
)

// headroomDeviations is the minimum headroom of Owner.Share, in standard deviations of the
// number of owned series. A few series spread less evenly than placementTolerance allows.
const headroomDeviations = 6

// PlacementID changes whenever the placement of a tenant's series may have changed.
type PlacementID struct {
	RingVersion uint64
	ShardSize   int
}

// Owner decides which series of a tenant the ring places on one ingester. The zero value owns all series.
type Owner struct {
	ID PlacementID
	// Owns takes a labels.StableHash. It is nil if the ingester owns all series.
	Owns func(stableHash uint64) bool

	fraction func() float64 // of the tenant's series, if Owns is set
}

// Owner returns the current Owner of this ingester for a tenant.
func (l Ingester) Owner(tenantID string) Owner {
	size := l.ShardSize(tenantID)
	p := l.rings.Ring().Placement(tenantID, size)
	if p.Share(l.self) >= 1 {
		return Owner{}
	}
	ownsPartition := func(partition uint16) bool {
		return slices.ContainsFunc(p.Replicas(partition).Members,
			func(slot int32) bool { return p.Ingesters()[slot].ID == l.self })
	}
	return Owner{
		ID:   PlacementID{p.Version(), size},
		Owns: func(stableHash uint64) bool { return ownsPartition(p.Partition(stableHash)) },
		// Placement.Share is too low for an ingester that replaces a member of the shard.
		fraction: sync.OnceValue(func() float64 {
			owned := 0
			for partition := range ring.Partitions {
				if ownsPartition(uint16(partition)) {
					owned++
				}
			}
			return float64(owned) / ring.Partitions
		}),
	}
}

// Same reports whether two owners are known to own the same series.
func (o Owner) Same(other Owner) bool {
	return o.ID == other.ID && (o.Owns == nil) == (other.Owns == nil)
}

// Share returns the part of a cluster-wide series limit that applies to the owned series, with headroom. The first
// call takes several milliseconds.
func (o Owner) Share(limit int) int {
	if o.Owns == nil {
		return limit
	}
	fraction := o.fraction()
	mean := float64(limit) * fraction
	likelyMax := int(math.Ceil(mean + headroomDeviations*math.Sqrt(mean*(1-fraction))))
	return max(scaleLimit(limit, fraction), min(limit, likelyMax))
}
