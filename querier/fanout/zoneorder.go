package fanout

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/prometheus/prometheus/util/annotations"

	"github.com/duramendb/duramen/ring"
)

// candidates is the order in which zones are asked, and those that cannot be.
type candidates struct {
	zones []ring.Zone
	// need is how many must answer in full; above len(zones) there is no quorum.
	need int
	// missing says why each other zone was not asked; tailLoss that one of them lacks no more than a moment.
	missing  []missing
	tailLoss bool
}

// missing is a zone that does not answer in full, and why.
type missing struct{ zone, why string }

// orderZones orders the zones of a ring for a query that begins at mint: those without a member that is away, then the preferred
// ones or that of this process; the others take turns.
//
// A zone with a disk that may lack samples above mint counts as missing, even though its ingesters answer: an acknowledged
// sample of then is in a quorum of the others, or it is in the bucket. With tailLoss set one counts all the same that lacks no
// more than what came in a moment, as after a power cut: the last of all, and the answer says so.
func (f *Fanout) orderZones(r *ring.Ring, mint int64, tailLoss bool, preferred []string, turn uint64) candidates {
	zones, maxUnavailable := r.ReadZones(), r.MaxUnavailableZones()
	c := candidates{need: len(zones) - maxUnavailable}
	if maxUnavailable < 0 {
		c.need = len(zones) + 1 // zones of which nobody has heard hold what these do not
	}
	if len(preferred) == 0 {
		preferred = []string{f.zone}
		own := slices.IndexFunc(zones, func(z ring.Zone) bool { return z.Name == f.zone })
		zones = slices.Concat(zones[own+1:], zones[:own+1]) // so that processes of different zones ask different ones beside their own
		if turn == 0 {
			turn = f.turn.Add(1)
		}
	}
	var others []ring.Zone
	for _, z := range zones {
		switch {
		case z.CompleteFrom > mint && (!tailLoss || z.TailLossFrom > mint):
			c.tailLoss = c.tailLoss || z.TailLossFrom <= mint
			c.missing = append(c.missing, missing{z.Name, "a disk may lack samples before " + formatTime(z.CompleteFrom) +
				", of which the bucket may not have all"})
		case slices.Contains(preferred, z.Name):
			c.zones = append(c.zones, z)
		default:
			others = append(others, z)
		}
	}
	if n := uint64(len(others)); n > 0 {
		c.zones = slices.Concat(c.zones, others[turn%n:], others[:turn%n])
	}
	doubts := map[string]int{}
	for _, z := range c.zones {
		if z.CompleteFrom > mint {
			doubts[z.Name] = math.MaxInt
			continue
		}
		if r.RecentlyForgot(z.Name, f.now()) {
			doubts[z.Name] = 1 // The other zones together hold every acknowledged sample.
		}
		for _, m := range z.Members {
			doubts[z.Name] += f.doubt(r, m)
		}
	}
	slices.SortStableFunc(c.zones, func(a, b ring.Zone) int { return cmp.Compare(doubts[a.Name], doubts[b.Name]) })
	return c
}

// tailLossWarnings warns about zones that have answered although a machine of theirs stopped without writing its last samples.
func tailLossWarnings(r *ring.Ring, zones []string, mint int64) (all annotations.Annotations) {
	var names []string
	before := int64(0)
	for _, z := range r.ReadZones() {
		if slices.Contains(zones, z.Name) && z.CompleteFrom > mint {
			names, before = append(names, z.Name), max(before, z.CompleteFrom)
		}
	}
	if len(names) > 0 {
		all.Add(fmt.Errorf("samples of a moment before %s may be missing: a machine of zone %s has stopped without writing them, "+
			"and too few other zones answer", formatTime(before), strings.Join(names, " and ")))
	}
	return all
}
