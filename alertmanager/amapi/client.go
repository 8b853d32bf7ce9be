package amapi

import (
	"context"
	"encoding/json"
	"maps"
	"net/http"
	"strings"
	"time"

	"github.com/duramendb/duramen/alertmanager/state"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/inflight"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

// maxParameterBytes limits the parts of a request other than its body.
const maxParameterBytes = 64 << 10

// Client passes requests to the replicas of their tenants. It is safe for concurrent use.
type Client struct {
	// Forward calls API.Serve on a replica, at most once.
	Forward func(ctx context.Context, request Request, memory *memaccount.Charge) (Response, error)
	// IsLocal returns Request.Local. It can be slow, so it is called only for requests that define receivers.
	IsLocal func(*http.Request) bool
	// Accounts may be nil.
	Accounts *memaccount.Accounts
}

// Handler returns the handler of a route. Requests must have a tenant and a buffered body.
func (c *Client) Handler(path string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		id, err := tenant.FromContext(r.Context())
		request := Request{
			Tenant: id, Operation: strings.Replace(r.Method, http.MethodHead, http.MethodGet, 1) + " " + path,
			ID: r.PathValue("id"), Query: r.URL.RawQuery, IfMatch: strings.Join(r.Header.Values("If-Match"), ","),
			Body: inflight.BufferedBody(r),
		}
		if r.Method == http.MethodPost && (path == ConfigPath || path == NotificationsPath+"/test") {
			request.Local = c.IsLocal(r)
		}
		if n := len(request.ID) + len(request.Query) + len(request.IfMatch); n > maxParameterBytes {
			err = errkind.New(errkind.Invalid, "the parameters have %d bytes; the limit is %d", n, maxParameterBytes)
		}

		memory := c.Accounts.NewCharge(id, memaccount.Requests)
		defer memory.Release()
		var response Response
		if err == nil {
			response, err = c.Forward(r.Context(), request, &memory)
		}
		if err != nil {
			response = failure(request, http.Header{}, err)
		}
		maps.Copy(w.Header(), response.Header)
		w.Header().Set("Cache-Control", "no-store")
		w.WriteHeader(response.Status)
		w.Write(response.Body)
	})
}

// PostRuleAlerts passes a JSON list of alerts to a replica. An error means that the caller must retry. The
// replica reports the alerts that it rejects.
func (c *Client) PostRuleAlerts(ctx context.Context, tenantID string, alerts []byte) error {
	// The caller has charged the alerts, and sends one batch per tenant at a time.
	request := Request{Tenant: tenantID, Operation: RuleAlerts, Body: alerts}
	response, err := c.Forward(ctx, request, &memaccount.Charge{})
	if err != nil || response.Status == http.StatusGone {
		return err
	}
	return response.err()
}

// RuleAlert is an alert of a backtest, with the labels that its rule gives it.
type RuleAlert struct {
	Labels  map[string]string `json:"labels"`
	Periods []state.Period    `json:"periods"`
}

// countRequest is the body of countOperation.
type countRequest struct {
	Alerts []RuleAlert `json:"alerts"`
	End    time.Time   `json:"end"`
}

// CountNotifications returns the result of plan.Count for the alerts of a rule. The result is nil if the
// tenant has no receivers in the built-in Alertmanager.
func (c *Client) CountNotifications(
	ctx context.Context, tenantID string, alerts []RuleAlert, end time.Time,
) (counts map[string]int, _ error) {
	body, err := json.Marshal(countRequest{alerts, end})
	if err != nil {
		return nil, err
	}
	if len(body) > MaxBodyBytes {
		return nil, errkind.New(errkind.Unprocessable, "the rule has too many alerts")
	}
	memory := c.Accounts.NewCharge(tenantID, memaccount.Requests)
	defer memory.Release()
	response, err := c.Forward(ctx, Request{Tenant: tenantID, Operation: countOperation, Body: body}, &memory)
	if err == nil {
		err = response.err()
	}
	if err == nil {
		err = json.Unmarshal(response.Body, &counts)
	}
	return counts, err
}

func (r Response) err() error {
	if r.Status == http.StatusOK {
		return nil
	}
	var body struct{ Error string }
	if err := json.Unmarshal(r.Body, &body); err != nil {
		return err
	}
	return errkind.New(errkind.Unavailable, "%s", body.Error)
}
