// Package locallimits converts the cluster-wide limits of a tenant into the limits that one instance
// enforces. Instances do not exchange usage counts. Each instance derives its fraction of a limit
// from the ring. See package tenant for the limits themselves.
package locallimits

import (
	"cmp"
	"math"

	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/tenant"
)

// RingSource returns the current snapshot of the ring.
type RingSource interface{ Ring() *ring.Ring }

// Ingester are a tenant's limits where one of them is this ingester's part of what the whole cluster allows.
type Ingester struct {
	*tenant.Limits

	rings RingSource
	self  string
}

// ForIngester returns the limits of the ingester with the instance ID self.
func ForIngester(limits *tenant.Limits, rings RingSource, self string) Ingester {
	return Ingester{limits, rings, self}
}

// placementTolerance is by how much an ingester's part of a tenant's series may exceed an equal one: the bar of placement.
const placementTolerance = 1.1

// MaxSeries is the tenant's limit divided by the ingesters that hold its series in this one's zone, as each zone holds
// each series once; with more zones than copies a zone holds only some. An ingester that shares with others is given a
// tenth more, for the parts are not quite equal and the limit is to be reached before one of them is full.
func (l Ingester) MaxSeries(tenantID string) int {
	limit := l.Limits.MaxSeries(tenantID)
	if limit == 0 {
		return 0
	}
	return localShare(limit, l.fraction(tenantID))
}

func localShare(limit int, fraction float64) int {
	if fraction >= 1 {
		return limit
	}
	return max(1, min(limit, int(math.Ceil(float64(limit)*fraction*placementTolerance))))
}

func (l Ingester) fraction(tenantID string) float64 {
	shard := l.IngestionTenantShardSize(tenantID)
	return cmp.Or(l.rings.Ring().Placement(tenantID, shard).Share(l.self), 1) // without a place few send it new series
}

// epochsOfFractions is above the number of fractions that differ: 65,536 ordinals times few zones.
const epochsOfFractions = 1 << 20

// Epoch changes with the tenant's limits, and with this ingester's part of them.
func (l Ingester) Epoch(tenantID string) uint64 {
	fraction := uint64(l.fraction(tenantID) * (epochsOfFractions - 1))
	return l.Limits.Epoch(tenantID)*epochsOfFractions + fraction
}

// Distributor are a tenant's limits where the rate is this distributor's part of what the whole cluster allows. The
// epoch does not tell when that part changes, for no verdict on a series rests on it.
type Distributor struct {
	*tenant.Limits

	rings RingSource
	role  ring.Role // what this process writes as
}

// ForDistributor returns the limits of an instance that writes samples in the given role.
func ForDistributor(limits *tenant.Limits, rings RingSource, role ring.Role) Distributor {
	return Distributor{limits, rings, role}
}

// IngestionRate is the tenant's rate divided by the members that live and have the role, on the assumption that senders are spread
// over the distributors, as rules are over the rulers.
func (l Distributor) IngestionRate(tenantID string) float64 {
	rate := l.Limits.IngestionRate(tenantID)
	if rate == 0 {
		return 0
	}
	return rate / float64(max(1, len(l.rings.Ring().Members(l.role))))
}
