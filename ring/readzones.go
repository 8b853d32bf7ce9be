package ring

import (
	"math"
	"slices"
	"strings"
	"time"
)

// floorRetention is how long after an ingester has left the ring queries must take care to read its
// samples from the bucket (see Member.Floor). Ingesters do not keep samples this long, so older
// samples are read from the bucket anyway.
const floorRetention = 13 * time.Hour

// Zone lists the ingesters that a query must read in one availability zone. It also describes the
// time ranges in which these ingesters may have lost samples.
type Zone struct {
	Name string
	// Members are all ingesters of the zone, including dead ones, that may hold samples that are
	// not in the bucket. The zone's result is complete only if all of them respond.
	Members []Member
	// CompleteFrom is the time, in Unix milliseconds, from which the zone has all of its samples. A
	// disk in the zone may have lost earlier samples. It is math.MinInt64 if no disk lost data.
	CompleteFrom int64
	// HardLossFrom is like CompleteFrom, but ignores soft losses. It is never after CompleteFrom.
	HardLossFrom int64
}

// ReadZones returns the zones whose ingesters a query can read for recent samples, sorted by name.
// If an ingester has lost samples, Zone.CompleteFrom gives the time from which its zone has all
// samples.
func (r *Ring) ReadZones() []Zone {
	var zones []Zone
	add := func(m *Member) {
		lost := m.LostBefore > 0 && !r.lossCleared(m)
		if !m.HoldsData() && !lost {
			return
		}

		name := zoneOf(r.cfg, m)
		at, ok := slices.BinarySearchFunc(zones, name,
			func(z Zone, name string) int { return strings.Compare(z.Name, name) })
		if !ok {
			zones = slices.Insert(zones, at, Zone{Name: name, CompleteFrom: math.MinInt64, HardLossFrom: math.MinInt64})
		}
		z := &zones[at]
		if m.HoldsData() {
			z.Members = append(z.Members, *m)
		}
		if lost {
			z.CompleteFrom = max(z.CompleteFrom, m.LostBefore)
		}
		if lost && !m.SoftLoss {
			z.HardLossFrom = max(z.HardLossFrom, m.LostBefore)
		}
	}

	for i := range r.layout.ingesters {
		add(&r.layout.ingesters[i])
	}
	// A loss still counts after the ingester has left the ring, because the lost samples were never
	// uploaded to the bucket.
	for i := range r.members {
		if m := &r.members[i]; m.State == Left && m.Has(RoleIngester) {
			add(m)
		}
	}
	for _, t := range r.forced {
		// A zone without ingesters must not appear, because it would count towards a quorum.
		if slices.ContainsFunc(zones, func(z Zone) bool { return z.Name == t.Zone }) {
			add(t.loss())
		}
	}
	return zones
}

// HoldsOnlyLoss reports whether exactly one zone may have lost samples, and the ingester with the
// given ID stands for that loss. That is the ingester that lost the samples. If that ingester has
// left the ring, it is the first ingester of its zone.
func (r *Ring) HoldsOnlyLoss(id string) bool {
	lossy := slices.DeleteFunc(r.ReadZones(), func(z Zone) bool { return z.CompleteFrom == math.MinInt64 })
	if len(lossy) != 1 {
		return false
	}

	members := lossy[0].Members
	holders := slices.DeleteFunc(slices.Clone(members),
		func(m Member) bool { return m.LostBefore == 0 || r.lossCleared(&m) })
	if len(holders) == 0 {
		holders = members[:min(1, len(members))]
	}
	return slices.ContainsFunc(holders, func(m Member) bool { return m.ID == id })
}

// ReplicaWeight returns the factor that corrects a sum over ingesters, such as a series count, so
// that replicated series count once. The "total" argument is the number of zones in the cluster,
// and "counted" is the number of zones in the sum. For example, with replication factor 3, a sum
// over two of three zones must be multiplied by 1/2.
func (r *Ring) ReplicaWeight(total, counted int) float64 {
	replicas := min(max(1, total), r.RF())
	return float64(total) / float64(max(1, counted)) / float64(replicas)
}

// RecentlyForgot reports whether an unreachable ingester of the zone was removed from the ring
// within the last 13 hours. Queries should then prefer other zones, because this zone lacks the
// recent samples of that ingester.
func (r *Ring) RecentlyForgot(zone string, now time.Time) bool {
	since := now.Add(-floorRetention).UnixMilli()
	return len(r.forgotten) > 0 && slices.ContainsFunc(r.entries, func(e Entry) bool {
		return e.Forgotten != nil && e.Forgotten.Zone == zone && e.Forgotten.At >= since
	})
}

