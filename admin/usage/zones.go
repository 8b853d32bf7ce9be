package usage

import (
	"slices"

	"github.com/duramendb/duramen/ingester"
	"github.com/duramendb/duramen/ring"
)

// zone holds the usage statistics that the ingesters of one availability zone have reported.
type zone []Report

// since returns the earliest time for which all ingesters of the zone have recorded series counts,
// in milliseconds since the Unix epoch.
func (z zone) since() (latest int64) {
	for _, report := range z {
		latest = max(latest, report.Since)
	}
	return latest
}

// weightedZones is a set of zones whose usage figures, such as active series, are added up. The sum
// is multiplied by weight to correct for replication, so that each series counts only once.
type weightedZones struct {
	zones  []zone
	weight float64
}

func (c weightedZones) each(fn func(u ingester.TenantUsage, weight float64)) {
	for _, report := range slices.Concat(c.zones...) {
		for _, u := range report.Written {
			fn(u, c.weight)
		}
	}
}

// CountsAllSeries reports whether the ingesters in reports hold a replica of every series. That is the
// case if fewer zones than the replication factor lack a report. The ring r is nil on a single node.
func CountsAllSeries(r *ring.Ring, reports map[string]Report) bool {
	if r == nil {
		return len(reports) > 0
	}
	isMissing := func(m ring.Member) bool { _, ok := reports[m.ID]; return !ok }
	total, incomplete := 0, 0
	for _, z := range r.ReadZones() {
		if len(z.Members) > 0 {
			total++
		}
		if slices.ContainsFunc(z.Members, isMissing) {
			incomplete++
		}
	}
	return incomplete == 0 || incomplete < min(total, r.RF())
}

// selectZones chooses the availability zones whose ingester reports are used to compute tenant
// usage. The first result is for the present usage. The second result is for the past series count,
// from which growth is computed, and omits zones whose history is too short.
func selectZones(r *ring.Ring, reports map[string]Report) (current, earlier weightedZones) {
	if r == nil {
		for _, report := range reports {
			current = weightedZones{[]zone{{report}}, 1}
		}
		return current, current
	}

	var complete, usable []zone
	total := 0 // number of zones that have ingesters
	for _, z := range r.ReadZones() {
		var responded zone
		for _, m := range z.Members {
			if report, ok := reports[m.ID]; ok {
				responded = append(responded, report)
			}
		}
		if len(z.Members) > 0 {
			total++
		}
		if len(responded) > 0 {
			usable = append(usable, responded)
			if len(responded) == len(z.Members) {
				complete = append(complete, responded)
			}
		}
	}
	// Prefer zones in which every ingester responded. If there are none, use all zones with a
	// response.
	if len(complete) > 0 {
		usable = complete
	}

	weigh := func(chosen []zone) weightedZones {
		return weightedZones{chosen, r.ReplicaWeight(total, len(chosen))}
	}
	// For the past series count, omit zones that have a shorter history, for example after an
	// ingester restart. Their missing history would look like growth.
	var oldest int64
	for i, z := range usable {
		if since := z.since(); i == 0 || since < oldest {
			oldest = since
		}
	}
	return weigh(usable), weigh(slices.DeleteFunc(slices.Clone(usable), func(z zone) bool {
		return z.since() > oldest+ingester.HistoryStep.Milliseconds()
	}))
}
