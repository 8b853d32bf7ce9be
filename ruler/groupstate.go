package ruler

import (
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/prometheus/prometheus/rules"
	v1 "github.com/prometheus/prometheus/web/api/v1"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/timecmp"
)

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
	}
	if state.AlertsCurrentUntil = g.alertsCurrentUntil(now); now.After(state.AlertsCurrentUntil) {
		state.AlertsCause = g.delayCause()
	}
	return state, !g.definition.deleted
}

// alertsCurrentUntil returns the earliest taskState.currentUntil of the group's alerting rules. The
// caller must hold g.mu.
func (g *group) alertsCurrentUntil(now time.Time) time.Time {
	if g.blank {
		return time.Time{}
	}
	until := g.schedule.currentUntil(now, g.created) // for a group without alerting rules
	for _, t := range g.tasks {
		if _, alerting := t.rule.(*rules.AlertingRule); alerting {
			until = timecmp.Earlier(until, t.currentUntil)
		}
	}
	return until
}

// delayCause returns the likely reason why the group's alerts are not current, or "" if no reason is
// known. The caller must hold g.mu.
func (g *group) delayCause() string {
	switch skip := g.skipReason(); {
	case skip != nil:
		return skip.Error()
	case g.denied != nil:
		return g.denied.err.Error()
	case g.hold.reason == "" && g.reason != "":
		return fmt.Sprintf("a rule fails: %.200s", g.reason)
	default:
		return g.hold.reason
	}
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
	if awaitsRestore(rule) {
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

// awaitsRestore reports whether rule is an alerting rule whose alerts must not be shown yet. Before the
// restore, alerts have wrong start times, and a temporary error can hide firing alerts.
func awaitsRestore(rule rules.Rule) bool {
	alerting, ok := rule.(*rules.AlertingRule)
	return ok && !alerting.Restored() && (alerting.ActiveAlertsCount() > 0 || errkind.Of(rule.LastError()).Retry())
}
