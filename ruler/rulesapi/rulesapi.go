// Package rulesapi owns what can be seen of a tenant's rules: the answers of Prometheus' API about rules, alerts and Alertmanagers, and a
// list of groups for operators. It joins what rules there are with what the rulers say of them, and shows the former also when the latter
// are away. It changes nothing. Read package rulestore for the API that does, and package ruler for what is shown.
package rulesapi

import (
	"context"
	"net/http"
	"time"

	"github.com/prometheus/prometheus/promql/parser"
	v1 "github.com/prometheus/prometheus/web/api/v1"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/ruler"
	"github.com/duramendb/duramen/ruler/rulestore"
	"github.com/duramendb/duramen/tenant"
)

// Definitions says which rules a tenant has.
type Definitions interface {
	// Get returns the newest rules of a tenant, those of rule files included. With an error the Set is what is known, or nil.
	Get(ctx context.Context, tenantID string) (*rulestore.Set, error)
}

// AskRulers returns what all rulers say of the groups of a tenant, with GroupState.Ruler filled in, and the names of those that did not
// answer in time.
type AskRulers func(ctx context.Context, tenantID string) (states []ruler.GroupState, silent []string)

// API answers for all tenants. It is safe for concurrent use.
type API struct {
	definitions   Definitions
	ask           AskRulers
	alertmanagers func(tenantID string) []string
	interval      time.Duration
	parser        parser.Parser
}

// New returns the API. alertmanagers returns the URLs to which the alerts of a tenant are sent; interval is that of groups that have none.
func New(definitions Definitions, ask AskRulers, alertmanagers func(tenantID string) []string, interval time.Duration) *API {
	return &API{definitions, ask, alertmanagers, interval, parser.NewParser(parser.Options{ // all that a rule may have been stored with
		EnableExperimentalFunctions: true, EnableExtendedRangeSelectors: true, EnableBinopFillModifiers: true, ExperimentalDurationExpr: true,
	})}
}

// Answers returns those of Prometheus' API, by the last part of the path. The form of a request has been read.
func (a *API) Answers() map[string]func(r *http.Request, tenantID string) (v1.Response, error) {
	return map[string]func(r *http.Request, tenantID string) (v1.Response, error){
		"rules": a.rules, "alerts": a.alerts, "alertmanagers": a.listAlertmanagers,
	}
}

func success(data any, warnings []string) v1.Response {
	return v1.Response{Status: "success", Data: data, Warnings: warnings}
}

// alerts lists those that are pending or firing.
func (a *API) alerts(r *http.Request, tenantID string) (v1.Response, error) {
	v, err := a.view(r.Context(), tenantID)
	if err != nil {
		return v1.Response{}, err
	}
	active := []*v1.Alert{}
	for i := range v.groups {
		for _, rule := range v.groups[i].rules() {
			active = append(active, rule.alerts()...)
		}
	}
	return success(v1.AlertDiscovery{Alerts: active}, v.warnings), nil
}

func (a *API) listAlertmanagers(_ *http.Request, tenantID string) (v1.Response, error) {
	found := v1.AlertmanagerDiscovery{ActiveAlertmanagers: []*v1.AlertmanagerTarget{}, DroppedAlertmanagers: []*v1.AlertmanagerTarget{}}
	for _, url := range a.alertmanagers(tenantID) {
		found.ActiveAlertmanagers = append(found.ActiveAlertmanagers, &v1.AlertmanagerTarget{URL: url})
	}
	return success(found, nil), nil
}

// groupsAnswer is the answer to GET /api/v1/rule_groups.
type groupsAnswer struct {
	Groups   []groupProgress `json:"groups"`
	Silent   []string        `json:"silent,omitempty"` // rulers that did not answer
	Warnings []string        `json:"warnings,omitempty"`
}

// groupProgress says who evaluates a group, and how far it is. Without a ruler nobody has said anything of it.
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
	// EvaluationSeconds is how long the last evaluation took.
	EvaluationSeconds float64 `json:"evaluation_seconds"`
}

// ServeGroups answers GET /api/v1/rule_groups: for each group of the tenant in the request's context who evaluates it and how far.
func (a *API) ServeGroups(w http.ResponseWriter, r *http.Request) {
	id, err := tenant.FromContext(r.Context())
	var v view
	if err == nil {
		v, err = a.view(r.Context(), id)
	}
	if err != nil {
		errkind.WriteError(w, err)
		return
	}
	answer := groupsAnswer{Groups: make([]groupProgress, len(v.groups)), Silent: v.silent, Warnings: v.warnings}
	for i := range v.groups {
		answer.Groups[i] = v.groups[i].progress(a.interval)
	}
	errkind.WriteJSON(w, http.StatusOK, answer)
}
