package ruler

import (
	"context"
	"sync"
	"time"

	"github.com/prometheus/prometheus/rules"

	"github.com/duramendb/duramen/internal/errkind"
)

const (
	// maxAlerts limits the number of alerts that one tenant may have in one process, summed over
	// all its rules. That many alerts use about 200 MB.
	maxAlerts = 100_000
	// maxUnwritten limits the number of ALERTS and ALERTS_FOR_STATE samples per tenant that are
	// buffered for a retry after a failed write.
	maxUnwritten = 2 * maxAlerts
)

// tenantCounts counts alerts or buffered samples per tenant, so that callers can enforce a limit.
// It is safe for concurrent use.
type tenantCounts struct {
	limit int // per-tenant limit, enforced by the callers

	mu       sync.Mutex
	byTenant map[string]int
}

// add changes a per-tenant total, such as the number of alerts, by n and returns the new total. n
// may be negative.
func (c *tenantCounts) add(tenantID string, n int) (sum int) {
	c.mu.Lock()
	defer c.mu.Unlock()

	sum = c.byTenant[tenantID] + n
	c.byTenant[tenantID] = sum
	if sum == 0 {
		delete(c.byTenant, tenantID)
	}
	return sum
}

// admitAlerts returns an error if an alerting rule would take the tenant over its limit on the
// total number of alerts. Otherwise it adds the rule's additional alerts to that total. expr is the
// query that just ran, and n is the number of series that it returned. Queries of recording rules
// and templates are ignored.
func (e *evaluation) admitAlerts(ctx context.Context, expr string, n int) error {
	if rule := rules.FromOriginContext(ctx); rule.Kind != rules.KindAlerting || rule.Query != expr {
		return nil
	}

	added := max(0, n-e.task.results.alerts)
	if added > 0 && e.alerts.add(e.tenant, added) > e.alerts.limit {
		e.alerts.add(e.tenant, -added)
		return errkind.New(errkind.Unprocessable,
			"alert limit exceeded: tenant would have more than %d alerts across all its rules (this rule returned %d)",
			e.alerts.limit, n)
	}

	e.task.results.alerts += added
	return nil
}

// countAlerts updates the tenant's alert count after an alerting rule was evaluated. The count
// includes resolved alerts, which Prometheus keeps for 15 minutes. If the count exceeds half of the
// tenant's limit, countAlerts makes the rule drop resolved alerts early.
func (e *evaluation) countAlerts(rule *rules.AlertingRule) {
	n := rule.ActiveAlertsCount()
	sum := e.alerts.add(e.tenant, n-e.task.results.alerts)
	e.task.results.alerts = n

	if sum <= e.alerts.limit/2 {
		return
	}

	// Prometheus keeps resolved alerts for 15 minutes in order to resend them. If a label contains
	// the sample value, every evaluation resolves an alert, so resolved alerts accumulate.
	rule.ForEachActiveAlert(func(alert *rules.Alert) {
		if !alert.ResolvedAt.IsZero() && (e.suppressNotify || !alert.LastSentAt.Before(alert.ResolvedAt)) {
			alert.ResolvedAt = time.Unix(0, 0) // The next evaluation removes the alert.
		}
	})
}
