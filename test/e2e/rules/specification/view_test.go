package specification

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Observed and expected states are compared as strings, so that a failure message shows the
// difference directly.

func sorted[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }

func describeRule(group string, interval float64, r apiRule) string {
	failed := ""
	if r.LastError != "" {
		failed = " with an error"
	}
	return fmt.Sprintf("%s rule %s of %s, each %gs: %s for %gs, labels %s, annotations %s: %s%s, %s, %s",
		r.Type, r.Name, group, interval, r.Query, r.Duration, key(r.Labels), key(r.Annotations), r.Health, failed,
		r.State, describeAlerts(r.Alerts))
}

func describeAlerts(alerts []apiAlert) string {
	texts := make([]string, 0, len(alerts))
	for _, a := range alerts {
		v, err := strconv.ParseFloat(a.Value, 64)
		if err != nil {
			return err.Error()
		}
		texts = append(texts, fmt.Sprintf("%s %s is %g since %d, %s",
			key(a.Labels), a.State, v, a.ActiveAt.UnixMilli(), key(a.Annotations)))
	}
	slices.Sort(texts)
	return fmt.Sprintf("%d alerts: %s", len(texts), strings.Join(texts, "; "))
}

// describe returns the expected content of a view of the rule r if s is the rule's latest state.
func (s state) describe(view string, g *group, r *rule, tick time.Duration) string {
	samples := map[string]string{}
	var alerts []apiAlert
	shown := apiRule{
		Type:        "alerting",
		Name:        r.name,
		Query:       r.expr,
		Duration:    ticksToDuration(tick, r.ticks).Seconds(),
		Labels:      with(r.labels),
		Annotations: with(r.annotations),
		Health:      "ok",
		State:       "inactive",
	}
	for _, a := range s.active {
		one := apiAlert{
			Labels:      a.labels,
			Annotations: with(a.annotations),
			State:       "pending",
			Value:       fmt.Sprint(a.value),
			ActiveAt:    time.UnixMilli(a.activeAt),
		}
		if a.firing {
			one.State = "firing"
		}
		if shown.State != "firing" {
			shown.State = one.State
		}
		alerts = append(alerts, one)
		name, v := with(a.labels, map[string]string{"__name__": viewForState}), a.activeAt/1000
		if view == viewSamples {
			name, v = with(a.labels, map[string]string{"__name__": viewSamples, "alertstate": one.State}), 1
		}
		samples[key(name)] = fmt.Sprint(v)
	}
	switch view {
	case viewRules:
		if s.failed {
			shown.Health, shown.LastError = "err", "an error"
		}
		shown.Alerts = alerts
		return describeRule(g.name, g.interval(tick).Seconds(), shown)
	case viewAlerts:
		return describeAlerts(alerts)
	default:
		return key(samples)
	}
}
