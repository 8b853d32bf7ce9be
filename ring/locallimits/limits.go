// Package locallimits converts the cluster-wide limits of a tenant into the limits that one
// instance enforces. Instances do not exchange usage counts, so each derives its fraction of a
// limit from the ring.
package locallimits

import (
	"cmp"
	"math"

	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/tenant"
)

// RingSource returns the current snapshot of the ring.
type RingSource interface{ Ring() *ring.Ring }

// Shards provides the effective size of each tenant's shuffle shard.
type Shards struct {
	limits tenant.LimitsSource
	rings  RingSource
}

// ForShards returns Shards that resolve tenant.AutoShardSize with the current ring.
func ForShards(limits tenant.LimitsSource, rings RingSource) Shards { return Shards{limits, rings} }

// ShardSize returns the number of ingesters in the tenant's shard, or 0 for all.
func (s Shards) ShardSize(tenantID string) int {
	limits := s.limits.For(tenantID)
	if limits.IngestionTenantShardSize != tenant.AutoShardSize {
		return limits.IngestionTenantShardSize
	}
	return s.rings.Ring().AutoShardSize(limits.MaxGlobalSeriesPerUser)
}

// Ingester divides the cluster-wide series limits for one ingester.
type Ingester struct {
	Shards

	self string
}

// ForIngester returns the Ingester with the instance ID self.
func ForIngester(limits tenant.LimitsSource, rings RingSource, self string) Ingester {
	return Ingester{ForShards(limits, rings), self}
}

// placementTolerance is the factor by which the series of a tenant on one ingester may exceed an
// even distribution.
const placementTolerance = 1.1

// Share returns the part of a cluster-wide series limit that this ingester enforces. 0 means no limit. The ring
// places series by a hash of all their labels, so each metric is spread like the whole tenant.
//
// Share scales the limit by the fraction of the tenant's series that the ring places on this ingester. Unless
// the ingester holds all series, it adds 10% of headroom. Without that, an uneven spread of series could cause
// rejections before the tenant reaches its cluster-wide limit.
func (l Ingester) Share(tenantID string, limit int) int {
	if limit == 0 {
		return 0
	}
	placement := l.rings.Ring().Placement(tenantID, l.ShardSize(tenantID))
	// An ingester without a placement receives few new series, so it gets the full limit.
	return scaleLimit(limit, cmp.Or(placement.Share(l.self), 1))
}

func scaleLimit(limit int, fraction float64) int {
	if fraction >= 1 {
		return limit
	}
	return max(1, min(limit, int(math.Ceil(float64(limit)*fraction*placementTolerance))))
}
