package ruler

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/internal/timecmp"
	"github.com/duramendb/duramen/protocol/writestatus"
)

const (
	// maxIngestionWait bounds how long rules wait for remote-write clients to resend their samples
	// after a write outage. It is 30 seconds less than the total allowed wait, which leaves time
	// for rules that also need the results of other rule groups.
	maxIngestionWait = writestatus.MaxWait - 30*time.Second
	// maxRecordingWait limits how long a recording rule waits for late or incomplete data. With the default
	// interval and query offset, its previous result then stays within the lookback of instant queries and alerts.
	maxRecordingWait = 150 * time.Second

	// minRetryWait and maxRetryWait bound how long rules wait after a write outage for remote-write
	// clients to send their first retry. Within these bounds, the wait equals the duration of the
	// outage, because clients back off exponentially. The longest default backoff of common clients
	// is one minute.
	minRetryWait = 15 * time.Second
	maxRetryWait = time.Minute

	// maxOutageReplay limits how far back rules catch up on the evaluations that they missed during
	// a write outage, because catching up delays current alerts.
	maxOutageReplay = time.Hour

	// These constants determine how often a ruler polls the write status of the distributors. Each
	// ruler polls every distributor, so the interval grows with the number of distributors.
	minStatusInterval            = time.Second
	maxStatusInterval            = 10 * time.Second
	statusIntervalPerDistributor = 100 * time.Millisecond
	// maxStatusAge is how long a successful poll of the distributors counts as proof that writes
	// are accepted. The limit matters after the process was suspended, because rule groups then
	// wake up before the next poll.
	maxStatusAge = 30 * time.Second

	// clusterStartupTime is how long a new cluster may take to accept its first write.
	clusterStartupTime = 30 * time.Second
	// sameStartMargin is how long before a ruler a distributor may become ready if both start together.
	sameStartMargin = 5 * time.Second
)

// outage is a period in which the cluster did not accept writes of samples.
type outage struct{ start, end time.Time }

// outageTracker records recent write outages, and decides which rule evaluations must wait because
// their input samples may not have arrived yet. It is safe for concurrent use. See
// docs/concepts/rules.md#write-outages.
type outageTracker struct {
	exemptTenant string
	log          *slog.Logger

	mu sync.RWMutex
	// confirmed is the last time at which a distributor is known to have accepted writes. While it is
	// zero, no outage is detected.
	confirmed time.Time
	// responded is the end of the poll that began at confirmed. See pollEnded.
	responded time.Time
	// polled is true once confirmed is based on a poll rather than on the progress from before the
	// start.
	polled bool
	down   bool // no distributor accepted writes at the last poll
	idle   bool // no tenant has rules that could wait

	all      []outage // outages that affect all tenants, oldest first
	byTenant map[string][]outage
	tenants  map[string]writestatus.Tenant
	progress map[string]time.Time // by group key, see Ruler.Progress
}

// hold describes why a rule evaluation must be postponed: samples cannot be written at present, or
// such an outage has only just ended. The zero value means that the evaluation may run.
type hold struct {
	reason string
	// outageEnd is the end of the outage, or the current time while it lasts.
	outageEnd time.Time
	// suspected is true if the outage is only assumed, because no poll has confirmed writes yet.
	suspected bool
}

