package web

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/tenant/auth"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/poll"
)

const (
	alertsPath   = "/alertmanager/api/v2/alerts"
	silencesPath = "/alertmanager/api/v2/silences"
	configPath   = "/api/v1/alerts"

	// firingGroup has a rule that fires at once. openFiringRule is the URL parameter that expands it.
	firingGroup = `{name: g, interval: 1s, query_offset: 0s, rules: [{alert: DiskFull, expr: "vector(97) > 90",
  labels: {instance: db-1}, annotations: {summary: The disk of db-1 is almost full.}}]}`
	openFiringRule = "open=team/g/DiskFull"
)

// noConfiguration returns the console message for a tenant without an Alertmanager configuration.
func noConfiguration(origin string) string { return "(Not Found) " + origin + configPath }

// webhook records notifications. It rejects requests for the path /broken.
type webhook struct {
	*httptest.Server
	mu     sync.Mutex
	bodies strings.Builder
}

func startWebhook(t *testing.T) *webhook {
	t.Helper()
	h := &webhook{}
	h.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h.mu.Lock()
		defer h.mu.Unlock()
		if _, err := io.Copy(&h.bodies, r.Body); err != nil || r.URL.Path == "/broken" {
			http.Error(w, "invalid token", http.StatusForbidden)
		}
	}))
	t.Cleanup(h.Close)
	return h
}

// received returns the concatenated bodies of all requests.
func (h *webhook) received() string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.bodies.String()
}

// config returns an alertmanager.yml with the working receiver team-chat and the failing receiver on-call.
func (h *webhook) config() string {
	return fmt.Sprintf(`# Owned by the shop team.
route:
  receiver: team-chat
  group_by: [alertname]
  group_wait: 0s
  routes:
    - {receiver: on-call, matchers: [severity=page]}
    - {matchers: [severity=info], mute_time_intervals: [always], continue: true}
    - {matchers: [severity=info, team=db], receiver: on-call}
time_intervals:
  - {name: always, time_intervals: [{weekdays: ["sunday:saturday"]}]}
inhibit_rules:
  - {source_matchers: [severity=page], target_matchers: [severity=ticket]}
receivers:
  - name: team-chat
    webhook_configs:
      - url: %[1]s/chat
  - name: on-call
    webhook_configs:
      - url: %[1]s/broken
`, h.URL)
}

// tenantAPI sends requests for a tenant, and fails the test if a request fails.
type tenantAPI struct {
	t           *testing.T
	url, tenant string
}

func (a tenantAPI) get(path string) string {
	a.t.Helper()
	c := client.Duramen(a.url, a.tenant)
	defer c.CloseIdle()
	resp, err := c.Get(a.t.Context(), path)
	require.NoError(a.t, err)
	require.True(a.t, resp.OK(), resp.Body)
	return resp.Body
}

func (a tenantAPI) post(path, body string) {
	a.t.Helper()
	c := client.Duramen(a.url, a.tenant)
	defer c.CloseIdle()
	resp, err := c.Post(a.t.Context(), path, body)
	require.NoError(a.t, err)
	require.True(a.t, resp.OK(), resp.Body)
}

// await waits until the response for path contains text.
func (a tenantAPI) await(path, text string) {
	a.t.Helper()
	poll.Until(a.t, func() bool { return strings.Contains(a.get(path), text) }, waitTimeout, 50*time.Millisecond)
}

// configure stores an alertmanager.yml together with a template file.
func (a tenantAPI) configure(text string) {
	a.t.Helper()
	a.post(configPath, fmt.Sprintf(`{"alertmanager_config": %q, "template_files": {"shop.tmpl": %q}}`,
		text, `{{ define "shop.title" }}Shop{{ end }}`))
}

