package hapair

import "slices"

const (
	// runBreak is the distance in milliseconds above which two samples belong to different runs. It equals the
	// lowest failover timeout.
	runBreak = 20_000
	// maxRuns limits the runs of a request and of a claim.
	maxRuns = 32
	// oldestTime bounds the timestamps of runs, so that their distances cannot overflow.
	oldestTime = -1 << 60
)

// run is a range [From, To] of sample time in which a replica has samples without a long pause.
type run struct {
	From int64 `json:"from"`
	To   int64 `json:"to"`
}

// addRun adds r to a sorted list, and joins the runs that are at most distance apart. If the list becomes longer
// than maxRuns, addRun also joins the two closest runs.
func addRun(runs []run, r run, distance int64) []run {
	first := len(runs)
	for first > 0 && runs[first-1].To+distance >= r.From {
		first--
	}
	end := first
	for ; end < len(runs) && runs[end].From-distance <= r.To; end++ {
		r = run{min(r.From, runs[end].From), max(r.To, runs[end].To)}
	}
	if end == first+1 {
		runs[first] = r
		return runs
	}
	if runs = slices.Replace(runs, first, end, r); len(runs) <= maxRuns {
		return runs
	}

	closest := 1
	for i := 2; i < len(runs); i++ {
		if runs[i].From-runs[i-1].To < runs[closest].From-runs[closest-1].To {
			closest = i
		}
	}
	runs[closest-1].To = runs[closest].To
	return slices.Delete(runs, closest, closest+1)
}

// clampTime returns the nearest timestamp to t that a run can have.
func clampTime(t int64) int64 { return min(max(t, oldestTime), -oldestTime) }
