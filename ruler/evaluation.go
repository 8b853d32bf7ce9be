package ruler

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/rules"
	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/delta"
	"github.com/duramendb/duramen/protocol/incomplete"
	"github.com/duramendb/duramen/ruler/crashloop"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
	"github.com/duramendb/duramen/tenant/budget/rulememory"
	"github.com/duramendb/duramen/tenant/inputcost/templates"
)

const (
	// minQueryTimeout is the minimum timeout of a rule's query. Groups with a longer evaluation
	// interval use the interval as the timeout. The whole evaluation, including templates and the
	// write, may take three times the query timeout.
	minQueryTimeout = time.Minute
	// alertWriteTimeout bounds how long a stalled write delays the next evaluation of an alerting rule.
	alertWriteTimeout = 10 * time.Second
)

var errTimeout = errors.New("rule evaluation timed out")

// errIncomplete appears only in the health of a rule. The evaluation counts as successful, because a stopped alert
// is worse than an inexact result.
var errIncomplete = errors.New("the rule was evaluated with incomplete data")

// evaluation is one attempt to evaluate one rule at one evaluation time. It runs without the
// group's lock.
type evaluation struct {
	*deps
	attempt

	tenant  string
	sources []string // the tenants that queries read; empty for the rule's own tenant
	group   *rules.Group
	guard   *templates.Guard
	rule    rules.Rule // nil if the evaluation only writes stale markers
	results *results
	offset  time.Duration

	accounts   *memaccount.Accounts
	scratch    rulememory.Scratch
	inputBytes int64 // size of the result of the rule's expression
	reserved   int64 // size of the results that the evaluation will keep
	denied     error // the reason why new alerts were dropped, or nil

	work crashloop.Work
	// skip is the error with which the evaluation fails without running the rule, or nil.
	skip error

	// gap is a warning that samples may be missing, or empty. It comes from the rule's expression, from a query in
	// a template, or from the stored state of the alerts.
	gap string
}

// results holds the data that a rule keeps from its earlier evaluations: the series that it last
// wrote, the samples that still have to be written, and the charges for their memory.
type results struct {
	series []labels.Labels // series of the last evaluation, which get stale markers when they disappear
	// unwritten buffers the ALERTS and ALERTS_FOR_STATE samples whose write failed, oldest first.
	// The evaluation itself is not repeated, because that would delay alerts, and would corrupt
	// their state once later evaluations have run.
	unwritten []batch
	// alertSeries holds the sorted hashes of the series that an alerting rule's expression last returned.
	alertSeries []uint64

	seriesBytes int64 // the reservation of the evaluation that produced series
	peakAlerts  int
	// kept covers the series and the alerts, and buffered covers the unwritten samples.
	kept, buffered, lastError memaccount.Charge
}

// batch holds the samples of one evaluation.
type batch struct {
	evalTime time.Time
	samples  promql.Vector
}

// run evaluates the rule, sends its alerts, writes its results and sets its health.
func (e *evaluation) run(ctx context.Context) (out outcome) {
	start := e.now()
	ctx, cancel := context.WithTimeout(ctx, 3*e.queryTimeout())
	defer cancel()
	if e.writeOnly {
		_ = e.writeAlertState(ctx, &out) // The next evaluation updates the health.
		return out
	}

	err := e.evaluateAndWrite(ctx, &out)
	e.settle()
	if err = cmp.Or(err, e.denied); errors.Is(err, memaccount.ErrExhausted) {
		e.metrics.denied.Inc()
	}
	if err != nil && e.rule != nil {
		e.recordFailure(err)
	}
	if e.gap != "" && out.succeeded {
		e.metrics.incomplete.Inc()
		err = cmp.Or(err, fmt.Errorf("%w: %s", errIncomplete, e.gap))
	}
	if truncation := e.guard.Truncation(e.index); err == nil && truncation != nil {
		err = fmt.Errorf("%w: labels or annotations were dropped: %w", errIncomplete, truncation)
	}
	out.took = e.now().Sub(start)
	if rule := e.rule; rule != nil {
		health := rules.HealthGood
		if err != nil {
			health = rules.HealthBad
		}
		rule.SetHealth(health)
		rule.SetLastError(e.keepError(err))
		rule.SetEvaluationTimestamp(start)
		rule.SetEvaluationDuration(out.took)
	}
	return out
}

