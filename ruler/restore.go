package ruler

import (
	"context"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/rules"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/timecmp"
	"github.com/duramendb/duramen/protocol/incomplete"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
	"github.com/duramendb/duramen/tenant/budget/rulememory"
)

// outageTolerance is the maximum age of an ALERTS_FOR_STATE sample from which the state of an alert
// is restored. The value is Prometheus' default.
const outageTolerance = time.Hour

// restore recovers the state of a rule's alerts from the ALERTS_FOR_STATE series, so that a restart
// or a move to another ruler does not change when they fire and resolve. It must be called after
// the rule's first evaluation. It repeats that evaluation with the restored state and returns the
// resulting samples.
//
// Unlike Prometheus' rules.Group.RestoreForState, it returns an error on a temporary storage
// failure, so that the caller can retry. It also preserves subsecond precision, and restores alerts
// that are active only because of keep_firing_for.
func (e *evaluation) restore(ctx context.Context, rule *rules.AlertingRule) (promql.Vector, error) {
	if rule.ActiveAlertsCount() == 0 && rule.KeepFiringFor() == 0 {
		rule.SetRestored(true)
		return nil, nil
	}

	charge := e.accounts.NewCharge(e.tenant, memaccount.Queries)
	defer charge.Release()
	states, err := e.readStates(ctx, rule, &charge)
	// Self-monitoring alerts must fire while storage is unavailable, so they do not wait for their state.
	if errkind.Of(err).Retry() && e.tenant != e.opts.SelfMonitoringTenant {
		return nil, err
	} else if err != nil {
		e.log.Warn("failed to restore alert state", "tenant", e.tenant, "alert", rule.Name(), "err", err)
		if e.tenant != e.opts.SelfMonitoringTenant {
			e.gap = "the alerts start again, because their stored state cannot be read: " + err.Error()
		}
	}

	sched, hold := scheduleOf(e.group), rule.HoldDuration()
	activeAt, firing := map[string]time.Time{}, map[string]bool{}
	for key, s := range states {
		s.t += e.offset.Milliseconds() // Convert the sample timestamp to the evaluation time.
		activeAt[key] = s.activeAt(sched, e.evalTime.UnixMilli(), hold)
		if s.wasFiring(hold) {
			firing[key] = true
		}
	}
	kept, err := e.findKeptAlerts(ctx, rule, firing)

	// Pending alerts that the expression does not return are removed by the next evaluation.
	rule.ForEachActiveAlert(func(alert *rules.Alert) {
		key := alert.Labels.String()
		if found, ok := kept[key]; ok {
			*alert = found
		} else {
			alert.KeepFiringSince = time.Time{}
		}
		alert.State, alert.ActiveAt = rules.StatePending, e.evalTime
		alert.FiredAt, alert.ResolvedAt = time.Time{}, time.Time{}
		if since, ok := activeAt[key]; ok {
			alert.ActiveAt = since
		}
		if _, ok := kept[key]; ok && err == nil {
			alert.State = rules.StateFiring
			alert.FiredAt = timecmp.Earlier(e.evalTime, sched.first(alert.ActiveAt.Add(hold)))
		}
	})
	if err != nil {
		return nil, err
	}
	rule.SetRestored(true)
	samples, err := e.evaluate(ctx, e.evalTime)
	if err != nil {
		// The next evaluation repeats the restore. It first removes pending alerts that the expression omits.
		rule.SetRestored(false)
		rule.ForEachActiveAlert(func(alert *rules.Alert) { alert.State = rules.StatePending })
	}
	return samples, err
}

