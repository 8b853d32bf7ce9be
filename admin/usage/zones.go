package usage

import (
	"slices"

	"github.com/duramendb/duramen/ingester"
	"github.com/duramendb/duramen/ring"
)

// zone has the reports of its ingesters.
type zone []Report

// since is from when on all of them know how many series there were.
func (z zone) since() (latest int64) {
	for _, report := range z {
		latest = max(latest, report.Since)
	}
	return latest
}

// counted are zones that are added up. Each series is in so many of them that share makes it one.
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

// countZones returns the zones whose ingesters have all answered, or all that have answered when there is none such. then are those
// of them that know longest how many series there were: an ingester that has just started knows of none.
func countZones(r *ring.Ring, reports map[string]Report) (now, then counted) {
	if r == nil {
		for _, report := range reports {
			now = counted{[]zone{{report}}, 1}
		}
		return now, now
	}
	var whole, some []zone
	all := 0 // zones that hold something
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