// check decides whether a rule evaluation must be postponed. After a write outage, the samples that
// the rule reads may not have arrived yet. check returns the reason to wait, or the zero value if
// the evaluation may run. The evaluation is scheduled for evalTime and queries samples at
// queryTime.
//
// The "inputs" callback must identify the other rule groups whose results the rule reads. It is
// called without o.mu held.
func (o *outageTracker) check(tenantID string, evalTime, queryTime, now time.Time, inputs func() []string) hold {
	if tenantID == o.exemptTenant {
		return hold{}
	}

	o.mu.RLock()
	unconfirmed := o.unconfirmed(now) && evalTime.After(o.confirmed)
	recent := slices.Concat(o.all, o.byTenant[tenantID])
	delivered, progress := time.UnixMilli(o.tenants[tenantID].DeliveredUpTo), o.progress
	o.mu.RUnlock()
	if unconfirmed {
		return hold{"no distributor is accepting writes", now, true}
	}

	for _, out := range recent {
		elapsed := now.Sub(out.end)
		if !evalTime.After(out.start) || elapsed >= writestatus.MaxWait {
			continue
		}
		retried := elapsed >= min(max(out.end.Sub(out.start), minRetryWait), maxRetryWait)
		if caughtUp := retried && !delivered.Before(queryTime); !caughtUp && elapsed < maxIngestionWait {
			return hold{"remote-write clients have not yet resent their samples after a write outage", out.end, false}
		}
		for _, key := range inputs() {
			if progress[key].Before(evalTime) {
				return hold{"another rule group has not caught up after a write outage", out.end, false}
			}
		}
	}
	return hold{}
}

// lags reports whether a client of the tenant is sending samples, but has not reached queryTime yet. Only
// recording rules wait for such a client, because their results are permanent.
func (o *outageTracker) lags(tenantID string, evalTime, queryTime, now time.Time) bool {
	if tenantID == o.exemptTenant || now.Sub(evalTime) >= maxRecordingWait {
		return false
	}
	o.mu.RLock()
	defer o.mu.RUnlock()
	reached := o.tenants[tenantID].LaggingAt
	return reached != 0 && reached < queryTime.UnixMilli()
}

// unconfirmed reports whether the ruler lacks recent confirmation that the distributors accept
// writes, in which case an outage may be in progress. The caller must hold o.mu.
func (o *outageTracker) unconfirmed(now time.Time) bool {
	return !o.confirmed.IsZero() && (o.down || !o.polled || now.Sub(o.confirmed) > maxStatusAge)
}

// confirmedUpTo returns the time up to which distributors are known to have accepted writes. That
// is the current time, unless a write outage may be in progress.
func (o *outageTracker) confirmedUpTo(now time.Time) time.Time {
	o.mu.RLock()
	defer o.mu.RUnlock()
	if o.unconfirmed(now) {
		return timecmp.Earlier(now, o.confirmed)
	}
	return now
}

// ingestedUpTo returns the time up to which the samples of all tenants have been ingested, or zero
// if that time is unknown. Rules can be evaluated for earlier times without waiting for delayed
// samples. The result does not depend on whether rule evaluations succeed.
func (o *outageTracker) ingestedUpTo(now time.Time) time.Time {
	o.mu.RLock()
	defer o.mu.RUnlock()
	recent := slices.Clone(o.all)
	for _, known := range o.byTenant {
		recent = append(recent, known...)
	}

	upTo := o.confirmed
	for _, out := range recent {
		if now.Sub(out.end) < writestatus.MaxWait {
			upTo = timecmp.Earlier(upTo, out.start)
		}
	}
	return upTo
}

// horizon returns the reference time for deciding whether a tenant's missed rule evaluations are
// too old to run. This is normally the current time.
//
// During a write outage and for a while afterwards, it is an earlier time. Evaluations that had to
// wait for the outage to end then appear younger, so that they are not skipped.
func (o *outageTracker) horizon(tenantID string, now time.Time) time.Time {
	if tenantID == o.exemptTenant {
		return now
	}
	o.mu.RLock()
	defer o.mu.RUnlock()
	recent := slices.Concat(o.all, o.byTenant[tenantID])
	if o.unconfirmed(now) {
		recent = append(recent, outage{o.confirmed, now})
	}

	horizon := now
	// An outage can move the horizon back to the start of that outage, but no further.
	for _, out := range recent {
		horizon = timecmp.Earlier(horizon, timecmp.Later(out.start, out.end.Add(catchUpTime-maxOutageReplay)))
	}
	return horizon
}

// assumeConfirmed makes the tracker assume that ingestion worked up to time t. It supplies an
// initial value at startup, and has no effect once the distributors have been polled successfully.
// A distributor that was ready at firstReadyBy counts as started for the first time.
func (o *outageTracker) assumeConfirmed(t, firstReadyBy time.Time) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.polled {
		o.confirmed, o.responded = t, firstReadyBy
	}
}

