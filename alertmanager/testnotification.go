package alertmanager

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/prometheus/alertmanager/alert"
	"github.com/prometheus/alertmanager/notify"
	"github.com/prometheus/common/model"

	"github.com/duramendb/duramen/alertmanager/amconfig"
	"github.com/duramendb/duramen/alertmanager/delivery"
	"github.com/duramendb/duramen/alertmanager/plan"
	"github.com/duramendb/duramen/alertmanager/state"
	"github.com/duramendb/duramen/internal/errkind"
)

// testInterval is the minimum time between two test notifications of a tenant.
const testInterval = time.Second

// SendTest sends a test notification to each integration of a receiver, and returns the results. A nil config
// means the configuration that is in force. Otherwise, see state.Config for private.
func (t *Tenant) SendTest(
	ctx context.Context, config *amconfig.Config, private bool, receiver string,
) ([]*state.Delivery, error) {
	t.mu.Lock()
	if config == nil {
		config = t.sender.planner().Config()
		private = t.sender.active.source != nil && t.sender.active.source.Private
	}
	err := t.admitTest(config, receiver)
	t.mu.Unlock()
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(ctx, delivery.Timeout)
	defer cancel()
	now, lset := t.m.now(), model.LabelSet{model.AlertNameLabel: "TestNotification"}
	annotations := model.LabelSet{"summary": "This is a test notification from Duramen. No action is needed."}
	test := alert.New(model.Alert{Labels: lset, Annotations: annotations, StartsAt: now}, now, false)
	rows := []*state.Delivery{}
	for _, in := range config.Integrations[receiver] {
		row, result := t.sender.send(ctx, plan.Notification{
			Route: config.Root, GroupLabels: lset, Integration: &in, Reason: notify.ReasonFirstNotification,
			Alerts: alert.AlertSlice{test}, Entry: state.Entry{Firing: []model.Fingerprint{test.Fingerprint()}},
		}, config, private)
		rows = append(rows, row)

		t.mu.Lock()
		t.nextTest = t.nextTest.Add(paceFactor * result.Work)
		t.mu.Unlock()
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	t.testing = false
	return rows, nil
}

// admitTest allows one test at a time. The caller must hold t.mu.
func (t *Tenant) admitTest(config *amconfig.Config, receiver string) error {
	switch wait := time.Until(t.nextTest); {
	case !t.MaySee(config):
		return errkind.New(errkind.Forbidden, "only the operator may test the operator's receivers")
	case !slices.Contains(config.Receivers, receiver):
		return errkind.New(errkind.NotFound, "the configuration has no receiver %.100q", receiver)
	case wait > 0 || t.testing:
		return &errkind.Error{Kind: errkind.Limited, RetryAfter: max(wait, testInterval), Err: errors.New(
			"a tenant may send one test notification per second, and one at a time")}
	}
	t.testing = true
	t.nextTest = time.Now().Add(time.Duration(len(config.Integrations[receiver])) * testInterval)
	return nil
}
