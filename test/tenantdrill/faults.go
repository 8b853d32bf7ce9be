package tenantdrill

import (
	"fmt"
	"strings"
	"time"

	"github.com/duramendb/duramen/tenant/auth"
)

const (
	noReceiver = "none"
	firingRule = "{alert: Down, expr: up == 0}"

	rejected      = "DuramenTenantWritesRejected"
	unattributed  = "DuramenUnattributedWritesRejected"
	rulesFailing  = "DuramenTenantRulesFailing"
	notifications = "DuramenNotificationsFailing"
)

// metricAlerts are the alerts about a tenant that only a single node derives from its own metrics.
var metricAlerts = []string{
	"DuramenTenantRateLimited", "DuramenTenantSeriesLimit", "DuramenSamplesDiscarded",
	"DuramenSeriesHaveSeveralWriters", "DuramenHAPairLosesSeries",
}

// write is one request of a client. An empty body is not sent.
type write struct{ path, token, tenant, contentType, body string }

type fault struct {
	expect auth.Expectation
	// jwt makes the client send a new JWT with each request. removeToken then removes its identity, and
	// tokenLifetime ends the renewals.
	jwt bool

	// These fields apply during the fault.
	write         func(*write)
	removeToken   bool
	tokenLifetime time.Duration
	limits        string
	rule          string
	receiver      string

	alerts       []string
	operatorOnly bool
	shown        string // a part of the response of /api/v1/data_health
}

func body(text string) func(*write) { return func(w *write) { w.body = text } }

func shifted(offset time.Duration) func(*write) {
	return func(w *write) { w.body = fmt.Sprintf("shifted 0 %d\n", time.Now().Add(offset).UnixMilli()) }
}

func sendTo(path string) func(*write) { return func(w *write) { w.path = path } }

// faults is keyed by tenant ID.
var faults = map[string]fault{
	"healthy":      {expect: auth.Continuous, rule: firingRule, shown: `"writing"`},
	"finished-job": {write: body(""), shown: `"idle"`},
	"pusher":       {expect: auth.Continuous, write: sendTo("/metrics/job/a"), shown: `"writing"`},
	"forged":       {write: func(w *write) { w.token = "guess" }},

	"removed-token":  {removeToken: true, alerts: []string{rejected}, shown: "removed_token"},
	"expired-token":  {tokenLifetime: time.Second, alerts: []string{rejected}, shown: "expired_token"},
	"expiring-token": {tokenLifetime: 72 * time.Hour, alerts: []string{"DuramenTokenExpiring"}},
	"opted-out": {
		removeToken: true, limits: "health_alerts: false", alerts: []string{rejected}, operatorOnly: true,
	},
	"wrong-header": {write: func(w *write) { w.tenant = "healthy" }, alerts: []string{rejected}},

	"renewed-jwt": {jwt: true, expect: auth.Continuous, shown: `"writing"`},
	"expired-jwt": {jwt: true, tokenLifetime: time.Second, alerts: []string{rejected}, shown: "expired_token"},
	"removed-identity": {
		jwt: true, expect: auth.Continuous, removeToken: true, alerts: []string{"DuramenClientSilent"},
	},

	"silent": {expect: auth.Continuous, write: body(""), alerts: []string{"DuramenClientSilent"}},
	"late": {
		write: shifted(-20 * time.Minute), limits: "out_of_order_time_window: 1h",
		alerts: []string{"DuramenClientLagging"}, shown: `"lagging"`,
	},
	"ahead": {write: shifted(4 * time.Minute), alerts: []string{"DuramenClientClockAhead"}},

	"remote-write": {write: sendTo("/api/v1/push"), alerts: []string{rejected}, shown: "another protocol"},
	"otlp":         {write: sendTo("/otlp/v1/metrics"), alerts: []string{rejected}, shown: "Content-Type"},
	"influx":       {write: sendTo("/write"), alerts: []string{rejected}},
	"pushgateway":  {write: sendTo("/metrics/job/a/b"), alerts: []string{rejected}, shown: "bad_request"},
	"too-large": {
		write: body(strings.Repeat("up 0\n", 1000)), limits: "max_request_bytes: 2000",
		alerts: []string{rejected}, shown: "max_request_bytes",
	},
	"series-limit": {
		write:  func(w *write) { w.body += fmt.Sprintf("new_%d 0\n", time.Now().Unix()) },
		limits: "max_global_series_per_user: 1",
		alerts: []string{rejected, "DuramenTenantNearSeriesLimit"}, shown: "series limit exceeded",
	},
	"merged-streams": {
		write: func(w *write) {
			w.path, w.body = "/write", fmt.Sprintf("a.b f=1 %d\na-b f=1", time.Now().Add(-time.Second).UnixNano())
		},
		alerts: []string{"DuramenTenantSeriesConflict"}, shown: "a_b_f",
	},
	"ignored-points": {
		write: func(w *write) {
			w.path, w.contentType, w.body = "/otlp/v1/metrics", "application/json", `{"typo":{"timeUnixNano":"1"}}`
		},
		alerts: []string{"DuramenTenantWriteWarnings"}, shown: "unknown_fields",
	},

	"failing-rule": {
		write:  body("up 0\ninfo{v=\"1\"} 1\ninfo{v=\"2\"} 1\n"),
		rule:   "{alert: Down, expr: '(up == 0) * on (job) group_left (v) info'}",
		alerts: []string{rulesFailing}, shown: "many-to-many",
	},
	"discarded-results": {
		rule: "{record: r, expr: up, labels: {a: a, b: b, c: c}}", limits: "max_label_names_per_series: 2",
		alerts: []string{rulesFailing}, shown: "too_many_labels",
	},
	"dropped-input": {
		rule: firingRule, limits: "drop_series: [up]", alerts: []string{rulesFailing, rejected}, shown: `"incomplete"`,
	},
	"disabled-rules": {
		rule: firingRule, limits: "rules_disabled: true", alerts: []string{rulesFailing}, shown: "rules_disabled",
	},

	"receiver-down":  {rule: firingRule, receiver: "down", alerts: []string{notifications}, shown: `"delivery"`},
	"receiver-moved": {rule: firingRule, receiver: "moved", alerts: []string{notifications}, shown: "redirect"},
	"new-thread":     {rule: firingRule, receiver: "threadless"},
	"no-receiver": {
		rule: firingRule, receiver: noReceiver, alerts: []string{"DuramenAlertsWithoutReceiver"}, operatorOnly: true,
	},
}
