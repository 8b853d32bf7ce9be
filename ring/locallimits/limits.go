// Package locallimits converts the cluster-wide limits of a tenant into the limits that one
// instance enforces. Instances do not exchange usage counts, so each derives its fraction of a
// limit from the ring. ForIngester divides the series limits, and ForDistributor divides the
// ingestion rate.
package locallimits

import (
	"cmp"
	"math"

	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/tenant"
)

// RingSource returns the current snapshot of the ring.
type RingSource interface{ Ring() *ring.Ring }

// Shards provides the tenant limits with the effective size of each shuffle shard.
type Shards struct {
	*tenant.Limits

	rings RingSource
}

// ForShards returns limits that resolve tenant.AutoShardSize with the current ring.
func ForShards(limits *tenant.Limits, rings RingSource) Shards { return Shards{limits, rings} }

// IngestionTenantShardSize returns the number of ingesters in the tenant's shard, or 0 for all.
func (l Shards) IngestionTenantShardSize(tenantID string) int {
	if size := l.Limits.IngestionTenantShardSize(tenantID); size != tenant.AutoShardSize {
		return size
	}
	return l.rings.Ring().AutoShardSize(l.MaxSeries(tenantID))
}

// Ingester provides the tenant limits of one ingester. It replaces the cluster-wide series limits
// with this ingester's fraction of them.
type Ingester struct {
	*tenant.Limits

	rings RingSource
	self  string
}

// ForIngester returns the per-tenant limits as they apply to a single ingester. The self argument
// is that ingester's instance ID.
func ForIngester(limits *tenant.Limits, rings RingSource, self string) Ingester {
	return Ingester{limits, rings, self}
}

// placementTolerance is the factor by which the series of a tenant on one ingester may exceed an
// even distribution.
const placementTolerance = 1.1

// MaxSeries returns the number of active series that the tenant may have on this ingester, or 0 for
// unlimited.
//
// It scales the cluster-wide limit by the fraction of the tenant's series that the ring places on
// this ingester. Unless the ingester holds all series, it adds 10% of headroom. Without that, an
// uneven spread of series could cause rejections before the tenant reaches its cluster-wide limit.
func (l Ingester) MaxSeries(tenantID string) int {
	return l.share(tenantID, l.Limits.MaxSeries(tenantID))
}

// MaxSeriesPerMetric is like MaxSeries, for the series of one metric. The ring places series by a
// hash of all their labels, so each metric is spread like the whole tenant.
func (l Ingester) MaxSeriesPerMetric(tenantID string) int {
	return l.share(tenantID, l.Limits.MaxSeriesPerMetric(tenantID))
}

func (l Ingester) share(tenantID string, limit int) int {
	if limit == 0 {
		return 0
	}
	return scaleLimit(limit, l.fraction(tenantID))
}

func scaleLimit(limit int, fraction float64) int {
	if fraction >= 1 {
		return limit
	}
	return max(1, min(limit, int(math.Ceil(float64(limit)*fraction*placementTolerance))))
}

// fraction returns the fraction of the tenant's series that the ring places on this ingester.
func (l Ingester) fraction(tenantID string) float64 {
	// An ingester without a placement receives few new series, so it gets the full limit.
	return cmp.Or(l.placement(tenantID).Share(l.self), 1)
}

func (l Ingester) placement(tenantID string) *ring.Placement {
	return l.rings.Ring().Placement(tenantID, ForShards(l.Limits, l.rings).IngestionTenantShardSize(tenantID))
}

// fractionSteps is the precision with which Ingester.Epoch detects a change in the fraction of a
// tenant's series that an ingester stores. The fraction is rounded down to one of this many values,
// which is enough for several hundred ingesters per zone.
const fractionSteps = 1 << 20

// Epoch returns a version number for the tenant's limits on this ingester. It changes whenever the
// configured limits change, or the fraction of the tenant's series that this ingester stores.
func (l Ingester) Epoch(tenantID string) uint64 {
	fraction := uint64(l.fraction(tenantID) * (fractionSteps - 1))
	return l.Limits.Epoch(tenantID)*fractionSteps + fraction
}

// Distributor provides the tenant limits that one distributor enforces. It divides the cluster-wide
// ingestion rate limit by the number of distributors. Callers must not cache the resulting rate,
// because the version number of the limits (Epoch) stays the same when distributors join or leave.
type Distributor struct {
	*tenant.Limits

	rings RingSource
	role  ring.Role // RoleDistributor, or RoleRuler for a ruler without a distributor role
}

// ForDistributor returns the per-tenant limits as they apply to one instance that writes samples.
// The role argument is the role that the instance has in the ring.
func ForDistributor(limits *tenant.Limits, rings RingSource, role ring.Role) Distributor {
	return Distributor{limits, rings, role}
}

// IngestionRate returns this instance's part of the tenant's ingestion rate limit, or 0 for
// unlimited. The limit is divided equally among the live instances with the same role, either
// distributors or rulers. This assumes that their load is spread evenly.
func (l Distributor) IngestionRate(tenantID string) float64 {
	rate := l.Limits.IngestionRate(tenantID)
	if rate == 0 {
		return 0
	}
	return rate / float64(max(1, len(l.rings.Ring().Members(l.role))))
}
