package notify

import (
	"maps"
	"net/url"
	"slices"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/rules"

	"github.com/duramendb/duramen/internal/perminute"
	"github.com/duramendb/duramen/tenant"
)

const (
	// dataHealthPath is the generator URL template of a tenant's copy of a built-in alert.
	dataHealthPath = "/tenants?view=health&tenant={tenant}"
	// failurePeriod is how long a failure is reported. It exceeds the time between two resends of an alert.
	failurePeriod = 3 * resendDelay
)

// CopyToTenants sends the alerts of the system tenant also to the tenant in their label "tenant", if
// wanted returns true. It must be called before Notify.
func (n *Notifier) CopyToTenants(wanted func(tenantID, alertName string) bool) { n.wantsCopy = wanted }

// copyToTenant sends one copy. It omits the Alertmanagers that receive the original. Only the built-in
// Alertmanager knows whether a tenant has its own receivers, so it gets a marked copy.
func (n *Notifier) copyToTenant(a rules.Alert, operators []*url.URL) {
	id := a.Labels.Get("tenant")
	if id == tenant.System || tenant.ValidateID(id) != nil || !n.wantsCopy(id, a.Labels.Get(labels.AlertName)) {
		return
	}
	urls := n.alertmanagerURLs(id)
	if len(urls) == 0 {
		urls = n.builtIn
		a.Annotations = labels.NewBuilder(a.Annotations).Set(tenant.HealthCopyAnnotation, "true").Labels()
	} else {
		urls = slices.DeleteFunc(urls, func(u *url.URL) bool { return containsURL(operators, u) })
	}
	n.send(id, urls, expandURL(n.ExternalURL()+dataHealthPath, "", id), &a)
}

func containsURL(urls []*url.URL, u *url.URL) bool {
	return slices.ContainsFunc(urls, func(other *url.URL) bool { return other.String() == u.String() })
}

// failureKey separates dropped alerts from failed requests, which a successful retry repairs.
type failureKey struct {
	queueKey

	dropped bool
}

// tenantFailures holds the recent failures of one tenant at one Alertmanager.
type tenantFailures struct {
	count   perminute.Counter
	example string
}

// recordFailure counts alerts that were dropped or not accepted. The caller must hold n.mu.
func (n *Notifier) recordFailure(k failureKey, alerts int, cause string) {
	if time.Since(n.prunedAt) > failurePeriod { // Without self-monitoring, nothing may call Problems.
		n.pruneFailures(time.Now())
	}
	f := n.failures[k]
	if f == nil {
		f = &tenantFailures{}
		n.failures[k] = f
	}
	f.count.Add(alerts, time.Now())
	f.example = origin(k.endpoint.url) + ": " + cause
}

// pruneFailures removes the failures that are no longer reported. The caller must hold n.mu.
func (n *Notifier) pruneFailures(now time.Time) {
	n.prunedAt = now
	maps.DeleteFunc(n.failures, func(_ failureKey, f *tenantFailures) bool {
		_, last := f.count.Minute(now)
		return now.Sub(last) > failurePeriod
	})
}

// drop counts alerts that will not be sent. The caller must hold n.mu.
func (n *Notifier) drop(k queueKey, reason string, alerts int) {
	if alerts == 0 {
		return
	}
	n.metrics.drop(k.endpoint.dropReason(reason), alerts)
	if reason != droppedExpired { // An expiry follows failed requests.
		n.recordFailure(failureKey{queueKey: k, dropped: true}, alerts, "alerts were dropped with reason "+reason)
	}
}

// Problems reports the selected tenants whose alerts do not reach an Alertmanager.
func (n *Notifier) Problems(selected tenant.Selection) (problems []tenant.Problem) {
	n.mu.Lock()
	defer n.mu.Unlock()
	now := time.Now()
	n.pruneFailures(now)
	for k, f := range n.failures {
		if id := k.tenant; selected.Has(id) && id != tenant.System {
			count, _ := f.count.Minute(now)
			problems = append(problems, tenant.Problem{
				Tenant: id, Kind: tenant.FailedNotifications, Reason: "alertmanager", Value: float64(count),
				Example: f.example,
			})
		}
	}
	return problems
}
