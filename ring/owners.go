package ring

import (
	"cmp"
	"slices"
)

// scoreSeed seeds the rendezvous hashing that assigns partitions to ingesters. It is the smallest
// positive seed that keeps every ingester's load within 10% of the mean, for up to 128
// consecutively numbered ingesters in a zone. Only one seed in several hundred is that balanced.
// TestOwnershipIsBalanced checks the property.
const scoreSeed = 443

// ordinalHash returns the hash that represents an ingester in the rendezvous hashing that assigns
// series to ingesters. It depends only on the ingester's number (ordinal) within its zone.
func ordinalHash(number int) uint64 {
	return mix(scoreSeed + uint64(number)*0x9e3779b97f4a7c15) //nolint:gosec // not negative
}

// partitionHash returns the hash that represents a partition (a hash bucket of series) in the
// rendezvous hashing that assigns partitions to ingesters.
func partitionHash(partition uint16) uint64 { return (uint64(partition) + 1) * 0xd6e8feb86659fd93 }

// owner returns the index in z.members of the ingester that stores a partition (a hash bucket of
// series) in this zone. The argument must be a result of partitionHash. The ingester is chosen by
// rendezvous hashing, in which no two ingesters get the same score.
func (z *zone) owner(partition uint64) int {
	if z.shardSize == 0 {
		return highestScore(z.members, partition, false)
	}
	if own := highestScore(z.members[:z.shardSize], partition, false); z.members[own].writable {
		return own
	}
	return highestScore(z.members, partition, true)
}

// highestScore uses rendezvous hashing to choose the member that stores a partition (a fixed subset
// of the series). It returns the index of that member. If writableOnly is true, it skips members
// that do not accept writes.
func highestScore(members []zoneMember, partition uint64, writableOnly bool) int {
	best, top := 0, uint64(0)
	for i := range members {
		if score := mix(members[i].hash ^ partition); score >= top && (!writableOnly || members[i].writable) {
			best, top = i, score
		}
	}
	return best
}

// appendReplicas appends to dst the ingesters that store a partition (a hash bucket of series), as
// indexes into Ring.Ingesters. rf is the replication factor. Every zone must have at least one
// member.
func appendReplicas(dst []int32, zones []zone, rf int, partition uint16) []int32 {
	hash := partitionHash(partition)
	if len(zones) <= rf {
		for i := range zones {
			dst = append(dst, zones[i].members[zones[i].owner(hash)].slot)
		}
		return dst
	}
	for _, i := range topZones(make([]int, len(zones)), zones, rf, hash) {
		dst = append(dst, zones[i].members[zones[i].owner(hash)].slot)
	}
	return dst
}

// topZones chooses the zones that store a partition (a hash bucket of series) if there are more
// zones than the replication factor rf. It uses rendezvous hashing, and returns rf indexes into the
// "zones" slice. The "order" slice provides the memory for the result, and must have one element
// per zone.
func topZones(order []int, zones []zone, rf int, partition uint64) []int {
	for i := range order {
		order[i] = i
	}
	slices.SortFunc(order, func(a, b int) int {
		return cmp.Compare(mix(zones[b].hash^partition), mix(zones[a].hash^partition))
	})
	return order[:rf]
}

// computeReplicaTable computes which ingesters store each partition (hash bucket) of series. The
// result is one flat slice of indexes into Ring.Ingesters: the replicas of partition 0, then of
// partition 1, and so on.
func (l *layout) computeReplicaTable() []int32 {
	// Zones whose ingesters have the same ordinals assign partitions in the same way. That is the
	// usual case, so compute the assignment only once for them.
	owners := make([][]uint16, len(l.zones))
	sameOrdinal := func(a, b zoneMember) bool { return a.ordinal == b.ordinal }
	for i := range l.zones {
		for j := range i {
			if slices.EqualFunc(l.zones[i].members, l.zones[j].members, sameOrdinal) {
				owners[i] = owners[j]
			}
		}
		if owners[i] == nil {
			owners[i] = l.zones[i].owners()
		}
	}

	table := make([]int32, 0, Partitions*min(l.rf, len(l.zones)))
	order := make([]int, len(l.zones))
	for i := range order {
		order[i] = i
	}
	for p := range Partitions {
		if len(l.zones) > l.rf {
			topZones(order, l.zones, l.rf, partitionHash(uint16(p))) //nolint:gosec // below 65,536
		}
		for _, i := range order[:min(l.rf, len(order))] {
			table = append(table, l.zones[i].members[owners[i][p]].slot)
		}
	}
	return table
}

// owners returns, for each partition (hash bucket) of series, the index in z.members of the
// ingester that stores it in this zone.
func (z *zone) owners() []uint16 {
	owners := make([]uint16, Partitions)
	for p := range owners {
		owners[p] = uint16(z.owner(partitionHash(uint16(p)))) //nolint:gosec // there are at most 65,536 ordinals
	}
	return owners
}

// shardZones returns the ingesters in a tenant's shuffle shard, grouped by zone. It returns nil if
// the shard includes all ingesters.
func (l *layout) shardZones(seed uint64, shardSize int) []zone {
	each := (shardSize-1)/l.rf + 1 // Rounds up without an overflow.
	if !slices.ContainsFunc(l.zones, func(z zone) bool { return len(z.members) > each }) {
		return nil
	}
	zones := make([]zone, 0, len(l.zones))
	for _, z := range l.zones {
		zones = append(zones, z.shardOf(seed, each))
	}
	return zones
}

// shardOf returns a copy of the zone that contains only the ingesters of a tenant's shuffle shard.
// The given number of ingesters is selected by rendezvous hashing with the tenant's seed.
//
// If a selected ingester cannot accept writes, the next best ingester is added as its substitute.
// The substitute receives only that ingester's series, so a restart moves few series.
func (z zone) shardOf(seed uint64, size int) zone {
	members := slices.Clone(z.allMembers)
	slices.SortFunc(members, func(a, b zoneMember) int { return cmp.Compare(mix(seed^b.hash), mix(seed^a.hash)) })
	z.shardSize = min(size, len(members))

	end, writable := 0, 0
	for end < len(members) && (end < z.shardSize || writable < size) {
		if members[end].writable {
			writable++
		}
		end++
	}
	z.members = slices.Clone(members[:end]) // Do not retain a copy of the whole zone for each tenant.
	return z
}

// mix is the finalizer of splitmix64 (Steele, Lea, Flood: Fast Splittable Pseudorandom Number
// Generators, 2014). Each bit of x changes about half of the bits of the result. The function is a
// permutation, so distinct inputs stay distinct.
func mix(x uint64) uint64 {
	x ^= x >> 30
	x *= 0xbf58476d1ce4e5b9
	x ^= x >> 27
	x *= 0x94d049bb133111eb
	return x ^ x>>31
}

// hashString returns a hash of s. It computes FNV-1a and then scrambles the bits, because FNV alone
// distributes the upper bits poorly for short strings.
func hashString(s string) uint64 {
	h := uint64(14695981039346656037)
	for i := range len(s) {
		h = (h ^ uint64(s[i])) * 1099511628211
	}
	return mix(h)
}