// evaluateAndWrite evaluates the rule, sends its alerts and writes its results. It records the
// outcome in out, and returns the error to report as the rule's last error.
func (e *evaluation) evaluateAndWrite(ctx context.Context, out *outcome) error {
	alerting, _ := e.rule.(*rules.AlertingRule)
	samples, err := e.evaluate(ctx, e.evalTime)
	if err == nil && alerting != nil && !alerting.Restored() {
		samples, err = e.restore(ctx, alerting)
	}
	if err != nil {
		if errkind.Of(err).Retry() || ctx.Err() != nil {
			out.retry = err
		}
		return err
	}
	out.succeeded = true

	state := e.results
	samples, series := withStaleMarkers(samples, state.series, e.evalTime.Add(-e.offset))
	if alerting == nil {
		if err = e.write(ctx, samples); errkind.Of(err).Retry() {
			out.retry = err
		} else {
			state.series, state.seriesBytes = series, e.reserved
		}
		return err
	}

	if !e.suppressNotify {
		e.notify(alerting)
	}
	state.series, state.seriesBytes = series, e.reserved
	if len(samples) > 0 {
		state.unwritten = append(state.unwritten, batch{e.evalTime, samples})
	}
	return e.writeAlertState(ctx, out)
}

// evaluate evaluates the rule at evalTime. For an alerting rule, this also updates the state of its
// alerts.
func (e *evaluation) evaluate(ctx context.Context, evalTime time.Time) (promql.Vector, error) {
	if e.rule == nil {
		return nil, nil
	}
	if e.skip != nil {
		return nil, e.skip
	}
	origin := map[string]any{"ruleGroup": map[string]string{"file": e.group.File(), "name": e.group.Name()}}
	ctx = promql.NewOriginContext(ctx, origin)

	var input promql.Vector
	var queried bool
	samples, err := e.evaluateWith(ctx, evalTime, func(ctx context.Context, expr string, at time.Time) (
		_ promql.Vector, err error,
	) {
		input, err = e.query(ctx, expr, at)
		queried = err == nil
		return input, err
	})
	rule, ok := e.rule.(*rules.AlertingRule)
	if !ok {
		return samples, err
	}

	// Drop all new series if they do not fit. A part of them would leave no memory for the other rules.
	state := e.results
	if queried && errors.Is(err, memaccount.ErrExhausted) {
		existing, readErr := e.existingAlertKeys(ctx, rule)
		if readErr != nil {
			return nil, readErr
		}
		e.denied = fmt.Errorf("%w: %w", errNewAlertsDropped, err)
		input = e.withoutNewAlerts(rule, input, existing)
		samples, err = e.evaluateWith(ctx, evalTime, func(context.Context, string, time.Time) (promql.Vector, error) {
			return input, nil
		})
	}
	if err == nil {
		state.alertSeries = make([]uint64, len(input))
		for i := range input {
			state.alertSeries[i] = input[i].Metric.Hash()
		}
		slices.Sort(state.alertSeries)
	}
	return samples, err
}

// evaluateWith evaluates the rule, and gets the result of its expression from input.
func (e *evaluation) evaluateWith(
	ctx context.Context, evalTime time.Time, input rules.QueryFunc,
) (promql.Vector, error) {
	inTemplate := false
	query := func(ctx context.Context, expr string, at time.Time) (promql.Vector, error) {
		if inTemplate {
			return e.query(ctx, expr, at)
		}
		inTemplate = true
		result, err := input(ctx, expr, at)
		if err != nil {
			return nil, err
		}
		e.inputBytes = vectorBytes(result)
		if _, ok := e.rule.(*rules.RecordingRule); ok {
			return result, e.admitSeries(result)
		}
		return result, nil
	}
	samples, err := e.rule.Eval(ctx, e.offset, evalTime, e.guard.Query(e.index, query, e), e.externalURL(),
		e.group.Limit())
	if errors.Is(err, rules.ErrDuplicateAlertLabelSet) {
		err = cmp.Or(ctx.Err(), err) // See templates.Guard.Query.
	}
	if rule, ok := e.rule.(*rules.AlertingRule); ok {
		templates.RemoveStubs(rule, samples)
	}
	return samples, err
}

func (e *evaluation) queryTimeout() time.Duration { return max(e.group.Interval(), minQueryTimeout) }

// query implements rules.QueryFunc.
func (e *evaluation) query(ctx context.Context, expr string, at time.Time) (promql.Vector, error) {
	// The operator may have withdrawn a source tenant since the group was stored.
	if err := tenant.CheckRuleSources(e.limits, e.tenant, e.sources); err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(ctx, e.queryTimeout())
	defer cancel()
	_, records := e.rule.(*rules.RecordingRule)
	if records {
		ctx = delta.WithRecording(ctx)
	}
	ctx = delta.WithGuard(ctx, func() delta.Guard {
		parsed, err := e.opts.Parser.ParseExpr(expr)
		switch {
		case err != nil: // The querier has already parsed the same text.
			return nil
		case records:
			return delta.ForRecordingRule(parsed)
		}
		return delta.ForQuery(parsed)
	})
	result, gaps, err := e.store.QueryRule(ctx, e.tenant, e.sources, expr, at)
	// A stored result is permanent, and a later query would return it without the warning.
	if records && err == nil && e.now().Sub(e.evalTime) < maxRecordingWait {
		if i := slices.IndexFunc(gaps, incomplete.IsTemporary); i >= 0 {
			return nil, errkind.New(errkind.Unavailable, "the result is not recorded: %s", gaps[i])
		}
	}
	if len(gaps) > 0 {
		e.gap = gaps[0]
	}
	switch {
	case err == nil:
		return result, nil
	case errors.Is(ctx.Err(), context.DeadlineExceeded), errors.As(err, new(promql.ErrQueryTimeout)):
		return nil, errkind.New(errkind.Unavailable, "%w: %w", errTimeout, err)
	default:
		return nil, err
	}
}

