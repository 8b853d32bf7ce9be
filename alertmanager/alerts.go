package alertmanager

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/prometheus/alertmanager/alert"
	"github.com/prometheus/common/model"

	"github.com/duramendb/duramen/alertmanager/plan"
	"github.com/duramendb/duramen/alertmanager/state"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/timecmp"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

const (
	// maxLabelBytes bounds the time in which the matchers process one alert.
	maxLabelBytes = 32 << 10
	maxAlertBytes = 512 << 10
	// meanAlertBytes times the limit of alerts is the limit of their size. The default is 32 MiB.
	meanAlertBytes = 32 << 20 / 20_000
	// maxUnroutedBytes limits the alerts of a tenant without receivers. They serve only for previews, and must
	// not take the memory of the tenant's rules.
	maxUnroutedBytes = guaranteedBytes
	// maxIndexTime is how long a request may work on the index.
	maxIndexTime = 2 * time.Second
)

// PutAlerts accepts the valid alerts that fit into the tenant's limits, and takes ownership of them. It waits for
// no other copy, because senders repeat their alerts. If it rejects any alert, it returns an errkind.Invalid error.
// fromRuler is true if the alerts come from the tenant's rules.
func (t *Tenant) PutAlerts(alerts []model.Alert, fromRuler bool) error {
	now, limit := t.m.now(), t.m.limits.For(t.id).AlertmanagerMaxAlerts
	t.mu.Lock()
	defer t.mu.Unlock()

	var firstErr error
	rejected, lasting := 0, fromRuler
	for _, a := range alerts {
		if fromRuler && t.declinesCopy(a) {
			continue
		}
		a.StartsAt = cmp.Or(a.StartsAt, timecmp.Earlier(cmp.Or(a.EndsAt, now), now))
		if a.EndsAt.IsZero() {
			a.EndsAt = now.Add(t.sender.planner().Config().ResolveTimeout)
		}
		err := cmp.Or(CheckLabels(a.Labels), alert.Validate(&a))
		if err == nil {
			err = t.putAlert(state.NewAlert(a, now), limit, fromRuler)
			lasting = lasting || err != nil
		}
		if err != nil {
			rejected++
			if firstErr == nil {
				firstErr = fmt.Errorf("%.100q: %.300s", a.Name(), err.Error())
			}
		}
	}

	t.m.metrics.alerts.WithLabelValues("accepted").Add(float64(len(alerts) - rejected))
	t.m.metrics.alerts.WithLabelValues("rejected").Add(float64(rejected))
	if rejected == 0 {
		return nil
	}
	err := errkind.New(errkind.Invalid, "%d of %d alerts were rejected, such as %w", rejected, len(alerts), firstErr)
	if lasting { // A malformed request concerns only its client, which gets the error.
		t.rejectedAt = time.Now()
		t.failed.Add(rejected, now)
		t.setFault(faultRejected, err)
	}
	return err
}

// CheckLabels returns an errkind.Invalid error if a label set is too large to be routed.
func CheckLabels(lset model.LabelSet) error {
	if n := state.LabelBytes(lset); n > maxLabelBytes {
		return errkind.New(errkind.Invalid, "the labels take %d bytes; the limit is %d", n, maxLabelBytes)
	}
	return nil
}

// putAlert stores one alert. The caller must hold t.mu.
func (t *Tenant) putAlert(a *state.Alert, limit int, fromRuler bool) error {
	fp := a.Labels.Fingerprint()
	old := t.store.Alerts.Get(fp)
	err := t.admit(a, old, limit, fromRuler)
	switch {
	case old != nil:
		a.UpdatedAt = state.After(old.UpdatedAt, a.UpdatedAt)
		if err != nil { // Rejecting the whole update would resolve a firing alert, or lose its resolution.
			a.Annotations, a.GeneratorURL = old.Annotations, old.GeneratorURL
			err = fmt.Errorf("the alert keeps its previous annotations: %w", err)
		}
	case err != nil && !a.EndedAt.IsZero():
		return nil // No receiver lists the alert, so its resolution is not needed.
	case err != nil:
		return err
	}
	t.accept(state.State{Alerts: map[model.Fingerprint]*state.Alert{fp: a}})
	return err
}

// admit reserves the memory of an alert that replaces old, which may be nil.
func (t *Tenant) admit(a, old *state.Alert, limit int, fromRuler bool) error {
	size := a.Bytes()
	growth := size
	if old != nil {
		growth -= old.Bytes()
	}
	total, maxTotal := t.store.Alerts.Bytes()+growth, max(maxAlertBytes, int64(limit)*meanAlertBytes)
	switch {
	case growth <= 0:
		return nil
	case size > maxAlertBytes:
		return fmt.Errorf("the alert takes %d bytes; the limit is %d", size, maxAlertBytes)
	case limit > 0 && (old == nil && t.store.Alerts.Len() >= limit || total > maxTotal):
		return fmt.Errorf("the tenant has reached the limit of %d alerts or %d bytes (alertmanager_max_alerts); %s",
			limit, maxTotal, tenant.RaiseHint)
	case total > maxUnroutedBytes && !t.hasReceivers() && t.store.Complete():
		return fmt.Errorf("a tenant without receivers keeps only %d bytes of alerts; add a receiver", maxUnroutedBytes)
	case fromRuler && total <= guaranteedBytes:
		return nil
	}
	return t.memory.Grow(growth)
}

// Firing returns the firing alerts, in no particular order. It adds their memory to charge.
func (t *Tenant) Firing(ctx context.Context, charge *memaccount.Charge) (firing []plan.Status, _ error) {
	err := t.view(ctx, func(v *plan.View) error {
		if err := charge.Grow(v.Bytes()); err != nil {
			return err
		}
		firing = v.Firing()
		return nil
	})
	return firing, err
}

// Preview returns the status that an alert with the given labels would have.
func (t *Tenant) Preview(ctx context.Context, lset model.LabelSet) (status plan.Status, _ error) {
	if err := CheckLabels(lset); err != nil {
		return status, err
	}
	err := t.view(ctx, func(v *plan.View) error {
		status = v.Preview(lset)
		return nil
	})
	return status, err
}

// view finishes the index, and calls read while it holds t.mu.
func (t *Tenant) view(ctx context.Context, read func(*plan.View) error) error {
	try := func() (bool, error) {
		t.mu.Lock()
		defer t.mu.Unlock()
		if p := t.sender.planner(); p.Index(t.m.now(), deadline(timeSlice)) {
			return true, read(p.At(t.m.now(), t.hold()))
		}
		return false, nil
	}
	for expired := deadline(maxIndexTime); ctx.Err() == nil && !expired(); {
		if done, err := try(); done {
			return err
		}
	}
	return cmp.Or[error](ctx.Err(), errBusy)
}