// startProxy starts a reverse proxy to origin and returns its URL. The function handle decides how
// each request is served.
func startProxy(t *testing.T, origin string, handle func(http.ResponseWriter, *http.Request, http.Handler)) string {
	t.Helper()
	target, err := url.Parse(origin)
	require.NoError(t, err)
	transport := &http.Transport{}
	t.Cleanup(transport.CloseIdleConnections)
	next := &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) { r.SetURL(target) }, Transport: transport,
		ErrorHandler: func(http.ResponseWriter, *http.Request, error) {}, // The page cancels requests.
	}
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { handle(w, r, next) }))
	t.Cleanup(proxy.Close)
	return proxy.URL
}

// TestSilenceLifecycle uses a tenant label, so the alert has more labels in the Alertmanager than in the ruler.
func TestSilenceLifecycle(t *testing.T) {
	node := processtest.Duramen(t, duramenBinary, t.TempDir(), "-ruler.alertmanager-tenant-label=tenant")
	api := tenantAPI{t, node.URL, "shop"}
	api.configure(startWebhook(t).config())
	storeRuleGroup(t, node.URL, api.tenant, firingGroup)
	api.await(alertsPath, "DiskFull")

	p := open(t, node.URL, "/alerts?tenant=shop&"+openFiringRule, desktop)
	p.await("the receiver", `all(".details", "Notifies: team-chat").length`)
	require.NotContains(t, eval[string](p, `words()`), "Other firing alerts")
	p.settle()
	p.click("button", "Silence")
	p.awaitText("Matches 1 firing alert")
	p.fill("Matchers", `instance=~"web-\d"`)
	p.awaitText("Matches no firing alerts")
	p.fill("Matchers", `alertname="DiskFull", instance=~"db-\d"`)
	p.awaitText("Matches 1 firing alert")
	p.fill("Comment", "Replacing the disk")
	p.fill("Created by", "on-call")
	p.requireFitsEveryScreen("silence-form")
	p.click("button", "Save silence")
	p.awaitText("1 active · 0 pending · 0 expired")
	p.requireFitsEveryScreen("silences")
	end := func() time.Time {
		var silences []struct{ EndsAt time.Time }
		require.NoError(t, json.Unmarshal([]byte(api.get(silencesPath)), &silences))
		require.Len(t, silences, 1)
		return silences[0].EndsAt
	}
	created := end()
	require.WithinDuration(t, time.Now().Add(2*time.Hour), created, 5*time.Minute)

	p.click(".views a", "Alerts")
	p.click("button.alert", "1 muted")
	p.requireFitsEveryScreen("alerts-silenced")
	p.click(".routing .warn a", "")
	p.click("button", "Edit")
	p.fill("Comment", "Waiting for the disk")
	p.click("button", "Save silence")
	p.awaitText("Waiting for the disk")
	require.Equal(t, created, end(), "a new comment must not move the end")

	p.click("button", "Expire")
	p.click("dialog button", "Expire")
	p.awaitText("0 active · 0 pending · 1 expired")

	p.click("button", "Recreate")
	p.await("the form", field("Start"))
	start := time.Now().AddDate(0, 0, 2).Format(time.DateOnly) + "T12:30"
	eval[bool](p,
		fmt.Sprintf(`Object.assign(%s, {value: %q}).dispatchEvent(new Event("input"))`, field("Start"), start))
	p.click("button", "Save silence")
	p.awaitText("0 active · 1 pending · 1 expired")
	p.click("button", "Edit")
	p.await("the stored start", fmt.Sprintf(`%s?.value === %q`, field("Start"), start))
}

