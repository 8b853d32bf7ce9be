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
	l, s := &g.loader, &g.scheduler
	state := GroupState{
		Tenant:         g.tenant,
		Namespace:      l.definition.Namespace,
		Name:           l.definition.Name,
		Version:        l.definition.version,
		EvaluatedUpTo:  s.evaluated,
		BehindSeconds:  s.behind(now).Seconds(),
		Missed:         slices.Clone(s.missed),
		LastEvaluation: s.lastStarted,
		EvaluationTime: s.lastTook.Seconds(),
		Waiting:        s.hold.reason,
	}
	if l.denied != nil {
		state.LoadError = l.denied.err.Error()
	}
	for _, r := range l.rules {
		switch {
		case r.shown != nil:
			state.Rules = append(state.Rules, *r.shown)
		case r.rule != nil:
			state.Rules = append(state.Rules, ruleState(r.rule))
		}
	}
	if !l.blank {
		state.AlertsCurrentUntil = s.alertsCurrentUntil(now)
	}
	if now.After(state.AlertsCurrentUntil) {
		state.AlertsCause = g.delayCause()
	}
	return state, !s.deleted()
}

// delayCause returns the likely reason why the group's alerts are not current, or "" if no reason is
// known. The caller must hold g.mu.
func (g *group) delayCause() string {
	switch skip := g.loader.skipReason(); {
	case skip != nil:
		return skip.Error()
	case g.loader.denied != nil:
		return g.loader.denied.err.Error()
	case g.scheduler.hold.reason == "" && g.scheduler.reason != "":
		return fmt.Sprintf("a rule fails: %.200s", g.scheduler.reason)
	default:
		return g.scheduler.hold.reason
	}
}

// lag returns how far the rule group's evaluation is behind schedule. The second result reports
// whether evaluation is paused because of a write outage or a lagging client.
func (g *group) lag(now time.Time) (_ time.Duration, held bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	s := &g.scheduler
	if s.deleted() {
		return 0, false
	}
	return s.behind(now), s.hold.reason != "" || s.clientLags
}

// upTo returns the time up to which the rule group has been evaluated, capped at the "limit"
// argument. See scheduler.writtenUpTo.
func (g *group) upTo(limit time.Time) time.Time {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.scheduler.deleted() {
		return limit
	}
	return timecmp.Earlier(limit, g.scheduler.writtenUpTo())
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