// findKeptAlerts recovers, after a restart, the alerts that must keep firing because of
// keep_firing_for. The "wanted" argument holds the label sets of all alerts that were firing before
// the restart. The result holds the alerts that were found, keyed by label set.
//
// The rule must already have been evaluated at e.evalTime. findKeptAlerts evaluates it again at
// earlier times, so the caller must correct the state of the rule's alerts afterwards.
func (e *evaluation) findKeptAlerts(
	ctx context.Context, rule *rules.AlertingRule, wanted map[string]bool,
) (map[string]rules.Alert, error) {
	found, deadline := map[string]rules.Alert{}, e.now().Add(e.queryTimeout())
	// No sample records an alert's annotations or when its condition ended. Evaluating is also the
	// only way to add an alert to a rules.AlertingRule. Therefore step back through earlier
	// evaluation times until all alerts are found or keep_firing_for is exceeded.
	for evalTime := e.evalTime; ; {
		rule.ForEachActiveAlert(func(alert *rules.Alert) {
			key := alert.Labels.String()
			if !wanted[key] {
				alert.State = rules.StatePending
				return
			}
			if _, ok := found[key]; !ok {
				// Reset if the evaluation at e.evalTime returns the alert.
				alert.KeepFiringSince = evalTime.Add(e.group.Interval())
				found[key] = *alert
			}
			// Keeps the alert during the earlier evaluations.
			alert.State, alert.ActiveAt = rules.StateFiring, time.Time{}
		})

		if len(found) == len(wanted) || e.evalTime.Sub(evalTime) >= rule.KeepFiringFor() {
			return found, nil
		}
		evalTime = evalTime.Add(-e.group.Interval())
		_, err := e.evaluate(ctx, evalTime)
		switch {
		case errkind.Of(err).Retry():
			return found, err
		case e.now().After(deadline):
			e.log.Warn("timed out restoring keep_firing_for state", "tenant", e.tenant, "alert", rule.Name(),
				"alerts", len(wanted)-len(found))
			return found, nil
		}
	}
}

// alertState is the last ALERTS_FOR_STATE sample of an alert. t is the sample timestamp in
// milliseconds. since is the sample value, which is the Unix time in seconds at which the alert
// became active.
type alertState struct {
	t     int64
	since float64

	alertKey uint64 // see alertKeyFunc
}

// wasFiring reports whether the alert was firing at the time of its last stored sample. The hold
// parameter is the "for" duration of the alerting rule.
func (s alertState) wasFiring(hold time.Duration) bool {
	return time.UnixMilli(s.t).Sub(time.Unix(int64(s.since), 0)) >= hold
}

// activeAt returns the ActiveAt time for an alert that is restored from its stored state. If
// evaluations were missed while the alert was pending, ActiveAt moves forward, so that the gap does
// not count toward the rule's "for" duration.
//
// The "at" argument is the current evaluation time in milliseconds, and "hold" is the "for"
// duration.
func (s alertState) activeAt(sched schedule, at int64, hold time.Duration) time.Time {
	since := time.Unix(int64(s.since), 0).UTC()
	if evalTime := sched.first(since); evalTime.Sub(since) < time.Second {
		since = evalTime // Recover the subsecond precision that the sample lost.
	}

	missed := time.Duration(at-s.t) * time.Millisecond
	if missed <= 2*sched.interval || s.wasFiring(hold) {
		return since // No evaluation was missed, allowing for a changed interval, or the alert was already firing.
	}
	return since.Add(missed)
}

// readStates returns the last stored state of each alert of rule, keyed by the alert's labels.
func (e *evaluation) readStates(
	ctx context.Context, rule *rules.AlertingRule, charge *memaccount.Charge,
) (map[string]alertState, error) {
	at := e.evalTime.Add(-e.offset).UnixMilli()
	q, err := e.store.Queryable(e.tenant).Querier(at-outageTolerance.Milliseconds(), at)
	if err != nil {
		return nil, err
	}
	defer q.Close() //nolint:errcheck // a close error does not affect the samples already read
	set, err := rule.QueryForStateSeries(ctx, q)
	if err != nil {
		return nil, err
	}
	states, err := lastStates(set, alertKeyFunc(rule), charge)
	for text := range set.Warnings() {
		if incomplete.IsWarning(text) {
			e.gap = text
		}
	}
	return states, err
}

// lastStates returns the last sample of each ALERTS_FOR_STATE series in set, keyed by the labels
// without the metric name. Series that end with a stale marker are omitted.
func lastStates(
	set storage.SeriesSet, keyOf func(labels.Labels) uint64, charge *memaccount.Charge,
) (map[string]alertState, error) {
	states := map[string]alertState{}
	var it chunkenc.Iterator
	for set.Next() {
		var last alertState
		it = set.At().Iterator(it)
		for it.Next() == chunkenc.ValFloat {
			last.t, last.since = it.At()
		}
		if err := it.Err(); err != nil {
			return nil, err
		}
		if last.t != 0 && !value.IsStaleNaN(last.since) {
			lset := set.At().Labels().DropReserved(func(name string) bool { return name == labels.MetricName })
			key := lset.String()
			if err := charge.Grow(alertOverhead + rulememory.HeapBytes(len(key))); err != nil {
				return nil, err
			}
			last.alertKey = keyOf(lset)
			states[key] = last
		}
	}
	return states, set.Err()
}
