// Package amapi serves the HTTP APIs of the built-in Alertmanager: the configuration API of Cortex and Mimir,
// Alertmanager's API v2, and the endpoints of the web UI.
//
// The instance that receives a request authorizes it, and turns it into a Request (see Handler). A replica of
// the tenant then serves the Request (see API.Serve).
package amapi

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/alertmanager"
	"github.com/duramendb/duramen/alertmanager/amconfig"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

// The paths of the APIs.
const (
	ConfigPath        = "/api/v1/alerts"
	V2Path            = "/alertmanager/api/v2"
	NotificationsPath = "/api/v1/notifications"
)

// These operations have no HTTP route.
const (
	// RuleAlerts posts the alerts of the tenant's rules, in the format of API v2.
	RuleAlerts = "rule alerts"
	// countOperation serves CountNotifications.
	countOperation = "count notifications"
)

// Limits of request bodies.
const (
	MaxBodyBytes    = amconfig.MaxBodyBytes
	MaxSilenceBytes = 16 << 10
)

// maxReadTime bounds the filters and the encoding of one response.
const maxReadTime = 5 * time.Second

// Request is an authorized request of one tenant.
type Request struct {
	Tenant string `json:"tenant"`
	// Operation is a method and a route, such as "GET /api/v1/alerts".
	Operation string `json:"operation"`
	// ID is the silence in the path.
	ID      string `json:"id,omitempty"`
	Query   string `json:"query,omitempty"`
	IfMatch string `json:"ifMatch,omitempty"`
	Body    []byte `json:"body,omitempty"`
	// Local is true if the client runs on the server's machine.
	Local bool `json:"local,omitempty"`
}

// Response is the HTTP response to a Request.
type Response struct {
	Status int         `json:"status"`
	Header http.Header `json:"header"`
	Body   []byte      `json:"body,omitempty"`
}

// Notifier describes how the ruler sends a tenant's alerts. It is implemented by notify.Notifier.
type Notifier interface {
	// Alertmanagers is empty unless the tenant uses external Alertmanagers.
	Alertmanagers(tenantID string) []string
	OutgoingLabels(tenantID string, lset labels.Labels) (_ labels.Labels, keep bool)
	WithTenantLabel(tenantID string, lset labels.Labels) labels.Labels
}

// API serves Requests on a replica. It is safe for concurrent use.
type API struct {
	manager  *alertmanager.Manager
	notifier Notifier
	started  time.Time
}

// New returns an API.
func New(manager *alertmanager.Manager, notifier Notifier) *API {
	return &API{manager, notifier, time.Now()}
}

// call is a request that is being served.
type call struct {
	*API
	Request

	tenant   *alertmanager.Tenant
	params   url.Values
	memory   *memaccount.Charge
	response Response
}

type operation func(*call, context.Context) error

var operations = map[string]operation{
	"GET " + ConfigPath:    reading((*call).getConfig),
	"POST " + ConfigPath:   (*call).postConfig,
	"DELETE " + ConfigPath: (*call).deleteConfig,

	"GET " + V2Path + "/status":          reading((*call).getStatus),
	"GET " + V2Path + "/receivers":       reading((*call).getReceivers),
	"GET " + V2Path + "/alerts":          reading((*call).getAlerts),
	"GET " + V2Path + "/alerts/groups":   reading((*call).getGroups),
	"POST " + V2Path + "/alerts":         (*call).postAlerts,
	"GET " + V2Path + "/silences":        reading((*call).getSilences),
	"POST " + V2Path + "/silences":       (*call).postSilence,
	"GET " + V2Path + "/silence/{id}":    reading((*call).getSilence),
	"DELETE " + V2Path + "/silence/{id}": (*call).deleteSilence,

	"GET " + NotificationsPath:            reading((*call).getReport),
	"GET " + NotificationsPath + "/route": reading((*call).previewRoute),
	"POST " + NotificationsPath + "/test": (*call).testReceiver,

	RuleAlerts:     (*call).postRuleAlerts,
	countOperation: reading((*call).countNotifications),
}

