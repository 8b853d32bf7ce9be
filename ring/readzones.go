package ring

import (
	"math"
	"slices"
	"strings"
	"time"
)

// floorRetention is how long the Floor of a departed ingester affects queries. It is longer than
// the local block retention of ingesters. Queriers read older data from the bucket in any case.
const floorRetention = 13 * time.Hour

// Zone lists the ingesters that a query must read in one zone, and the time ranges that the zone
// may be missing.
type Zone struct {
	Name string
	// Members are all ingesters of the zone, including dead ones, that may hold samples that are
	// not in the bucket. The zone's result is complete only if all of them respond.
	Members []Member
	// CompleteFrom is the time, in Unix milliseconds, from which the zone has all of its samples. A
	// disk in the zone may have lost earlier samples. It is math.MinInt64 if no disk lost data.
	CompleteFrom int64
	// TailLossFrom is the time from which the zone is missing at most the samples that were not
	// synced when a machine crashed. It is never after CompleteFrom.
	TailLossFrom int64
}

// ReadZones returns the zones that hold samples that are not yet in the bucket, sorted by name.
// Data loss on an ingester that has left still counts against its zone, because the ingester could
// not upload the lost samples.
func (r *Ring) ReadZones() []Zone {
	var zones []Zone
	add := func(m *Member) {
		lost := m.LostBefore > 0 && !r.lossCleared(m)
		if !m.HoldsData() && !lost {
			return
		}

		name := zoneOf(r.cfg, m)
		at, ok := slices.BinarySearchFunc(zones, name, func(z Zone, name string) int { return strings.Compare(z.Name, name) })
		if !ok {
			zones = slices.Insert(zones, at, Zone{Name: name, CompleteFrom: math.MinInt64, TailLossFrom: math.MinInt64})
		}
		z := &zones[at]
		if m.HoldsData() {
			z.Members = append(z.Members, *m)
		}
		if lost {
			z.CompleteFrom = max(z.CompleteFrom, m.LostBefore)
		}
		if lost && !m.LostTailOnly {
			z.TailLossFrom = max(z.TailLossFrom, m.LostBefore)
		}
	}

	for i := range r.layout.ingesters {
		add(&r.layout.ingesters[i])
	}
	for i := range r.members {
		if m := &r.members[i]; m.State == Left && m.Has(RoleIngester) {
			add(m)
		}
	}
	return zones
}

// ReplicaWeight returns the factor that turns a sum over ingesters, such as a number of series, into
// an estimate that counts each series once. The series are spread over total zones, and the sum
// covers all ingesters of counted zones.
func (r *Ring) ReplicaWeight(total, counted int) float64 {
	replicas := min(max(1, total), r.RF())
	return float64(total) / float64(max(1, counted)) / float64(replicas)
}

// RecentlyForgot reports whether an ingester of the zone was forgotten within the last 13 hours.
// Samples that the ingester acknowledged shortly before may exist in only one other zone.
func (r *Ring) RecentlyForgot(zone string, now time.Time) bool {
	since := now.Add(-floorRetention).UnixMilli()
	return len(r.forgotten) > 0 && slices.ContainsFunc(r.entries, func(e Entry) bool {
		return e.Forgotten != nil && e.Forgotten.Zone == zone && e.Forgotten.At >= since
	})
}

// MaxUnavailableZones returns how many of the ReadZones may fail without making a query incomplete.
// A negative result means that the ring knows too few zones to serve any query, because unknown
// zones may hold samples that the known zones lack.
//
// An acknowledged sample is in a quorum of zones, so quorum-1 zones may be unavailable. Zones that
// this process does not know count as unavailable.
func (r *Ring) MaxUnavailableZones() int {
	return r.Quorum() - 1 - max(0, r.RF()-len(r.ReadZones()))
}

// lossCleared reports whether the data loss of an ingester no longer affects queries. Every sample
// acknowledged before the loss has a replica in another zone. The loss is therefore cleared once
// all other zones have shipped blocks past LostBefore plus a margin for out-of-order samples.
//
// If another zone has also lost a disk, samples may be missing from both, and an operator must
// accept the loss. A loss of only the unsynced WAL tail in another zone does not block clearing.
// Samples that both machines lost in that way cannot be recovered, so waiting would not help.
func (r *Ring) lossCleared(lost *Member) bool {
	if r.Quorum() < 2 {
		return false
	}

	zone, otherZones := zoneOf(r.cfg, lost), map[string]bool{}
	need := lost.LostBefore + r.shippingMargin().Milliseconds()
	for i := range r.members {
		m := &r.members[i]
		name := zoneOf(r.cfg, m)
		if name == zone || !m.Has(RoleIngester) {
			continue
		}
		if m.LostBefore > 0 && !m.LostTailOnly || m.HoldsData() && m.ShippedUpTo < need {
			return false
		}
		if m.HoldsData() {
			otherZones[name] = true
		}
	}
	return len(otherZones) >= r.RF()-1
}

// LossCleared reports whether the other zones have uploaded the samples that m may have lost, so
// that m can reset LostBefore. Queries use the zone again without waiting for that reset.
func (r *Ring) LossCleared(m Member) bool { return m.LostBefore > 0 && r.lossCleared(&m) }

// Floor returns the time, in Unix milliseconds, below which queries must read the bucket because
// ingesters may no longer have the samples. It is the highest FloorOf value that lies within the
// last 13 hours or later, or math.MinInt64 if there is none.
func (r *Ring) Floor(now time.Time) int64 {
	floor, since := int64(math.MinInt64), now.Add(-floorRetention).UnixMilli()
	for i := range r.entries {
		if of := r.FloorOf(&r.entries[i]); of != 0 && of >= since {
			floor = max(floor, of)
		}
	}
	return floor
}

// FloorOf returns the time, in Unix milliseconds, below which samples that the entry's ingester
// once held may be only in the bucket. It returns 0 if there is no such time.
//
// An ingester has a floor if it left or was forgotten, even if it has rejoined since. It also has a
// floor if it lost a disk and the other zones have uploaded the lost time range.
func (r *Ring) FloorOf(e *Entry) int64 {
	m := &e.Member
	switch {
	case e.Forgotten != nil:
		return e.Forgotten.Floor
	case !m.Has(RoleIngester):
		return 0
	case m.LostBefore > m.Floor && r.lossCleared(m):
		return m.LostBefore
	default:
		return m.Floor
	}
}
