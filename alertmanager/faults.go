package alertmanager

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/duramendb/duramen/alertmanager/state"
	"github.com/duramendb/duramen/chunkstore/objectset"
	"github.com/duramendb/duramen/internal/health"
)

const (
	// logInterval is the minimum time between two log lines about a failing bucket, disk or replica.
	logInterval = time.Minute
	// rejectionPeriod is how long a rejected alert is reported. It exceeds the time that
	// DuramenNotificationsFailing waits.
	rejectionPeriod = 7 * time.Minute
)

// fault is a way in which a tenant can miss notifications. Each fault has a metric and a log line, and is
// shown to the tenant.
type fault int

const (
	faultConfig fault = iota
	faultStorage
	faultDelivery
	faultRouting
	faultRejected

	faultCount
)

var faultNames = [faultCount]string{"config", "storage", "delivery", "routing", "rejected"}

// setFault records or clears a fault. The caller must hold r.mu.
func (r *replica) setFault(f fault, err error) {
	// Without receivers, a missing alert costs no notification.
	harmless := (f == faultRouting || f == faultRejected) && !r.hasReceivers()
	r.errs[f] = err
	if err == nil || harmless {
		r.faults.And(^uint32(1 << f))
	} else if r.faults.Or(1<<f)&(1<<f) == 0 {
		r.m.log.Warn("tenant may miss notifications", "tenant", r.id, "reason", faultNames[f], "err", err)
	}
}

// countFaults returns the number of tenants that have a fault. It locks no tenant.
func (m *Manager) countFaults(f fault) (n int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, t := range m.tenants {
		n += int(t.faults.Load() >> f & 1)
	}
	return n
}

// Check is the health check of the stored states. It names no tenant, because all tenants can see it.
func (m *Manager) Check() error {
	if n := m.countFaults(faultConfig); n > 0 {
		return health.AsWarning(fmt.Errorf(
			"the stored Alertmanager configuration of %d tenants is not in force; the log names them", n))
	}
	if n := m.countFaults(faultStorage); n > 0 {
		return health.AsWarning(fmt.Errorf(
			"the Alertmanager state of %d tenants cannot be loaded or saved; the log has the cause", n))
	}
	return nil
}

func (m *Manager) bucketFailed(tenantID string, err error) {
	if errors.Is(err, context.Canceled) || errors.Is(err, objectset.ErrTenantDeleted) {
		return
	}
	m.metrics.copyFailures.WithLabelValues("bucket").Inc()
	m.bucketLog.Do(func() {
		m.log.Warn("failed to access alertmanager state in the bucket", "tenant", tenantID, "err", err)
	})
}

func (m *Manager) diskFailed(tenantID string, err error) {
	if errors.Is(err, context.Canceled) {
		return
	}
	m.metrics.copyFailures.WithLabelValues("disk").Inc()
	m.diskLog.Do(func() { m.log.Warn("failed to access alertmanager state on disk", "tenant", tenantID, "err", err) })
}

func (m *Manager) peerFailed(tenantID, member string, err error) {
	m.metrics.copyFailures.WithLabelValues("replica").Inc()
	m.peerLog.Do(func() {
		m.log.Warn("failed to exchange alertmanager state", "tenant", tenantID, "member", member, "err", err)
	})
}

// recordDelivery counts an attempt. It logs only the first failure of a notification.
func (m *Manager) recordDelivery(tenantID string, d *state.Delivery, kind string, err error, first bool) {
	result := "delivered"
	switch {
	case err != nil:
		result = "failed"
	case d.Warning != "":
		result = "warning"
	}
	m.metrics.attempts.WithLabelValues(result).Inc()
	if result != "delivered" && first {
		m.log.Warn("notification not delivered as configured", "tenant", tenantID, "integration", kind,
			"receiver", fmt.Sprintf("%.100s", d.Receiver), "result", result, "err", err, "warning", d.Warning)
	}
}
