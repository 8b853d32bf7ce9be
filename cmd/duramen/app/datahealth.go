package app

import (
	"context"
	"net/http"
	"strconv"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/admin/datahealth"
	"github.com/duramendb/duramen/admin/usage"
	"github.com/duramendb/duramen/admin/usageseries"
	"github.com/duramendb/duramen/chunkstore/tenantdeletion"
	alerts "github.com/duramendb/duramen/deploy/prometheus"
	"github.com/duramendb/duramen/distributor/ruleresults"
	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/internal/service"
	queryapi "github.com/duramendb/duramen/querier/api"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/auth"
)

// usagePrefix is the base URL of the Prometheus API that serves a tenant's own usage series.
const usagePrefix = "/usage"

func buildUsageRecorder(a *App) (*service.Service, error) {
	groups, err := alerts.UsageAlerts()
	if err != nil {
		return nil, err
	}
	a.tenantAlerts = map[string]bool{}
	for _, group := range groups {
		for _, rule := range group.Rules {
			a.tenantAlerts[rule.Alert] = true
		}
	}
	a.notifier.CopyToTenants(func(id, name string) bool {
		return a.tenantAlerts[name] && a.limits.For(id).HealthAlerts
	})

	a.usageRecorder = usageseries.New(a.usageSources(), a.logger("usage"), a.reg)
	return service.NewService("usage series", service.Phases{Running: a.usageRecorder.Run}), nil
}

// usageSources connects the recorder of the usage series. The admin API is built later.
func (a *App) usageSources() usageseries.Sources {
	return usageseries.Sources{
		IsOwner: a.ownsUsageSlice,
		Usage: func(ctx context.Context, slice int) ([]*usage.Tenant, error) {
			return a.admin.SliceUsage(ctx, slice)
		},
		Health: func(ctx context.Context, slice int) datahealth.Observation {
			observation, _ := a.admin.ObserveDataHealth(ctx, tenant.Selection{Slice: slice})
			return observation
		},
		Deletions:    tenantdeletion.NewMarkCache(a.guardedBucket).Refresh,
		UsageLabel:   func(id string) string { return a.limits.For(id).UsageLabel },
		CountByLabel: a.countByLabel,
		Storage:      ruleresults.New(a.distributor).Appendable(tenant.System),
		Stored:       a.querier.QueryableOf(tenant.System),
	}
}

func (a *App) ownsUsageSlice(slice int) bool {
	if a.ring == nil {
		return true
	}
	owner, ok := a.ring.Ring().Owner(ring.RoleRuler, "usage series "+strconv.Itoa(slice))
	return ok && owner.ID == a.instanceID
}

func (a *App) countByLabel(ctx context.Context, tenantID, label string) (ingesterapi.Cardinality, error) {
	return a.admin.ActiveSeriesByLabel(ctx, tenantID, label)
}

// reportDataHealth collects the state of the selected tenants from the components of this process.
func (a *App) reportDataHealth(selected tenant.Selection) datahealth.Report {
	report := datahealth.Report{Clients: a.clients.Report(selected)}
	add := func(problems []tenant.Problem) { report.Problems = append(report.Problems, problems...) }
	if a.cfg.hasRole(roleDistributor) {
		report.Writes = a.distributor.WriteStatusOf(selected)
		add(a.distributor.Problems(selected))
	}
	if a.ingester != nil {
		add(a.ingester.Problems(selected))
	}
	if a.ruler != nil {
		add(a.ruler.Problems(selected))
		add(a.notifier.Problems(selected))
		add(a.alertmanager.Problems(selected))
	}
	if a.usageRecorder == nil || selected.Tenant == "" {
		return report
	}

	report.History = a.usageRecorder.History(selected.Tenant)
	report.FailedRuns = a.usageRecorder.FailedRuns(selected.Tenant)
	for _, alert := range a.ruler.AlertsAbout(selected.Tenant) {
		if name := alert.Labels.Get(labels.AlertName); a.tenantAlerts[name] {
			report.Alerts = append(report.Alerts, datahealth.Alert{
				Name: name, State: alert.State.String(), ActiveAt: alert.ActiveAt.UTC(),
				Summary: alert.Annotations.Get("summary"), Description: alert.Annotations.Get("description"),
				RunbookURL: alert.Annotations.Get("runbook_url"), Recovering: !alert.KeepFiringSince.IsZero(),
			})
		}
	}
	return report
}

// usageRoute returns the Prometheus API for the usage series of the request's tenant.
func (a *App) usageRoute() route {
	api := a.querier.Handler(usagePrefix)
	serve := func(w http.ResponseWriter, r *http.Request) {
		if id, err := tenant.FromContext(r.Context()); err == nil { // A CORS preflight request has no tenant.
			r = r.WithContext(tenant.WithScope(r.Context(), tenant.UsageScope(id)))
		}
		api.ServeHTTP(w, r)
	}
	r := newRoute("GET POST OPTIONS", usagePrefix+"/api/v1/", a.needs(auth.Read), handlerFunc(serve))
	r.ReadOnly, r.HasQueue = true, true
	return r.WithBodyLimit(queryapi.MaxFormBytes)
}