func TestMutingRoutePreviewAndHistory(t *testing.T) {
	api := tenantAPI{t, server.URL, "routing"}
	api.configure(startWebhook(t).config())
	api.post(alertsPath, `[{"labels": {"alertname": "SiteDown", "severity": "page"}},
		{"labels": {"alertname": "SlowCheckout", "severity": "ticket"}},
		{"labels": {"alertname": "BackupLate", "severity": "info"}}, {"labels": {"alertname": "QueueLong"}},
		{"labels": {"alertname": "VacuumLate", "severity": "info", "team": "db"}}]`)

	p := open(t, server.URL, "/alerts?tenant=routing", desktop)
	p.awaitText("Inhibited by 1 other alert.")
	p.awaitText("Muted by the time interval always.")
	p.awaitText("Notifies: team-chat (muted by always), on-call")
	p.requireFitsEveryScreen("alerts-other")

	p.click("a", "on-call")
	p.await("the route", `all("h2", "on-call").length`)
	p.requireFitsEveryScreen("route-preview")
	p.fill("Alert labels", "severity=info")
	p.await("the muted route", `all("h2", "team-chat").length && words().includes("time interval always")`)

	p.click("nav a", "History")
	p.await("the delivery", `all(".card", "QueueLong")[0]?.innerText.includes("Delivered")`)
	p.await("the failure", `all(".card .error", "403").length`)
	p.requireFitsEveryScreen("history")
}

func TestLinksOfAlertmanagerTemplates(t *testing.T) {
	api := tenantAPI{t, server.URL, "links"}
	hook := startWebhook(t)
	api.configure(hook.config())
	api.post(alertsPath, `[{"labels": {"alertname": "Site down", "severity": "page"}}, {"labels": {"alertname": "B"}}]`)

	api.await("/api/v1/notifications", "team-chat")
	external := regexp.MustCompile(`"externalURL":"http://[^/?"]+([^"]*)"`).FindStringSubmatch(hook.received())
	require.NotNil(t, external)

	p := open(t, server.URL, external[1]+"/#/alerts?receiver=on-call", desktop)
	p.await("only the alert of the receiver", `all(".card").length === 1 && all(".card", "Site down").length`)
	eval[string](p,
		fmt.Sprintf(`location.hash = %q`, "/silences/new?filter="+url.QueryEscape(`{alertname="Site down"}`)))
	p.awaitText("Matches 1 firing alert")
}

func TestOnlyWebGeneratorURLsAreLinked(t *testing.T) {
	// The server removes unsafe URLs, so the proxy inserts them into its response.
	urls := []string{
		"http://example.com/a", "https://example.com/b", "javascript:alert(1)//https://example.com",
		" JavaScript:alert(1)", "data:text/html,x", "//example.com", "javascript:0\nhttps://example.com",
	}
	api := tenantAPI{t, server.URL, "generators"}
	api.configure(startWebhook(t).config())
	for i := range urls {
		api.post(alertsPath, fmt.Sprintf(`[{"labels": {"alertname": %[1]q, "n": "%[2]d"},
			"annotations": {"summary": %[1]q}, "generatorURL": "http://url/%[2]d"}]`, hostile, i))
	}
	alerts := api.get(alertsPath)
	for i, u := range urls {
		alerts = strings.Replace(alerts, fmt.Sprintf(`"http://url/%d"`, i), fmt.Sprintf("%q", u), 1)
	}
	proxy := startProxy(t, server.URL, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		if r.RequestURI == alertsPath {
			fmt.Fprint(w, alerts)
			return
		}
		next.ServeHTTP(w, r)
	})

	p := open(t, proxy, "/alerts?tenant=generators", phone)
	p.await("the alerts", fmt.Sprintf(`all(".card", "<img src=x").length === %d`, len(urls)))
	require.ElementsMatch(t, urls[:2], eval[[]string](p, `all("a", "Source").map(a => a.href)`))
	require.NotContains(t, eval[string](p, `words()`), "\u202e")
	p.click("button", "Silence")
	p.awaitText("Matches 1 firing alert")
}

