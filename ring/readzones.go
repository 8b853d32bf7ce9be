package ring

import (
	"cmp"
	"math"
	"slices"
	"strings"

	"github.com/duramendb/duramen/ring/record"
)

// Zone lists the ingesters that a query must read in one availability zone.
type Zone struct {
	Name string
	// Members are the ingesters of the zone's disks, including dead ones. All of them must respond.
	// A retired disk that does not run is omitted, and causes a Gap.
	Members []Member
	// Gap is the reason why Members may lack samples that are not in the bucket, or "". A zone with a
	// gap does not count towards a complete result.
	Gap string
}

// ReadZones returns the zones of the membership record, sorted by name. It returns none unless the
// record is open. The result must not be modified.
func (r *Ring) ReadZones() []Zone { return r.readZones }

func (r *Ring) computeReadZones() (zones []Zone) {
	if r.record.Phase != record.Open {
		return nil
	}
	current := map[string]bool{}
	for _, d := range r.record.Disks {
		at, ok := slices.BinarySearchFunc(zones, d.Zone,
			func(z Zone, name string) int { return strings.Compare(z.Name, name) })
		if !ok {
			zones = slices.Insert(zones, at, Zone{Name: d.Zone})
		}
		z := &zones[at]
		current[d.Zone] = current[d.Zone] || d.Retired == 0
		if d.Abandoned != 0 || d.Retired != 0 && !r.Running(d) {
			z.Gap = "a disk of " + d.Instance + " was replaced or removed"
			continue
		}
		z.Members = append(z.Members, r.MemberOf(d))
		if d.Unproven {
			z.Gap = d.Instance + " may have lost samples"
		}
	}

	for i := range zones {
		// A retired disk may have been released, after which it does not learn of joins.
		if z := &zones[i]; !current[z.Name] {
			z.Gap = cmp.Or(z.Gap, "all its ingesters are leaving")
		}
	}
	return zones
}

// ReadQuorum returns how many zones a query needs for a result with a warning, and how many zones
// without a gap it needs for a complete result.
func (r *Ring) ReadQuorum() (degraded, complete int) { return r.record.ReadQuorum(len(r.readZones)) }

// MaxUnavailableZones returns how many zones may be down or have a gap while queries still return
// complete results. It is negative if no result is complete.
func (r *Ring) MaxUnavailableZones() int {
	_, complete := r.ReadQuorum()
	return len(r.readZones) - complete
}

// HoldsOnlyGap reports whether exactly one zone has a gap, and the ingester with the given ID stands for
// that gap. That is an ingester with an unproven or replaced disk, or else the first ingester of the zone.
func (r *Ring) HoldsOnlyGap(id string) bool {
	zones := slices.DeleteFunc(slices.Clone(r.readZones), func(z Zone) bool { return z.Gap == "" })
	if len(zones) != 1 {
		return false
	}

	affected := map[string]bool{}
	for _, d := range r.record.Disks {
		affected[d.Instance] = affected[d.Instance] || d.Unproven || d.Retired != 0
	}
	members := zones[0].Members
	holders := slices.DeleteFunc(slices.Clone(members), func(m Member) bool { return !affected[m.ID] })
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

// Floor returns the time, in Unix milliseconds, before which queries must read the bucket, because the
// ingesters may lack samples. It returns math.MinInt64 if the record has no floor.
func (r *Ring) Floor() int64 { return cmp.Or(r.record.Floor, math.MinInt64) }
