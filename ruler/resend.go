package ruler

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/rules"
)

const (
	// resendDelay is the minimum time between two notifications for an unchanged alert. A firing
	// alert stays valid for four times resendDelay or four intervals of its group, whichever is
	// longer.
	resendDelay = time.Minute
	// maxResendDuration bounds how long firing alerts are resent while their rule cannot be evaluated.
	maxResendDuration = time.Hour
	// lateAlertDelay is how long a rule group must be overdue before the tenant is alerted.
	lateAlertDelay = 2 * resendDelay

	// lateAlertName is the name of the alert that reports a tenant's overdue rule groups.
	lateAlertName = "DuramenRulesNotEvaluated"
	// lateAlertRunbook covers the same delay.
	lateAlertRunbook = "https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md" +
		"#duramentenantruleslate"
)

// lateGroups summarizes the rule groups of one tenant that have been overdue for at least
// lateAlertDelay.
type lateGroups struct {
	n      int
	since  time.Time // when the longest overdue group was due
	reason string    // name of that group and the cause of its delay
}

// handleLateGroups handles rule groups whose evaluation is behind schedule. It resends their firing
// alerts, logs skipped evaluations, and sends each affected tenant an alert about the delay.
func (r *Ruler) handleLateGroups(now time.Time) {
	r.startResending(now)

	late := map[string]*lateGroups{}
	for _, g := range r.groups {
		g.logSkipped(now)
		since, reason := g.lateSince(now)
		if since.IsZero() {
			continue
		}
		l := late[g.tenant]
		if l == nil {
			l = &lateGroups{}
			late[g.tenant] = l
		}
		if l.n++; l.n == 1 || since.Before(l.since) {
			l.since, l.reason = since, reason
		}
	}

	if now.Sub(r.lateAlertSentAt) < resendDelay || len(late) == 0 {
		return
	}
	r.lateAlertSentAt = now
	// One alert covers all groups of a tenant, because an outage would otherwise cause thousands of
	// notifications. Every ruler sends the same alert, so no single ruler can resolve it. The alert
	// expires once all rulers stop sending it.
	for tenantID, l := range late {
		r.notifier.Notify(tenantID, "", &rules.Alert{
			State: rules.StateFiring, ActiveAt: l.since, FiredAt: now, ValidUntil: now.Add(3 * resendDelay),
			Labels: labels.FromStrings(labels.AlertName, lateAlertName, "tenant", tenantID),
			Annotations: labels.FromStrings("summary", "Rules cannot be evaluated", "runbook_url", lateAlertRunbook,
				"description", fmt.Sprintf("%d rule groups are late, such as %s", l.n, l.reason)),
		})
	}
}

// logSkipped logs the rule evaluations that the group has skipped since the last such message. It
// logs at most once per catchUpTime.
func (g *group) logSkipped(now time.Time) {
	g.mu.Lock()
	s := &g.scheduler
	if s.skippedUpTo.Equal(g.skipsLoggedUpTo) || now.Sub(g.skipsLoggedAt) < catchUpTime {
		g.mu.Unlock()
		return
	}
	g.skipsLoggedUpTo, g.skipsLoggedAt = s.skippedUpTo, now

	m, def := s.missed[len(s.missed)-1], g.loader.definition
	g.mu.Unlock()

	g.log.Warn("rule group evaluations skipped, the group's results have a gap", "tenant", g.tenant, "namespace",
		def.Namespace, "group", def.Name, "from", m.From, "to", m.To, "evaluations", m.Evaluations, "reason", m.Reason)
}

// lateSince returns the result of scheduler.lateSince, and the reason. A group that is skipped because of
// crashes, or that lacks memory, is always overdue.
func (g *group) lateSince(now time.Time) (since time.Time, reason string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	l, s := &g.loader, &g.scheduler
	if l.denied != nil {
		return s.created, fmt.Sprintf("%.200q in %.200q: %s", l.definition.Name, l.definition.Namespace, l.denied.err)
	}
	if l.crashing() {
		return s.created, fmt.Sprintf("%q in %q: %s", l.definition.Name, l.definition.Namespace, l.unloaded)
	}
	if since = s.lateSince(now); since.IsZero() {
		return since, ""
	}
	return since, fmt.Sprintf("%q in %q: %s", l.definition.Name, l.definition.Namespace,
		cmp.Or(s.reason, s.hold.reason, reasonNotRun))
}

// startResending resends the firing alerts of rules whose evaluation is failing or delayed. Without
// this, Alertmanager would consider the alerts resolved after a few minutes. Encoding the alerts can take
// seconds, so each tenant gets one goroutine.
func (r *Ruler) startResending(now time.Time) {
	due := map[string][]func(){}
	for _, g := range r.groups {
		if _, busy := r.resending.Load(g.tenant); busy {
			continue
		}
		if outdated, until := g.outdatedRules(now); len(outdated) > 0 {
			due[g.tenant] = append(due[g.tenant], func() { g.resendAlerts(outdated, until) })
		}
	}
	for tenantID, resends := range due {
		r.resending.Store(tenantID, true)
		r.wg.Go(func() {
			defer r.resending.Delete(tenantID)
			for _, resend := range resends {
				resend()
			}
		})
	}
}

func (g *group) resendAlerts(outdated []*rules.AlertingRule, until time.Time) {
	for _, rule := range outdated {
		firing := slices.DeleteFunc(rule.ActiveAlerts(), func(alert *rules.Alert) bool {
			return alert.State != rules.StateFiring
		})
		for _, alert := range firing {
			alert.ValidUntil = until
		}
		if len(firing) > 0 {
			g.metrics.resentAlerts.Add(float64(len(firing)))
			g.notifier.Notify(g.tenant, rule.Query().String(), firing...)
		}
	}
}

// outdatedRules returns the alerting rules whose evaluation is failing or overdue, and whose alerts
// must be resent now so that they do not expire in Alertmanager. It also returns the new expiry
// time for these alerts.
func (g *group) outdatedRules(now time.Time) (outdated []*rules.AlertingRule, until time.Time) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if now.Sub(g.resentAt) < resendDelay {
		return nil, until
	}

	s := &g.scheduler
	for i, t := range s.tasks {
		rule, ok := g.loader.rules[i].rule.(*rules.AlertingRule)
		age := now.Sub(t.outdatedAt)
		if !ok || !rule.Restored() || age < 0 || age > maxResendDuration {
			continue
		}
		late := now.Sub(s.schedule.first(t.done)) >= resendDelay && (age >= resendDelay || s.waitsForBacklog())
		// The alert generator specification forbids sending the alerts of a rule with duplicate label sets.
		failing := rule.Health() == rules.HealthBad && !errors.Is(rule.LastError(), rules.ErrDuplicateAlertLabelSet)
		notified := errors.Is(rule.LastError(), errIncomplete) || errors.Is(rule.LastError(), errNewAlertsDropped)
		if late || failing && !notified {
			outdated = append(outdated, rule)
			g.resentAt = now
		}
	}
	return outdated, now.Add(4 * max(resendDelay, s.schedule.interval))
}
