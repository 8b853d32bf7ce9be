package fanout

import (
	"cmp"
	"math"
	"slices"
	"strings"

	"github.com/prometheus/prometheus/util/annotations"

	"github.com/duramendb/duramen/protocol/incomplete"
	"github.com/duramendb/duramen/ring"
)

// candidates lists the zones that a request can use, in the order in which to call them, and the
// zones that it cannot use.
type candidates struct {
	zones []ring.Zone
	// need is the number of zones that must respond completely. If it exceeds len(zones), no quorum
	// is possible.
	need int
	// missing lists the excluded zones.
	missing []missing
	// degradable is true if a degraded request could use more zones, or would need fewer.
	degradable bool
}

// missing names an ingester zone that cannot return a complete response to a query, and the reason.
type missing struct{ zone, why string }

// orderZones returns the ingester zones for a query, best first. Zones are
// ordered by health, then by preference (the local zone by default), and then round-robin.
//
// A zone with a gap is left out. For a degraded request, it is ordered last instead.
func (f *Fanout) orderZones(r *ring.Ring, degraded bool, preferred []string, rotation uint64) candidates {
	zones := r.ReadZones()
	fewest, complete := r.ReadQuorum()
	c := candidates{need: complete, degradable: fewest < complete}
	if degraded {
		c.need = fewest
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
		case z.Gap != "" && (!degraded || len(z.Members) == 0):
			c.degradable = c.degradable || len(z.Members) > 0
			c.missing = append(c.missing, missing{z.Name, z.Gap})
		case slices.Contains(preferred, z.Name):
			c.zones = append(c.zones, z)
		default:
			rest = append(rest, z)
		}
	}
	// A Select reads the series from the first zone, which should be the local zone. A process without a
	// zone keeps the order of its plan, which rotates.
	rank := func(z ring.Zone) int {
		if z.Name == f.zone {
			return -1
		}
		return slices.Index(preferred, z.Name)
	}
	slices.SortFunc(c.zones, func(a, b ring.Zone) int { return cmp.Compare(rank(a), rank(b)) })
	if n := uint64(len(rest)); n > 0 {
		c.zones = slices.Concat(c.zones, rest[rotation%n:], rest[:rotation%n])
	}

	penalties := map[string]int{}
	for _, z := range c.zones {
		if z.Gap != "" {
			penalties[z.Name] = math.MaxInt
			continue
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

// gapWarnings returns the reasons why the given zones and the bucket may lack samples in [mint, maxt].
func gapWarnings(r *ring.Ring, zones []string, mint, maxt int64) (all annotations.Annotations) {
	if lost := r.Record().Lost; lost.Overlaps(mint, maxt) {
		all.Add(incomplete.Warning("samples before "+formatTime(lost.End),
			"too many ingesters have lost data, or the bucket is an outdated copy"))
	}

	_, need := r.ReadQuorum()
	reasons := []string{"too few zones are available"}
	for _, z := range r.ReadZones() {
		switch {
		case !slices.Contains(zones, z.Name):
		case z.Gap == "":
			need--
		default:
			reasons = append(reasons, "zone "+z.Name+": "+z.Gap)
		}
	}
	if need > 0 {
		all.Add(incomplete.Temporary(strings.Join(reasons, "; ")))
	}
	return all
}