// setIdle pauses (true) or resumes (false) the polling of distributors for write outages. The ruler
// postpones rule evaluations during such an outage, so polling may be paused only if there are no
// rules to postpone.
func (o *outageTracker) setIdle(idle bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.idle = idle
	if idle {
		// Reset the tracker at once, because a rule may be created before skipPoll resets it.
		o.confirmed, o.polled = time.Time{}, true
	}
}

// skipPoll reports whether the ruler can skip its periodic check for a write outage. The ruler
// polls the distributors for outages only in order to postpone rule evaluations, so the check is
// unnecessary if no tenant has rules that can be postponed.
func (o *outageTracker) skipPoll() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.idle {
		// Reset the tracker, so that the gap between polls is not mistaken for an outage.
		o.confirmed, o.polled = time.Time{}, true
	}
	return o.idle
}

// update records the write outages (periods in which samples could not be ingested) that the
// distributors have reported. It returns true if rule evaluations may have to wait because of an
// outage. The "now" argument is the time at which the reports were requested.
func (o *outageTracker) update(now time.Time, reports []writestatus.Report) (waiting bool) {
	var uptime time.Duration
	for _, report := range reports {
		uptime = max(uptime, report.Uptime)
		waiting = waiting || report.HasOutage
	}
	tenants := writestatus.Merge(reports)

	// Both updates share one critical section: an outage must be on record before rules are released.
	o.mu.Lock()
	wentDown := uptime == 0 && !o.down && o.polled && !o.confirmed.IsZero()
	ended, detected := o.updateUptime(now, uptime)
	newOutages := o.updateTenants(now, tenants)
	waiting = waiting || len(o.all) > 0 && now.Sub(o.all[len(o.all)-1].end) < writestatus.MaxWait
	o.mu.Unlock()

	if wentDown {
		o.log.Warn("no distributor is accepting writes, rule evaluation is paused")
	}
	if detected {
		o.log.Info("rule evaluation is waiting for ingestion to catch up", "from", ended.start, "to", ended.end)
	}
	for id, out := range newOutages {
		o.log.Warn(
			"tenant writes failed, so recent samples may be missing; rule evaluation is paused for the tenant to "+
				"avoid wrong results",
			"tenant", id, "from", out.start)
	}
	return waiting
}

// updateUptime detects a past period in which all distributors were down. If it finds one, it
// records the outage and returns it with true. The "uptime" argument is the longest uptime among
// the distributors, or 0 if none is up. The caller must hold o.mu.
func (o *outageTracker) updateUptime(now time.Time, uptime time.Duration) (out outage, detected bool) {
	o.all = dropExpired(o.all, now)
	if o.down = uptime == 0; o.down {
		return outage{}, false
	}

	// If all distributors came up after the last successful poll, the time in between counts as an
	// outage for all tenants.
	out = outage{o.confirmed, now.Add(-uptime)}
	o.confirmed, o.polled = now, true
	if detected = !out.start.IsZero() && out.end.After(timecmp.Later(out.start, o.responded)); detected {
		o.all = append(o.all, out)
	}
	return out, detected
}

// pollEnded records when the ruler finished its latest poll of the distributors' status. Outages
// are detected from the distributors' start times. A distributor that became ready during the poll
// must not be mistaken for one that restarted after it.
func (o *outageTracker) pollEnded(at time.Time) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.down {
		// A slow poll, or a suspended process, must not hide a real outage.
		o.responded = timecmp.Earlier(at, o.confirmed.Add(minStatusInterval))
	}
}

