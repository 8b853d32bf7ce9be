package app

import (
	"context"
	"strconv"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/admin/datahealth"
	"github.com/duramendb/duramen/admin/usage"
	"github.com/duramendb/duramen/admin/usageseries"
	"github.com/duramendb/duramen/chunkstore/tenantdeletion"
	alerts "github.com/duramendb/duramen/deploy/prometheus"
	"github.com/duramendb/duramen/distributor/ruleresults"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/tenant"
)

func (m *selfMonitor) buildUsageRecorder() (*service.Service, error) {
	groups, err := alerts.UsageAlerts()
	if err != nil {
		return nil, err
	}
	m.tenantAlerts = map[string]bool{}
	for _, group := range groups {
		for _, rule := range group.Rules {
			m.tenantAlerts[rule.Alert] = true
		}
	}
	m.rule.notifier.CopyToTenants(func(id, name string) bool {
		return m.tenantAlerts[name] && m.limits.For(id).HealthAlerts
	})

	m.usageRecorder = usageseries.New(m.usageSources(), m.logger("usage"), m.reg)
	return service.NewService("usage series", service.Phases{Running: m.usageRecorder.Run}), nil
}

// usageSources connects the recorder of the usage series. The admin API is built later.
func (m *selfMonitor) usageSources() usageseries.Sources {
	return usageseries.Sources{
		IsOwner: m.ownsUsageSlice,
		Usage: func(ctx context.Context, slice int) ([]*usage.Tenant, error) {
			return m.admin.SliceUsage(ctx, slice)
		},
		Health: func(ctx context.Context, slice int) datahealth.Observation {
			observation, _ := m.admin.ObserveDataHealth(ctx, tenant.Selection{Slice: slice})
			return observation
		},
		Deletions:    tenantdeletion.NewMarkCache(m.guardedBucket).Refresh,
		UsageLabel:   func(id string) string { return m.limits.For(id).UsageLabel },
		CountByLabel: m.countByLabel,
		Storage:      ruleresults.New(m.write.distributor).Appendable(tenant.System),
		Stored:       m.read.querier.QueryableOf(tenant.System),
	}
}

func (m *selfMonitor) ownsUsageSlice(slice int) bool {
	if m.ring == nil {
		return true
	}
	owner, ok := m.ring.Ring().Owner(ring.RoleRuler, "usage series "+strconv.Itoa(slice))
	return ok && owner.ID == m.instanceID
}

func (m *selfMonitor) countByLabel(ctx context.Context, tenantID, label string) (ingesterapi.Cardinality, error) {
	return m.admin.ActiveSeriesByLabel(ctx, tenantID, label)
}

// reportDataHealth collects the state of the selected tenants from the components of this process.
func (m *selfMonitor) reportDataHealth(selected tenant.Selection) datahealth.Report {
	report := datahealth.Report{Clients: m.clients.Report(selected)}
	add := func(problems []tenant.Problem) { report.Problems = append(report.Problems, problems...) }
	if m.cfg.hasRole(roleDistributor) {
		report.Writes = m.write.distributor.WriteStatusOf(selected)
		add(m.write.distributor.Problems(selected))
	}
	if m.ingest.ingester != nil {
		add(m.ingest.ingester.Problems(selected))
	}
	if m.rule.ruler != nil {
		add(m.rule.ruler.Problems(selected))
		add(m.rule.notifier.Problems(selected))
		add(m.rule.alertmanager.Problems(selected))
	}
	if m.usageRecorder == nil || selected.Tenant == "" {
		return report
	}

	report.History = m.usageRecorder.History(selected.Tenant)
	report.FailedRuns = m.usageRecorder.FailedRuns(selected.Tenant)
	for _, alert := range m.rule.ruler.AlertsAbout(selected.Tenant) {
		if name := alert.Labels.Get(labels.AlertName); m.tenantAlerts[name] {
			report.Alerts = append(report.Alerts, datahealth.Alert{
				Name: name, State: alert.State.String(), ActiveAt: alert.ActiveAt.UTC(),
				Summary: alert.Annotations.Get("summary"), Description: alert.Annotations.Get("description"),
				RunbookURL: alert.Annotations.Get("runbook_url"), Recovering: !alert.KeepFiringSince.IsZero(),
			})
		}
	}
	return report
}
