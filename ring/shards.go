package ring

import (
	"slices"
)

// seriesPerShardMember is the part of a tenant's series limit for which an automatic shard has one
// ingester per zone. It is a tenth or less of a large ingester, so that tenants spread evenly.
const seriesPerShardMember = 500_000

// AutoShardSize returns the default size of the shuffle shard of a tenant with the given series
// limit. It returns 0, which means all ingesters, for a tenant without a limit.
func (r *Ring) AutoShardSize(maxSeries int) int {
	if maxSeries <= 0 {
		return 0
	}
	return r.RF() * ((maxSeries-1)/seriesPerShardMember + 1)
}

// Shard returns the set of the IDs of the ingesters in the tenant's shuffle shard, including the
// substitutes of members that do not accept writes. It returns nil if the tenant uses all ingesters.
//
// A zone without a writable ingester has no shard. The result includes all of its ingesters.
func (r *Ring) Shard(tenant string, shardSize int) map[string]bool {
	if shardSize <= 0 {
		return nil
	}
	zones := r.Placement(tenant, shardSize).zones
	if zones == nil {
		return nil
	}

	ids := map[string]bool{}
	for _, z := range zones {
		for _, m := range z.members {
			ids[r.layout.ingesters[m.slot].ID] = true
		}
	}
	for i := range r.layout.ingesters {
		m := &r.layout.ingesters[i]
		if !m.Writable() && !slices.ContainsFunc(zones, func(z zone) bool { return z.name == zoneOf(r.cfg, m) }) {
			ids[m.ID] = true
		}
	}
	return ids
}