// reading runs an operation on the merged state of all replicas, within the tenant's share of the CPU.
func reading(read operation) operation {
	return func(c *call, ctx context.Context) error {
		if err := c.tenant.Refresh(ctx); err != nil {
			return err
		}
		return c.tenant.Compute(ctx, alertmanager.Reads, func() error {
			readCtx, cancel := context.WithTimeout(ctx, maxReadTime)
			defer cancel()
			err := read(c, readCtx)
			if errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil {
				return errkind.New(errkind.Unprocessable,
					"the request takes longer than %s; select fewer alerts, or use simpler matchers", maxReadTime)
			}
			return err
		})
	}
}

// Serve returns the response to a request. It adds the memory of both to memory, which the caller must release.
func (a *API) Serve(ctx context.Context, request Request, memory *memaccount.Charge) Response {
	c := &call{API: a, Request: request, memory: memory, response: Response{http.StatusOK, http.Header{}, nil}}
	if err := c.run(ctx); err != nil {
		return failure(request, c.response.Header, err)
	}
	return c.response
}

func (c *call) run(ctx context.Context) (err error) {
	serve := operations[c.Operation]
	if serve == nil {
		return errkind.New(errkind.NotFound, "the ruler does not support %q", c.Operation)
	}
	if c.params, err = url.ParseQuery(c.Query); err != nil {
		return errkind.Wrap(errkind.Invalid, err)
	}
	if c.tenant, err = c.manager.Open(ctx, c.Tenant); err != nil {
		return err
	}
	defer c.tenant.Close()
	return serve(c, ctx)
}

// failure returns the response for an error. Clients of API v2 expect a JSON string.
func failure(request Request, header http.Header, err error) Response {
	response := Response{Status: errkind.Of(err).HTTPStatus(), Header: header}
	if errors.Is(err, alertmanager.ErrConfigChanged) {
		response.Status = http.StatusPreconditionFailed
	}
	errkind.SetRetryAfter(header, err)
	header.Set("Content-Type", "application/json")

	var body any = fmt.Sprintf("%.2000s", err)
	if !strings.Contains(request.Operation, V2Path) {
		body = map[string]any{"error": body}
	}
	response.Body, _ = json.Marshal(body) // Encoding a string cannot fail.
	return response
}

// charge adds n bytes to the memory of the request.
func (c *call) charge(n int64) error { return c.memory.ResizeOrReject(c.memory.Bytes() + n) }

// reserver returns a function that sets the size of one further part of the request's memory.
func (c *call) reserver() func(int64) error {
	base := c.memory.Bytes()
	return func(n int64) error { return c.memory.ResizeOrReject(base + n) }
}

// write appends to the body of the response.
func (c *call) write(text ...byte) error {
	if body := c.response.Body; len(body)+len(text) > cap(body) {
		growth := len(body) + len(text)
		if err := c.charge(int64(2 * growth)); err != nil { // The old buffer exists during the copy.
			return err
		}
		c.response.Body = slices.Grow(body, growth)
	}
	c.response.Body = append(c.response.Body, text...)
	return nil
}

// writeJSON appends a value to the body. The value must be small, because it is charged after its encoding.
func (c *call) writeJSON(value any) error {
	c.response.Header.Set("Content-Type", "application/json")
	text, err := json.Marshal(value)
	if err != nil {
		return err
	}
	return c.write(text...)
}

// writeList appends a JSON array with n elements, each of which write appends.
func (c *call) writeList(ctx context.Context, n int, write func(i int) error) error {
	c.response.Header.Set("Content-Type", "application/json")
	err := c.write('[')
	for i := 0; i < n && err == nil; i++ {
		if i > 0 {
			err = c.write(',')
		}
		if err == nil {
			err = errors.Join(write(i), ctx.Err())
		}
	}
	if err != nil {
		return err
	}
	return c.write(']')
}

// object is a JSON object.
type object = map[string]any

// writeWithList appends a non-empty object that has a list as a further field. See writeList.
func (c *call) writeWithList(ctx context.Context, fields object, name string, n int, write func(i int) error) error {
	if err := c.writeJSON(fields); err != nil {
		return err
	}
	c.response.Body = c.response.Body[:len(c.response.Body)-len("}")]
	if err := c.write(fmt.Appendf(nil, ",%q:", name)...); err != nil {
		return err
	}
	if err := c.writeList(ctx, n, write); err != nil {
		return err
	}
	return c.write('}')
}

// warn adds a Warning header, unless text is empty.
func (c *call) warn(text string) {
	if text != "" {
		c.response.Header.Add("Warning", fmt.Sprintf("199 - %+q", text))
	}
}