func TestAlertsPageWithExternalAlertmanager(t *testing.T) {
	node := processtest.Duramen(t, duramenBinary, t.TempDir(), "-ruler.alertmanager-urls="+startWebhook(t).URL)
	storeRuleGroup(t, node.URL, "", firingGroup)
	tenantAPI{t, node.URL, ""}.await("/prometheus/api/v1/alerts", "firing")
	p := open(t, node.URL, "/alerts?"+openFiringRule, desktop)
	p.awaitText("almost full")
	p.settle()
	require.Empty(t, eval[[]string](p, `all(".views, .routing, .warning, .error").map(e => e.innerText)`))
}

func TestPagesWorkWhenAlertmanagerFails(t *testing.T) {
	storeRuleGroup(t, server.URL, "degraded", firingGroup)
	for _, failing := range [][]string{{"/alertmanager/"}, {"/alertmanager/", "/api/v1/notifications", configPath}} {
		proxy := startProxy(t, server.URL, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			for _, prefix := range failing {
				if strings.HasPrefix(r.URL.Path, prefix) {
					http.Error(w, `"no ruler is reachable"`, http.StatusServiceUnavailable)
					return
				}
			}
			next.ServeHTTP(w, r)
		})
		p := open(t, proxy, "/alerts?tenant=degraded", desktop, "status of 503")
		p.awaitText("Receivers and silences are unavailable: no ruler is reachable")
		p.await("the rule", `all("button.alert", "DiskFull").length`)
		if len(failing) == 1 {
			continue
		}

		for _, path := range []string{
			"/alerts?view=silences", "/alerts?view=receivers", "/alerts?view=history", "/alerts?view=route&labels=a=b",
			"/graph?g0.expr=vector(1)&g0.alert=1",
		} {
			p = open(t, proxy, path+"&tenant=degraded", desktop, "status of 503")
			p.awaitText("no ruler is reachable")
			require.NotRegexp(t, `No (silences|receiver|notifications)`, eval[string](p, `words()`), path)
		}
		p.await("a usable form", `all("button:enabled", "Save alert").length`)
	}
}

// TestAlertingRespectsPermissions also fails if a page sends a request that the server rejects.
func TestAlertingRespectsPermissions(t *testing.T) {
	tokens := map[string]string{"rules": auth.NewToken(), "silence": auth.NewToken(), "write": auth.NewToken()}
	var credentials strings.Builder
	for name, token := range tokens {
		fmt.Fprintf(&credentials,
			"- {name: %[1]s, tenants: [shop], may: [read, %[1]s], secrets: [{token_sha256: %s}]}\n",
			name, auth.HashToken(token))
	}
	file := filepath.Join(t.TempDir(), "credentials.yaml")
	require.NoError(t, os.WriteFile(file, []byte("credentials:\n"+credentials.String()), 0o600))
	node := processtest.Duramen(t, duramenBinary, t.TempDir(), "-auth.credentials-file="+file)
	as := func(name string) tenantAPI {
		return tenantAPI{t, startProxy(t, node.URL, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			r.Header.Set("Authorization", "Bearer "+tokens[name])
			next.ServeHTTP(w, r)
		}), "shop"}
	}
	as("rules").configure("{route: {receiver: team-chat}, receivers: [{name: team-chat}]}")
	as("rules").post(alertsPath, `[{"labels": {"alertname": "SiteDown"}}]`)

	for name := range tokens {
		p := open(t, as(name).url, "/graph?g0.expr=vector(1)", desktop)
		requireButton := func(loaded, button, permission string) {
			p.awaitText(loaded)
			p.settle()
			require.Equal(t, name == permission, eval[bool](p, fmt.Sprintf(`all("button", %q).length > 0`, button)),
				"%s with the permission %s", button, name)
		}
		requireButton("Max", "Create alert", "rules")
		p.click("nav a", "Alerts")
		requireButton("SiteDown", "Silence", "silence")
		p.click("nav a", "Silences")
		requireButton("No silences.", "New silence", "silence")
		p.click("nav a", "Receivers")
		requireButton("team-chat", "Add receiver", "rules")
	}
}