// updateTenants records, for each tenant, the outages during which its samples could not be
// written. It returns the newly detected outages by tenant ID. The caller must hold o.mu.
func (o *outageTracker) updateTenants(now time.Time, tenants map[string]writestatus.Tenant) map[string]outage {
	o.tenants = tenants
	added := map[string]outage{}
	for id, t := range tenants {
		if t.OutageEnd == 0 {
			continue
		}
		out, known := outage{time.UnixMilli(t.OutageStart), time.UnixMilli(t.OutageEnd)}, o.byTenant[id]
		if last := len(known) - 1; last >= 0 && !out.start.After(known[last].end) {
			known[last].end = timecmp.Later(known[last].end, out.end)
			continue
		}
		o.byTenant[id], added[id] = append(known, out), out
	}

	for id, known := range o.byTenant {
		if o.byTenant[id] = dropExpired(known, now); len(o.byTenant[id]) == 0 {
			delete(o.byTenant, id)
		}
	}
	return added
}

// dropExpired filters a list of outages (periods in which samples could not be written). It removes
// the outages that are too old to affect rule evaluation.
func dropExpired(known []outage, now time.Time) []outage {
	// If the clock was set back, an outage may end in the future. End it now, so that rules do not
	// wait indefinitely.
	for i := range known {
		known[i].end = timecmp.Earlier(known[i].end, now)
	}
	return slices.DeleteFunc(known, func(out outage) bool { return now.Sub(out.end) > writestatus.MaxWait+catchUpTime })
}

func (o *outageTracker) setProgress(progress map[string]time.Time) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.progress = progress
}

// watchWrites polls the distributors to detect outages in which samples cannot be ingested, so that
// rule evaluations can be postponed. It runs until ctx is canceled.
func (r *Ruler) watchWrites(ctx context.Context) error {
	// waiting is true as long as any evaluation may be postponed. Each poll then also fetches the
	// write status of each tenant, and the time up to which each rule group has been evaluated.
	for waiting := false; ; {
		var reports []writestatus.Report
		if !r.outages.skipPoll() {
			r.outages.assumeConfirmed(r.progressBeforeStart())
			now := r.now().Round(0) // The monotonic clock stops while the machine is suspended.
			reports = r.cluster.WriteStatus(ctx, waiting)
			if ctx.Err() != nil {
				return ctx.Err()
			}
			if !waiting && slices.ContainsFunc(reports, func(r writestatus.Report) bool { return r.HasOutage }) {
				// These reports lack the per-tenant status. Applying them would release the rules
				// of a starting ruler.
				waiting = true
				continue
			}

			waiting = r.outages.update(now, reports)
			r.outages.pollEnded(r.now().Round(0))
			var progress map[string]time.Time
			if waiting {
				progress = r.cluster.GroupProgress(ctx)
			}
			r.outages.setProgress(progress)
		}

		interval := time.Duration(len(reports)) * statusIntervalPerDistributor
		if err := service.Wait(ctx, min(max(interval, minStatusInterval), maxStatusInterval)); err != nil {
			return err
		}
	}
}

// progressBeforeStart estimates when the cluster last accepted samples before this process started.
// Rule evaluation pauses during a write outage, so the estimate is the time up to which rules had
// been evaluated.
//
// It returns the zero time for the first start of a new installation, which is not the end of an
// outage. At a later start without known progress, writes may have stopped at any time since the
// installation. firstReadyBy is then set for outageTracker.assumeConfirmed.
func (r *Ruler) progressBeforeStart() (progress, firstReadyBy time.Time) {
	peersUpTo := r.cluster.EvaluatedUpTo()
	if !r.savedProgress.IsZero() {
		return timecmp.Later(r.savedProgress, peersUpTo), time.Time{}
	}

	if peersUpTo.IsZero() {
		peersUpTo = r.now().Add(-catchUpTime) // Groups start here if no progress is known.
	}
	if !r.clusterIsNew(peersUpTo) {
		return peersUpTo, time.Time{}
	}
	if !r.restarted && r.clusterIsNew(r.startedAt) {
		return time.Time{}, time.Time{}
	}
	created := r.cluster.CreatedAt()
	return created, timecmp.Earlier(created.Add(clusterStartupTime), r.startedAt.Add(-sameStartMargin))
}

// clusterIsNew reports whether the cluster may still have been starting for the first time at t.
func (r *Ruler) clusterIsNew(t time.Time) bool {
	created := r.cluster.CreatedAt()
	return created.IsZero() || t.Sub(created) < clusterStartupTime
}
