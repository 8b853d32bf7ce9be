package fanout

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/prometheus/prometheus/util/annotations"

	"github.com/duramendb/duramen/internal/incomplete"
	"github.com/duramendb/duramen/ring"
)

// candidates lists the zones that a request can use, in the order in which to call them, and the
// zones that it cannot use.
type candidates struct {
	zones []ring.Zone
	// need is the number of zones that must respond completely. If it exceeds len(zones), no quorum
	// is possible.
	need int
	// missing lists the excluded zones. softLoss is true if one of them has only a soft loss.
	missing  []missing
	softLoss bool
}

// missing names an ingester zone that cannot return a complete response to a query, and the reason.
type missing struct{ zone, why string }

// orderZones returns the ingester zones for a query that starts at mint, best first. Zones are
// ordered by health, then by preference (the local zone by default), and then round-robin.
//
// A zone that may have lost samples in the query's time range is left out. If softLoss is true, a
// zone with only a soft loss is ordered last instead.
func (f *Fanout) orderZones(r *ring.Ring, mint int64, softLoss bool, preferred []string, rotation uint64) candidates {
	zones, maxUnavailable := r.ReadZones(), r.MaxUnavailableZones()
	c := candidates{need: len(zones) - maxUnavailable}
	if maxUnavailable < 0 {
		c.need = len(zones) + 1 // zones that are not in the ring hold samples that the known zones lack
	}

	if len(preferred) == 0 {
		preferred = []string{f.zone}
		own := slices.IndexFunc(zones, func(z ring.Zone) bool { return z.Name == f.zone })
		// Processes in different zones choose different additional zones.
		zones = slices.Concat(zones[own+1:], zones[:own+1])
		if rotation == 0 {
			rotation = f.rotation.Add(1)
		}
	}

	var rest []ring.Zone
	for _, z := range zones {
		switch {
		case z.CompleteFrom > mint && (!softLoss || z.HardLossFrom > mint):
			c.softLoss = c.softLoss || z.HardLossFrom <= mint
			// Leaving the zone out is safe, because every acknowledged sample is also in another
			// zone or in the bucket.
			c.missing = append(c.missing, missing{
				z.Name, "a disk may have lost samples before " + formatTime(z.CompleteFrom) +
					", and the bucket may not have all of them",
			})
		case slices.Contains(preferred, z.Name):
			c.zones = append(c.zones, z)
		default:
			rest = append(rest, z)
		}
	}
	if n := uint64(len(rest)); n > 0 {
		c.zones = slices.Concat(c.zones, rest[rotation%n:], rest[:rotation%n])
	}

	penalties := map[string]int{}
	for _, z := range c.zones {
		if z.CompleteFrom > mint {
			// The zone has a soft loss. A query that reads from it gets a warning.
			penalties[z.Name] = math.MaxInt
			continue
		}
		if r.RecentlyForgot(z.Name, f.now()) {
			penalties[z.Name] = 1 // The other zones together hold every acknowledged sample.
		}
		for _, m := range z.Members {
			penalties[z.Name] += f.penalty(r, m)
		}
	}
	slices.SortStableFunc(c.zones, func(a, b ring.Zone) int {
		return cmp.Compare(penalties[a.Name], penalties[b.Name])
	})
	return c
}

// softLossWarnings returns a query warning if any of the given zones may lack samples after mint.
func softLossWarnings(r *ring.Ring, zones []string, mint int64) (all annotations.Annotations) {
	var names []string
	before := int64(0)
	for _, z := range r.ReadZones() {
		if slices.Contains(zones, z.Name) && z.CompleteFrom > mint {
			names, before = append(names, z.Name), max(before, z.CompleteFrom)
		}
	}
	if len(names) > 0 {
		all.Add(incomplete.Warning("recent samples before "+formatTime(before), fmt.Sprintf(
			"an ingester in zone %s lost power, lost its state files or was forgotten, and too few other zones "+
				"are available",
			strings.Join(names, " and "))))
	}
	return all
}
