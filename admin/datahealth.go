package admin

import (
	"cmp"
	"context"
	"net/http"
	"slices"

	"github.com/duramendb/duramen/admin/datahealth"
	"github.com/duramendb/duramen/admin/usage"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/memberrpc"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/auth"
)

const dataHealthMethod memberrpc.Method[tenant.Selection, datahealth.Report] = "data-health"

func (a *API) reportDataHealth(_ context.Context, selected tenant.Selection) (datahealth.Report, error) {
	if err := checkSelection(selected); err != nil || selected == (tenant.Selection{}) {
		return datahealth.Report{}, cmp.Or[error](err, errkind.New(errkind.Invalid, "select a tenant or a slice"))
	}
	report := a.proc.DataHealth(selected)
	report.Tokens = datahealth.ExpiringTokens(a.proc.Guard, selected, a.proc.Now())
	report.Problems = datahealth.MergeProblems(report.Problems)
	if selected.Tenant == "" {
		report.Shrink()
	}
	return report, nil
}

// ObserveDataHealth collects the reports of all members about one tenant or slice.
func (a *API) ObserveDataHealth(
	ctx context.Context, selected tenant.Selection,
) (datahealth.Observation, []memberrpc.Unreachable) {
	now := a.proc.Now()
	o := datahealth.Observation{Now: now, Complete: a.proc.CheckClock(now) == nil, Expect: a.proc.Guard.Expectation}
	responses, missing := dataHealthMethod.CallAll(ctx, a.proc.Members, selected)
	for _, response := range responses {
		o.Reports = append(o.Reports, response.Value)
	}
	if r := a.proc.Members.Ring(); r != nil {
		isMissing := func(m ring.Member) bool {
			return slices.ContainsFunc(missing, func(u memberrpc.Unreachable) bool { return u.Member == m.ID })
		}
		o.Complete = o.Complete && !slices.ContainsFunc(r.Members(ring.RoleDistributor), isMissing)
		o.RulerMissing = slices.ContainsFunc(r.Members(ring.RoleRuler), isMissing)
	}
	return o, missing
}

// The values of DataHealth.Status.
const (
	StatusOK       = "ok"
	StatusProblems = "problems"
	// StatusUnknown means that no problem is visible, but the report is incomplete.
	StatusUnknown = "unknown"
	// StatusIdle means that no client is writing, and none is expected to.
	StatusIdle = "idle"
)

// DataHealth is the response of GET /api/v1/data_health. Its lists are never null.
type DataHealth struct {
	datahealth.Tenant

	ID     string             `json:"tenant"`
	Status string             `json:"status"`
	Alerts []datahealth.Alert `json:"alerts"`
	Usage  *usage.Tenant      `json:"usage"`
	// HealthAlerts is the limit health_alerts.
	HealthAlerts bool                    `json:"health_alerts"`
	Missing      []memberrpc.Unreachable `json:"missing,omitempty"`
}

// DataHealth handles GET /api/v1/data_health.
func (a *API) DataHealth(ctx context.Context, r *http.Request, tenantID string) (any, error) {
	if tenantID == "" { // The client may see all tenants, and has omitted the parameter.
		own := a.proc.Guard.DefaultTenant(auth.FromContext(ctx))
		if p := auth.PrincipalFromContext(ctx); p != nil {
			own = p.DefaultTenant(auth.Read)
		}
		tenantID = cmp.Or(r.Header.Get(tenant.HeaderName), own)
		if tenant.ValidateID(tenantID) != nil {
			return nil, errkind.New(errkind.Invalid, "missing tenant ID: set the parameter tenant to one valid ID")
		}
	}

	selected := tenant.Selection{Tenant: tenantID}
	o, missing := a.ObserveDataHealth(ctx, selected)
	collected := a.collectUsage(ctx, usageRequest{Selection: selected})
	used, missingUsage := collected.tenants, collected.missing
	if len(missing) == 0 {
		missing = missingUsage
	}
	h := DataHealth{
		ID: tenantID, Usage: used[0], HealthAlerts: a.proc.Limits.For(tenantID).HealthAlerts, Missing: missing,
	}
	var history []datahealth.Client
	for _, report := range o.Reports { // While the ownership moves, two rulers can report.
		if len(report.History) > len(history) {
			history = report.History
		}
		if len(report.FailedRuns) > 0 {
			o.FailedRuns = map[string]map[string]datahealth.FailedRuns{tenantID: report.FailedRuns}
		}
		h.Alerts = append(h.Alerts, report.Alerts...)
	}
	slices.SortFunc(h.Alerts, func(a, b datahealth.Alert) int {
		return cmp.Or(cmp.Compare(a.State, b.State), cmp.Compare(a.Name, b.Name), cmp.Compare(a.Summary, b.Summary))
	})
	h.Tenant = *datahealth.Assess(o, map[string][]datahealth.Client{tenantID: history}, 0)[tenantID]

	h.Alerts = nonNil(slices.Compact(h.Alerts))
	h.Rejections = nonNil(h.Rejections)
	h.Problems = nonNil(h.Problems)
	h.ExpiringTokens = nonNil(h.ExpiringTokens)
	h.Status = h.status()
	return h, nil
}

// status shows a problem before its alert fires, and ends it before the alert resolves.
func (h *DataHealth) status() string {
	faulty, writing := len(h.Problems)+len(h.ExpiringTokens) > 0, false
	for _, c := range h.Clients {
		faulty = faulty || c.State == datahealth.Silent || c.OffTime()
		writing = writing || c.State != datahealth.Idle
	}
	for _, r := range h.Rejections {
		// The rate of a new rejection is not known yet.
		faulty = faulty || r.Fault || !r.Partial && r.Requests == 0 && r.Age < 60
	}
	switch {
	case faulty || slices.ContainsFunc(h.Alerts, func(a datahealth.Alert) bool { return !a.Recovering }):
		return StatusProblems
	case h.Paused || h.Merged || len(h.Missing) > 0:
		return StatusUnknown
	case !writing:
		return StatusIdle
	default:
		return StatusOK
	}
}

func nonNil[T any](list []T) []T { return append([]T{}, list...) }
