// Package rulesapi serves the read-only HTTP API for a tenant's rules. It implements Prometheus'
// rules, alerts and alertmanagers endpoints, and a list of rule groups with their evaluation
// progress. It joins the stored rule definitions with the state that the rulers report, and still
// lists the definitions if rulers are unavailable.
//
// New creates the API, and API.Endpoints and API.ServeGroups provide the handlers. Package
// rulestore implements the API that changes rules.
package rulesapi

import (
	"cmp"
	"context"
	"net/http"
	"sync"
	"time"

	"github.com/prometheus/prometheus/promql/parser"
	v1 "github.com/prometheus/prometheus/web/api/v1"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/ruler"
	"github.com/duramendb/duramen/ruler/rulestore"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

// Definitions provides the rule definitions of a tenant.
type Definitions interface {
	// Get returns the latest rules of a tenant, including rules from rule files. If the error is
	// non-nil, the Set holds the last known rules or is nil.
	Get(ctx context.Context, tenantID string) (*rulestore.Set, error)
}

// StateFetcher requests the state of a tenant's rules from all rulers.
type StateFetcher func(ctx context.Context, tenantID string) ruler.TenantState

// API serves the read-only rules endpoints for all tenants. It is safe for concurrent use.
type API struct {
	definitions   Definitions
	fetchStates   StateFetcher
	alertmanagers func(tenantID string) []string
	interval      time.Duration
	parser        parser.Parser
	accounts      *memaccount.Accounts

	mu    sync.Mutex
	turns map[string]*turn // by tenant
}

// New returns an API. alertmanagers returns the URLs to which a tenant's alerts are sent. interval
// is the default evaluation interval of rule groups. expressions must bound the cost of parsing. Responses
// are charged to accounts, which may be nil.
func New(
	definitions Definitions, fetchStates StateFetcher, alertmanagers func(tenantID string) []string,
	interval time.Duration, expressions parser.Parser, accounts *memaccount.Accounts,
) *API {
	return &API{
		definitions: definitions, fetchStates: fetchStates, alertmanagers: alertmanagers, interval: interval,
		parser: expressions, accounts: accounts, turns: map[string]*turn{},
	}
}

// Endpoints returns the handlers of the Prometheus-compatible endpoints, keyed by the last element
// of the URL path. The request's form must be parsed before a handler is called. If the data of a response
// has a Release method, the caller must call it after sending the response.
func (a *API) Endpoints() map[string]func(r *http.Request, tenantID string) (v1.Response, error) {
	return map[string]func(r *http.Request, tenantID string) (v1.Response, error){
		"rules": a.rules, "alerts": a.alerts, "alertmanagers": a.listAlertmanagers,
	}
}

func success(data any, warnings []string) v1.Response {
	return v1.Response{Status: "success", Data: data, Warnings: warnings}
}

// alerts serves the alerts endpoint. It lists the tenant's pending and firing alerts.
func (a *API) alerts(r *http.Request, tenantID string) (v1.Response, error) {
	var warnings []string
	active := []*v1.Alert{}
	memory, err := a.withView(r.Context(), tenantID, func(v view, memory *responseMemory) error {
		warnings = v.warnings
		for i := range v.groups {
			for _, rule := range v.groups[i].rules() {
				active = append(active, rule.alerts()...)
			}
		}
		return memory.add(ruler.AlertsJSONBytes(active))
	})
	if err != nil {
		return v1.Response{}, err
	}
	return success(struct {
		v1.AlertDiscovery
		*responseMemory
	}{v1.AlertDiscovery{Alerts: active}, memory}, warnings), nil
}

func (a *API) listAlertmanagers(_ *http.Request, tenantID string) (v1.Response, error) {
	found := v1.AlertmanagerDiscovery{
		ActiveAlertmanagers: []*v1.AlertmanagerTarget{}, DroppedAlertmanagers: []*v1.AlertmanagerTarget{},
	}
	for _, url := range a.alertmanagers(tenantID) {
		found.ActiveAlertmanagers = append(found.ActiveAlertmanagers, &v1.AlertmanagerTarget{URL: url})
	}
	return success(found, nil), nil
}

// groupsResponse is the response body of GET /api/v1/rule_groups.
type groupsResponse struct {
	Groups      []groupProgress `json:"groups"`
	Unreachable []string        `json:"unreachable_rulers,omitempty"` // rulers that did not respond
	Warnings    []string        `json:"warnings,omitempty"`
}

// groupProgress describes which ruler evaluates a rule group and how far the evaluation has
// progressed. Ruler is empty if no ruler reported the group.
type groupProgress struct {
	Namespace       string         `json:"namespace"`
	Name            string         `json:"name"`
	IntervalSeconds float64        `json:"interval_seconds,omitempty"`
	Rules           int            `json:"rules"`
	Failing         int            `json:"failing_rules"`
	Ruler           string         `json:"ruler,omitempty"`
	EvaluatedUpTo   *time.Time     `json:"evaluated_up_to,omitempty"`
	BehindSeconds   float64        `json:"behind_seconds"`
	Waiting         string         `json:"waiting,omitempty"`
	Missed          []ruler.Missed `json:"missed,omitempty"`
	// AlertsCurrentUntil is the time up to which the group's alerts are current, or zero if they are unknown.
	AlertsCurrentUntil time.Time `json:"alerts_current_until,omitzero"`
	// EvaluationSeconds is how long the last evaluation took.
	EvaluationSeconds float64 `json:"evaluation_seconds"`
}

// ServeGroups handles GET /api/v1/rule_groups. For each rule group of the tenant in the request's
// context, it returns the owning ruler and the evaluation progress.
func (a *API) ServeGroups(w http.ResponseWriter, r *http.Request) {
	id, err := tenant.FromContext(r.Context())
	if err != nil {
		errkind.WriteError(w, err)
		return
	}

	var resp groupsResponse
	memory, err := a.withView(r.Context(), id, func(v view, memory *responseMemory) error {
		resp = groupsResponse{
			Groups: make([]groupProgress, len(v.groups)), Unreachable: v.unreachable, Warnings: v.warnings,
		}
		var size int64
		for i, g := range v.groups {
			resp.Groups[i] = g.progress(a.interval)
			size += cmp.Or(g.state, &ruler.GroupState{Namespace: g.namespace, Name: g.name}).JSONBytes()
		}
		return memory.add(size)
	})
	if err != nil {
		errkind.WriteError(w, err)
		return
	}
	defer memory.Release()
	errkind.WriteJSON(w, http.StatusOK, resp)
}
