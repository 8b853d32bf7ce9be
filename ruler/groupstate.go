package ruler

import (
	"slices"
	"strconv"
	"time"

	"github.com/prometheus/prometheus/rules"
	v1 "github.com/prometheus/prometheus/web/api/v1"

	"github.com/duramendb/duramen/internal/errkind"
)

// toleratedLateness prevents warnings about outdated alerts after brief delays of groups with short intervals.
const toleratedLateness = 15 * time.Second

// state returns a snapshot of the group's state for the API. The boolean is false if the group has
// been deleted.
func (g *group) state(now time.Time) (GroupState, bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	state := GroupState{
		Tenant:         g.tenant,
		Namespace:      g.definition.Namespace,
		Name:           g.definition.Name,
		Version:        g.definition.version,
		EvaluatedUpTo:  g.evaluated,
		BehindSeconds:  max(0, now.Sub(g.schedule.first(g.done)).Seconds()),
		Missed:         slices.Clone(g.missed),
		LastEvaluation: g.lastStarted,
		EvaluationTime: g.lastTook.Seconds(),
		Waiting:        g.hold.reason,
		Restoring:      g.resumed && g.evaluated.IsZero(),
	}
	if g.denied != nil {
		state.LoadError = g.denied.err.Error()
	}
	for _, t := range g.tasks {
		switch {
		case t.shown != nil:
			state.Rules = append(state.Rules, *t.shown)
		case t.rule != nil:
			state.Rules = append(state.Rules, ruleState(t.rule))
		}
		state.Outdated = state.Outdated || g.hasOutdatedAlerts(t, now)
	}
	return state, !g.definition.deleted
}

// hasOutdatedAlerts reports whether t is an alerting rule whose evaluation is late. In a delayed group, any due
// evaluation counts as late. In other groups the evaluation may be running normally, so it must be late by more than
// the interval and toleratedLateness. It returns false before the rule's first evaluation. The caller must hold g.mu.
func (g *group) hasOutdatedAlerts(t *task, now time.Time) bool {
	if _, alerting := t.rule.(*rules.AlertingRule); !alerting || t.evaluated.IsZero() {
		return false
	}
	// Skipped evaluations advance t.done, but do not update the alerts.
	lateness := now.Sub(g.schedule.first(t.evaluated.Add(1)))
	late := !g.delayedAt.IsZero() || lateness > max(g.schedule.interval, toleratedLateness)
	due := !g.schedule.first(t.done).After(now)
	return due && late || t.lateAtEdit
}

// ruleState returns a snapshot of a rule's health and, for an alerting rule, of its active alerts.
func ruleState(rule rules.Rule) RuleState {
	state := RuleState{
		Name:           rule.Name(),
		Query:          rule.Query().String(),
		Health:         string(rule.Health()),
		LastEvaluation: rule.GetEvaluationTimestamp(),
		EvaluationTime: rule.GetEvaluationDuration().Seconds(),
	}
	if err := rule.LastError(); err != nil {
		state.LastError = err.Error()
	}

	alerting, ok := rule.(*rules.AlertingRule)
	if !ok {
		return state
	}
	// Before the restore, alerts have wrong start times, and a temporary error can hide firing alerts.
	if !alerting.Restored() && (alerting.ActiveAlertsCount() > 0 || errkind.Of(rule.LastError()).Retry()) {
		state.State = rules.StateUnknown.String()
		return state
	}
	state.State = alerting.State().String()
	for _, alert := range alerting.ActiveAlerts() {
		apiAlert := &v1.Alert{
			Labels:      alert.Labels,
			Annotations: alert.Annotations,
			State:       alert.State.String(),
			ActiveAt:    &alert.ActiveAt,
			Value:       strconv.FormatFloat(alert.Value, 'e', -1, 64),
		}
		if !alert.KeepFiringSince.IsZero() {
			apiAlert.KeepFiringSince = &alert.KeepFiringSince
		}
		state.Alerts = append(state.Alerts, apiAlert)
	}
	return state
}
