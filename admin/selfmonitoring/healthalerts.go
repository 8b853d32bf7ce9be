package selfmonitoring

import (
	"fmt"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/rules"

	"github.com/duramendb/duramen/internal/health"
)

const (
	healthAlertName = "DuramenHealthCheckFailing"
	healthRunbook   = "https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md#" +
		"duramenhealthcheckfailing"

	// failingFor and warningFor are how long a check must be unhealthy before its alert fires.
	failingFor, warningFor = 2 * time.Minute, 5 * time.Minute
	// healthAlertValidity is how long an alert fires without a resend.
	healthAlertValidity = 4 * time.Minute
)

// HealthAlerts turns the health checks of a process into alerts. It needs no storage, so a cluster member can
// report that storage has failed. The zero value is ready to use. It is not safe for concurrent use.
type HealthAlerts struct {
	alerts map[string]*rules.Alert // by check
}

// Update returns the alerts that fire or have just resolved, given the latest results of the checks.
func (h *HealthAlerts) Update(instance string, results []health.Result, now time.Time) (send []*rules.Alert) {
	if h.alerts == nil {
		h.alerts = map[string]*rules.Alert{}
	}
	for _, r := range results {
		a, delay := h.alerts[r.Name], warningFor
		switch {
		case a == nil && r.State == health.OK:
			continue
		case a == nil:
			a = &rules.Alert{ActiveAt: now}
			h.alerts[r.Name] = a
		}

		if r.State == health.OK {
			a.ResolvedAt = now
			delete(h.alerts, r.Name)
		} else {
			severity := "warning"
			if r.State == health.Failing {
				severity, delay = "critical", failingFor
			}
			if a.FiredAt.IsZero() && now.Sub(a.ActiveAt) >= delay {
				a.FiredAt = now
			}
			// If the severity changes, the alert with the previous severity expires.
			a.Labels = labels.FromStrings(labels.AlertName, healthAlertName, "instance", instance, "check", r.Name,
				"severity", severity)
			a.Annotations = labels.FromStrings("runbook_url", healthRunbook, "description", r.Error,
				"summary", fmt.Sprintf("The health check %q on %s reports a fault.", r.Name, instance))
		}
		a.ValidUntil = now.Add(healthAlertValidity)
		if !a.FiredAt.IsZero() {
			send = append(send, new(*a))
		}
	}
	return send
}