// notify sends a rule's newly firing and newly resolved alerts to Alertmanager. Alerts that were
// already sent are sent again after resendDelay. Pending alerts are never sent.
func (e *evaluation) notify(rule *rules.AlertingRule) {
	// A firing alert is valid for four resend periods. For a late evaluation, these count from the
	// current time, so that Alertmanager does not treat the alert as already resolved.
	period, validFrom := max(e.group.Interval(), resendDelay), e.evalTime
	if now := e.now(); now.Sub(e.evalTime) > period {
		validFrom = now
	}

	var due []*rules.Alert
	rule.ForEachActiveAlert(func(alert *rules.Alert) {
		changed := alert.ResolvedAt.After(alert.LastSentAt)
		if alert.State != rules.StatePending && (changed || e.evalTime.Sub(alert.LastSentAt) > resendDelay) {
			alert.LastSentAt, alert.ValidUntil = e.evalTime, validFrom.Add(4*period)
			due = append(due, new(*alert))
		}
	})

	if len(due) > 0 {
		e.notifier.Notify(e.tenant, rule.Query().String(), due...)
	}
}

// writeAlertState writes the buffered ALERTS and ALERTS_FOR_STATE samples of an alerting rule. If
// the write fails with a retryable error, the samples stay buffered for the next attempt. Samples
// that are too old, or that do not fit into the tenant's account, are dropped.
func (e *evaluation) writeAlertState(ctx context.Context, out *outcome) (err error) {
	state := e.results
	switch {
	case len(state.unwritten) == 0:
		return nil
	case e.deferWrite:
		err = errkind.New(errkind.Unavailable,
			"writing the ALERTS series was postponed because an earlier write failed")
	default:
		var samples promql.Vector
		for _, b := range state.unwritten {
			samples = append(samples, b.samples...)
		}
		ctx, cancel := context.WithTimeout(ctx, alertWriteTimeout)
		defer cancel()
		err = e.write(ctx, samples)
		out.writeFailed = errkind.Of(err).Retry()
	}

	keep := errkind.Of(err).Retry()
	for len(state.unwritten) > 0 {
		first := state.unwritten[0]
		if keep && !first.evalTime.Before(e.oldest) && e.chargeUnwritten() {
			return err
		}
		if keep {
			out.dropped++
		}
		state.unwritten = slices.Delete(state.unwritten, 0, 1)
	}
	state.unwritten = nil
	state.buffered.Release()
	return err
}

// write appends and commits samples for the tenant. A non-retryable error means that samples were
// discarded.
func (e *evaluation) write(ctx context.Context, samples promql.Vector) (err error) {
	if len(samples) == 0 {
		return nil
	}

	app := e.store.Appendable(e.tenant).Appender(ctx)
	for _, s := range samples {
		if s.H != nil {
			_, err = app.AppendHistogram(0, s.Metric, s.T, nil, s.H)
		} else {
			_, err = app.Append(0, s.Metric, s.T, s.F)
		}
		if err != nil {
			return errors.Join(fmt.Errorf("append rule result sample: %w", err), app.Rollback())
		}
	}

	err = app.Commit()
	if e.repeated && errors.Is(err, storage.ErrOutOfOrderSample) {
		return nil // The results that were stored first are kept.
	}
	if err != nil && !errkind.Of(err).Retry() {
		e.metrics.discarded.Inc()
	}
	return err
}

// withStaleMarkers appends staleness markers to the samples of a rule evaluation. It adds one
// marker for each series that was in the previous evaluation's result but is now absent. The second
// result holds the current label sets, which the caller passes as "previous" next time.
func withStaleMarkers(samples promql.Vector, previous []labels.Labels, at time.Time) (promql.Vector, []labels.Labels) {
	series, present := make([]labels.Labels, len(samples)), make(map[uint64]bool, len(samples))
	for i, s := range samples {
		series[i], present[s.Metric.Hash()] = s.Metric, true
	}
	for _, lset := range previous {
		if !present[lset.Hash()] {
			marker := promql.Sample{Metric: lset, T: at.UnixMilli(), F: math.Float64frombits(value.StaleNaN)}
			samples = append(samples, marker)
		}
	}
	return samples, series
}
