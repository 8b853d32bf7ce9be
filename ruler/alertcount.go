package ruler

import (
	"context"
	"sync"
	"time"

	"github.com/prometheus/prometheus/rules"

	"github.com/duramendb/duramen/internal/errkind"
)

const (
	// maxAlerts is how many alerts a tenant may have in one process, over all its rules: some 200 MB of them.
	maxAlerts = 100_000
	// maxUnwritten is how many samples of a tenant's alerting rules are kept for another write attempt.
	maxUnwritten = 2 * maxAlerts
)

// tenantCounts holds a count for each tenant. It is safe for concurrent use.
type tenantCounts struct {
	most int // the limit for one tenant, which callers enforce

	mu sync.Mutex
	of map[string]int
}

func (c *tenantCounts) add(tenantID string, n int) (sum int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	sum = c.of[tenantID] + n
	c.of[tenantID] = sum
	if sum == 0 {
		delete(c.of, tenantID)
	}
	return sum
}

// admitAlerts counts the n results of the rule's own expression if they become alerts. It returns an
// error if the tenant would have too many.
func (e *evaluation) admitAlerts(ctx context.Context, expr string, n int) error {
	if rule := rules.FromOriginContext(ctx); rule.Kind != rules.KindAlerting || rule.Query != expr {
		return nil
	}
	more := max(0, n-e.task.results.alerts)
	if more > 0 && e.alerts.add(e.tenant, more) > e.alerts.most {
		e.alerts.add(e.tenant, -more)
		return errkind.New(errkind.Unprocessable,
			"the tenant's rules would have more than %d alerts; this one has %d", e.alerts.most, n)
	}
	e.task.results.alerts += more
	return nil
}

// countAlerts updates the tenant's count after an evaluation. Prometheus keeps resolved alerts for 15
// minutes to resend them. With {{ $value }} in a label, every evaluation resolves an alert, so resolved
// alerts are sent only once if the tenant is close to its limit.
func (e *evaluation) countAlerts(rule *rules.AlertingRule) {
	n := rule.ActiveAlertsCount()
	sum := e.alerts.add(e.tenant, n-e.task.results.alerts)
	e.task.results.alerts = n
	if sum <= e.alerts.most/2 {
		return
	}
	rule.ForEachActiveAlert(func(alert *rules.Alert) {
		if !alert.ResolvedAt.IsZero() && (e.quiet || !alert.LastSentAt.Before(alert.ResolvedAt)) {
			alert.ResolvedAt = time.Unix(0, 0) // the next evaluation removes it
		}
	})
}
