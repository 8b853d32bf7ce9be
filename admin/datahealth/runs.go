package datahealth

import (
	"strings"
	"time"

	"github.com/duramendb/duramen/distributor/clients"
)

// FailedRuns counts the consecutive failed runs of a batch job. A distributor cannot count them, because each
// request can reach another distributor.
type FailedRuns struct {
	Count int       `json:"count"`
	Last  time.Time `json:"last"`
	// Ended is true if a minute has passed without a failure.
	Ended bool `json:"ended"`
}

// recurring reports whether the job has failed too often for a single mistake.
func (f FailedRuns) recurring(denied bool) bool { return f.Count >= 3 || f.Count == 2 && denied }

// oldTokenSuffix contains a space, so that no credential has such a name.
const oldTokenSuffix = " with an old token"

// jobOf returns the key of a rejection in Tenant.FailedRuns. Old tokens count separately, because the successes of
// the credential come from clients that have the new token.
func jobOf(r clients.Rejection) string {
	if r.OldToken {
		return r.Credential + oldTokenSuffix
	}
	return r.Credential
}

// countFailedRuns sets t.FailedRuns. It keeps only credentials with a reported rejection, which bounds the memory.
func (t *Tenant) countFailedRuns(previous map[string]FailedRuns, now time.Time) {
	failed, accepted := map[string]time.Time{}, map[string]time.Time{}
	keepLatest := func(times map[string]time.Time, credential string, age int) {
		if at := now.Add(-time.Duration(age) * time.Second); at.After(times[credential]) {
			times[credential] = at
		}
	}
	for _, r := range t.reported.Rejections {
		if r.Unresolved {
			keepLatest(failed, jobOf(r), r.Age)
		}
	}
	for _, c := range t.reported.Clients {
		keepLatest(accepted, c.Credential, c.Age+c.FailingFor)
	}

	t.FailedRuns = map[string]FailedRuns{}
	for job, at := range failed {
		success, tracked := accepted[job]
		if !tracked && !strings.HasSuffix(job, oldTokenSuffix) {
			success = accepted[clients.Other]
		}
		runs := previous[job]
		if !success.Before(runs.Last) {
			runs = FailedRuns{Ended: true}
		}
		// Distributors may have forgotten the success that followed an old failure.
		if at.After(success) && at.After(runs.Last) && now.Sub(at) <= recurringSeconds*time.Second {
			if runs.Ended && at.Sub(runs.Last) > clients.RunGap {
				runs.Count++
			}
			runs.Last = at
		}
		if runs.Count > 0 {
			runs.Ended = now.Sub(runs.Last) >= time.Minute
			t.FailedRuns[job] = runs
		}
	}
}
