package alertmanager

import (
	"fmt"
	"time"

	"github.com/prometheus/common/model"

	"github.com/duramendb/duramen/alertmanager/delivery"
	"github.com/duramendb/duramen/alertmanager/state"
	"github.com/duramendb/duramen/tenant"
)

// warningPeriod is how long the warning of an integration's last delivery is reported.
const warningPeriod = 24 * time.Hour

// Problems reports why the selected tenants may miss notifications. It omits the system tenant, whose
// alerts would report their own failure.
func (m *Manager) Problems(selected tenant.Selection) (problems []tenant.Problem) {
	for _, t := range m.all() {
		if selected.Has(t.id) && t.id != tenant.System {
			problems = append(problems, t.problems()...)
		}
	}
	return problems
}

func (t *Tenant) problems() (problems []tenant.Problem) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := t.m.now()
	failed, _ := t.failed.Minute(now)
	add := func(reason string, err error) {
		problems = append(problems, tenant.Problem{
			Tenant: t.id, Kind: tenant.FailedNotifications, Reason: reason, Value: float64(failed),
			Example: err.Error(),
		})
	}
	for f := range faultCount {
		// A failing bucket affects all tenants, and the health check reports it.
		if f != faultStorage && t.faults.Load()>>f&1 != 0 {
			add(faultNames[f], t.errs[f])
		}
	}
	if err := t.deliveryWarning(); err != nil {
		add("warning", err)
	}
	if t.hasReceivers() || !t.store.Complete() {
		return problems
	}

	unrouted := tenant.Problem{Tenant: t.id, Kind: tenant.AlertsWithoutReceiver}
	for _, a := range t.store.Alerts.All() {
		if a.EndsAt.After(now) {
			unrouted.Value++
			unrouted.Example = max(unrouted.Example, a.Name())
		}
	}
	if unrouted.Value > 0 {
		problems = append(problems, unrouted)
	}
	return problems
}

// deliveryWarning returns the newest warning that neither a later delivery of the same integration nor a
// change of the configuration has superseded. The caller must hold t.mu.
func (t *Tenant) deliveryWarning() (err error) {
	last := map[[2]string]*state.Delivery{}
	for _, d := range t.store.History.All() {
		if key := [2]string{d.Receiver, d.Integration}; last[key] == nil || d.At.After(last[key].At) {
			last[key] = d
		}
	}
	since := t.m.now().Add(-warningPeriod)
	if c := t.store.Config(); c != nil && c.UpdatedAt.After(since) {
		since = c.UpdatedAt
	}
	for _, d := range last {
		if d.Warning != "" && d.Warning != delivery.ThreadWarning && d.At.After(since) {
			since, err = d.At, fmt.Errorf("receiver %.100q: %s", d.Receiver, d.Warning)
		}
	}
	return err
}

// declinesCopy removes the mark from the copy of a built-in alert. It reports whether a is such a copy, and the
// tenant has no receivers of its own. The operator's receivers get the original. The caller must hold t.mu.
func (t *Tenant) declinesCopy(a model.Alert) bool {
	_, isCopy := a.Annotations[tenant.HealthCopyAnnotation]
	delete(a.Annotations, tenant.HealthCopyAnnotation)
	return isCopy && !t.store.Config().Exists()
}
