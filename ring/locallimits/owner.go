package locallimits

// PlacementID changes whenever the placement of a tenant's series may have changed.
type PlacementID struct {
	RingVersion uint64
	ShardSize   int
}

// Owner decides which series of a tenant the ring places on one ingester. Unlike an Ownership, it is
// cheap to create. The zero value owns all series.
type Owner struct {
	ID PlacementID
	// Owns takes a labels.StableHash. It is nil if the ingester owns all series.
	Owns func(stableHash uint64) bool
}

// Owner returns the current Owner of this ingester for a tenant.
func (l Ingester) Owner(tenantID string) Owner {
	size := ForShards(l.Limits, l.rings).IngestionTenantShardSize(tenantID)
	p := l.rings.Ring().Placement(tenantID, size)
	if p.Share(l.self) >= 1 {
		return Owner{}
	}
	return Owner{PlacementID{p.Version(), size}, func(stableHash uint64) bool {
		for _, slot := range p.Replicas(p.Partition(stableHash)).Members {
			if p.Ingesters()[slot].ID == l.self {
				return true
			}
		}
		return false
	}}
}
