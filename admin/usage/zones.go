package usage

import (
	"slices"

	"github.com/duramendb/duramen/ingester"
	"github.com/duramendb/duramen/ring"
)

// zone holds the reports of the ingesters of one zone.
type zone []Report

// since returns the earliest time for which all ingesters of the zone have a series count, in
// milliseconds since the Unix epoch.
func (z zone) since() (latest int64) {
	for _, report := range z {
		latest = max(latest, report.Since)
	}
	return latest
}

// weightedZones is a set of zones whose usage is summed. Multiplying the sum by weight counts each
// replicated series once.
type counted struct {
	zones []zone
	share float64
}

func (c counted) each(fn func(u ingester.TenantUse, share float64)) {
	for _, report := range slices.Concat(c.zones...) {
		for _, u := range report.Written {
			fn(u, c.share)
		}
	}
}

// selectZones chooses the zones whose reports are summed.
//
// current holds the zones in which every ingester responded. If there is no such zone, it holds all
// zones with a response. earlier is the subset with the longest history of series counts. That
// excludes zones with a recently started ingester, whose missing history would look like growth.
func countZones(r *ring.Ring, reports map[string]Report) (now, then counted) {
	if r == nil {
		for _, report := range reports {
			now = counted{[]zone{{report}}, 1}
		}
		return now, now
	}

	var whole, some []zone
	all := 0 // number of zones that have ingesters
	for _, z := range r.ReadZones() {
		var answered zone
		for _, m := range z.Members {
			if report, ok := reports[m.ID]; ok {
				answered = append(answered, report)
			}
		}
		if len(z.Members) > 0 {
			all++
		}
		if len(answered) > 0 {
			some = append(some, answered)
			if len(answered) == len(z.Members) {
				whole = append(whole, answered)
			}
		}
	}
	if len(whole) > 0 {
		some = whole
	}

	of := func(chosen []zone) counted {
		return counted{chosen, r.ReplicaWeight(all, len(chosen))}
	}
	var oldest int64
	for i, z := range some {
		if since := z.since(); i == 0 || since < oldest {
			oldest = since
		}
	}
	return of(some), of(slices.DeleteFunc(slices.Clone(some), func(z zone) bool {
		return z.since() > oldest+ingester.HistoryStep.Milliseconds()
	}))
}
