package ruler

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"github.com/prometheus/prometheus/rules"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant"
)

// Problems reports the failing and the late rule groups of the selected tenants.
func (r *Ruler) Problems(selected tenant.Selection) (problems []tenant.Problem) {
	for _, g := range r.selectGroups(selected) {
		problems = append(problems, g.problems(r.now())...)
	}
	return problems
}

func (r *Ruler) selectGroups(selected tenant.Selection) (groups []*group) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, g := range r.groups {
		if selected.Has(g.tenant) {
			groups = append(groups, g)
		}
	}
	return groups
}

// problems returns at most one problem for each reason. Waiting after a write outage is not a problem of the rules.
func (g *group) problems(now time.Time) (problems []tenant.Problem) {
	g.mu.Lock()
	defer g.mu.Unlock()
	l, s := &g.loader, &g.scheduler
	add := func(kind tenant.ProblemKind, reason string, value float64, rule string, cause any) {
		for i := range problems {
			if problems[i].Reason == reason {
				problems[i].Value += value
				return
			}
		}
		example := fmt.Sprintf("group %.100q in %.100q: %.500s", l.definition.Name, l.definition.Namespace, cause)
		if rule != "" {
			example = fmt.Sprintf("rule %.100q of %s", rule, example)
		}
		problems = append(problems,
			tenant.Problem{Tenant: g.tenant, Kind: kind, Reason: reason, Value: value, Example: example})
	}

	skipped, waiting := l.unloaded, s.hold.reason != ""
	if l.denied != nil {
		skipped = l.denied.err
	}
	if l.definition.deleted {
		return nil
	} else if skipped != nil {
		add(tenant.FailingRules, "skipped", float64(max(1, len(l.definition.Rules))), "", skipped)
		return problems
	}

	for _, rule := range l.group.Rules() {
		switch err := rule.LastError(); {
		case err == nil, waiting && errkind.Of(err).Retry():
		case errors.Is(err, errIncomplete):
			add(tenant.FailingRules, "incomplete", 1, rule.Name(), err)
		default:
			add(tenant.FailingRules, "error", 1, rule.Name(), err)
		}
	}

	// A slow group with a short interval never reaches lateAlertDelay, because it skips evaluations instead.
	// If it is only slightly too slow, its skips are far apart.
	skips := len(s.missed) > 0 && now.Sub(s.skippedUpTo) < time.Hour
	switch lag := s.behind(now); {
	case waiting:
	case skips && lag > 0 && max(lag, s.evaluatedAt.Sub(s.lastStarted)) > s.schedule.interval:
		add(tenant.RuleLag, "", lag.Round(time.Second).Seconds(), "", s.missed[len(s.missed)-1].Reason)
	case lag > lateAlertDelay:
		add(tenant.RuleLag, "", lag.Round(time.Second).Seconds(), "", cmp.Or(s.reason, reasonNotRun))
	}
	return problems
}

// AlertsAbout returns the pending and firing alerts of the self-monitoring tenant whose label "tenant" has a value.
func (r *Ruler) AlertsAbout(tenantID string) (alerts []rules.Alert) {
	var alerting []*rules.AlertingRule
	for _, g := range r.selectGroups(tenant.Selection{Tenant: tenant.System}) {
		g.mu.Lock()
		for _, loaded := range g.loader.rules {
			if rule, ok := loaded.rule.(*rules.AlertingRule); ok {
				alerting = append(alerting, rule)
			}
		}
		g.mu.Unlock()
	}
	for _, rule := range alerting {
		rule.ForEachActiveAlert(func(a *rules.Alert) {
			if a.State != rules.StateInactive && a.Labels.Get("tenant") == tenantID {
				alerts = append(alerts, *a)
			}
		})
	}
	return alerts
}

// recordFailure counts an evaluation that a retry cannot repair. It logs only the start of a rule's failures.
func (e *evaluation) recordFailure(err error) {
	if errkind.Of(err).Retry() || errkind.Of(err) == errkind.Canceled || e.skip != nil {
		return
	}
	e.metrics.failures.WithLabelValues(e.tenant).Inc()
	if rule := e.rule; rule.Health() != rules.HealthBad && e.failureLog.Allow() {
		e.log.Warn("rule evaluation failed", "tenant", e.tenant, "namespace", fmt.Sprintf("%.100s", e.group.File()),
			"group", fmt.Sprintf("%.100s", e.group.Name()), "rule", fmt.Sprintf("%.100s", rule.Name()),
			"err", fmt.Sprintf("%.500s", err))
	}
}