// MaxUnavailableZones returns how many ingester zones may be down while queries still return
// complete results. Every acknowledged sample is stored in a quorum of zones, so the result is
// normally one less than the quorum. A negative result means that no query can be served.
func (r *Ring) MaxUnavailableZones() int {
	zones := r.ReadZones()
	usable := len(zones) - len(r.awaitedZones(zones))

	quorum := r.Quorum()
	for i := range r.layout.ingesters { // The factor of this process may be higher than that of the samples.
		if m := &r.layout.ingesters[i]; m.ReplicationFactor > 0 && m.HoldsData() {
			quorum = min(quorum, Config{ReplicationFactor: m.ReplicationFactor}.quorum())
		}
	}

	// If the ring has fewer zones than the replication factor requires, the missing zones count as
	// already down. So do vanished zones, even if other zones have replaced them.
	return quorum - 1 - max(r.RF()-usable, r.countVanishedZones(zones))
}

// countVanishedZones returns the number of zones whose last ingester was removed by force, and whose
// samples the other zones have not uploaded yet. zones is the result of ReadZones.
func (r *Ring) countVanishedZones(zones []Zone) int {
	if r.Quorum() < 2 { // Queries already read all zones, and no upload would end the loss.
		return 0
	}
	var vanished []string
	for _, t := range r.forced {
		readable := slices.ContainsFunc(zones, func(z Zone) bool { return z.Name == t.Zone })
		if !readable && !slices.Contains(vanished, t.Zone) && !r.lossCleared(t.loss()) {
			vanished = append(vanished, t.Zone)
		}
	}
	return len(vanished)
}

// AwaitedZones returns the zones whose ingesters are all Member.Unintroduced, if the other zones are
// too few for a read quorum. Otherwise it returns nil. A query must not rely on the returned zones,
// because their ingesters may be partitioned from an existing cluster that holds all samples.
func (r *Ring) AwaitedZones() []string { return r.awaitedZones(r.ReadZones()) }

func (r *Ring) awaitedZones(zones []Zone) (names []string) {
	for _, z := range zones {
		if len(z.Members) > 0 && !slices.ContainsFunc(z.Members, func(m Member) bool { return !m.Unintroduced }) {
			names = append(names, z.Name)
		}
	}
	if readQuorum := r.RF() - r.Quorum() + 1; len(zones)-len(names) >= readQuorum {
		return nil
	}
	return names
}

// lossCleared reports whether queries can use a zone again after its ingester "lost" has lost data.
// Every acknowledged sample has a replica in another zone. The zone is therefore usable once all
// other zones have uploaded the affected time range to the bucket.
func (r *Ring) lossCleared(lost *Member) bool {
	if r.Quorum() < 2 {
		return false
	}

	zone, otherZones := zoneOf(r.cfg, lost), map[string]bool{}
	// The margin allows for out-of-order samples.
	need := lost.LostBefore + r.shippingMargin().Milliseconds()
	for i := range r.members {
		m := &r.members[i]
		name := zoneOf(r.cfg, m)
		if name == zone || !m.Has(RoleIngester) {
			continue
		}
		// If another zone has also lost a disk, samples may be missing from both, and an operator
		// must accept the loss. That does not apply to a soft loss in the other zone. Samples that
		// both zones lack cannot be recovered, so waiting would not help.
		if m.LostBefore > 0 && !m.SoftLoss || m.HoldsData() && m.ShippedUpTo < need {
			return false
		}
		if m.HoldsData() {
			otherZones[name] = true
		}
	}
	if lost.SoftLoss { // No operator action could end it in a cluster with fewer zones than replicas.
		return len(otherZones) >= r.Quorum()-1
	}
	return len(otherZones) >= r.RF()-1
}

// LossCleared reports whether the samples that ingester m lost are available again, because the
// ingesters in other zones have uploaded their copies to the bucket. If so, queries read from m's
// zone again, and m may reset Member.LostBefore, the field that announces the loss.
func (r *Ring) LossCleared(m Member) bool { return m.LostBefore > 0 && r.lossCleared(&m) }

// Floor returns the time, in Unix milliseconds, before which ingesters may lack samples because one
// of them left the ring or lost its disk. Queries must read earlier samples from the bucket. Floor
// returns math.MinInt64 if no such gap affects the last 13 hours.
func (r *Ring) Floor(now time.Time) int64 {
	floor, since := int64(math.MinInt64), now.Add(-floorRetention).UnixMilli()
	for i := range r.entries {
		if of := r.FloorOf(&r.entries[i]); of != 0 && of >= since {
			floor = max(floor, of)
		}
	}
	return floor
}

// FloorOf returns the time, in Unix milliseconds, before which queries must read the samples of
// ingester e from the bucket instead of from the ingester. It is normally 0. It is greater in two
// cases:
//   - The ingester left or was removed from the ring, even if it has rejoined since.
//   - The ingester lost a disk, and the other zones have uploaded the lost time range.
func (r *Ring) FloorOf(e *Entry) int64 {
	m := &e.Member
	switch {
	case e.Forgotten != nil && e.LostBefore() > 0 && r.lossCleared(e.Forgotten.loss()):
		return e.LostBefore()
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
