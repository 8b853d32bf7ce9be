package rulestore

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/tenantdeletion"
	"github.com/duramendb/duramen/test/faultbucket"
	"github.com/duramendb/duramen/test/tenanttest"
)

// prefixes are the API paths that mimirtool, cortextool and Grafana use.
var prefixes = []string{"/prometheus/config/v1/rules", "/api/v1/rules", "/api/prom/rules", "/prometheus/rules"}

type api struct {
	t   *testing.T
	url string
}

// newAPI serves the rule configuration API with the application's routes. It uses a real HTTP
// server, because clients and http.ServeMux each handle escaped paths in their own way.
func newAPI(t *testing.T, s *Store) api {
	mux := http.NewServeMux()
	for _, prefix := range prefixes {
		mux.Handle(prefix, s.Handler(prefix))
		mux.Handle(prefix+"/", s.Handler(prefix))
	}
	mux.Handle("POST /ruler/delete_tenant_config", s.DeleteTenantHandler())
	mux.Handle("GET /ruler/rule_groups", s.AllGroupsHandler())
	server := httptest.NewServer(tenanttest.Middleware("t", mux))
	t.Cleanup(server.Close)
	return api{t, server.URL}
}

func (a api) do(method, path, body string) (status int, contentType, text string) {
	a.t.Helper()
	r, err := http.NewRequestWithContext(a.t.Context(), method, a.url+path, strings.NewReader(body))
	require.NoError(a.t, err)
	resp, err := http.DefaultTransport.RoundTrip(r)
	require.NoError(a.t, err)
	data, err := io.ReadAll(resp.Body)
	require.NoError(a.t, err)
	require.NoError(a.t, resp.Body.Close())
	return resp.StatusCode, resp.Header.Get("Content-Type"), string(data)
}

func (a api) requireAccepted(method, path, body string) {
	a.t.Helper()
	status, contentType, text := a.do(method, path, body)
	require.Equal(a.t, http.StatusAccepted, status, text)
	require.Equal(a.t, "application/json", contentType)
	require.JSONEq(a.t, `{"status":"success","data":null,"errorType":"","error":""}`, text)
}

func (a api) requireYAML(path, want string) {
	a.t.Helper()
	status, contentType, text := a.do(http.MethodGet, path, "")
	require.Equal(a.t, http.StatusOK, status, text)
	require.Equal(a.t, "application/yaml", contentType)
	require.YAMLEq(a.t, want, text)
}

func (a api) requireError(method, path, body string, status int, wantText string) {
	a.t.Helper()
	got, _, text := a.do(method, path, body)
	require.Equal(a.t, status, got, text)
	require.Contains(a.t, text, wantText)
}

const alerting = `name: down
interval: 1m
rules:
    - alert: Down
      expr: up == 0
      for: 5m
      labels:
        severity: page
      annotations:
        summary: '{{ $labels.instance }} is down'
`

func TestDefinitions(t *testing.T) {
	a := newAPI(t, newStore(bucket.NewInMemory()))
	for _, prefix := range prefixes {
		a.requireYAML(prefix, "{}")
		a.requireError("GET", prefix+"/n", "", 404, "no rule groups found")
		a.requireError("GET", prefix+"/n/down", "", 404, "group does not exist")
		a.requireError("DELETE", prefix+"/n/down", "", 404, "group does not exist")
		a.requireError("DELETE", prefix+"/n", "", 404, "no rule groups found")
		a.requireError("DELETE", prefix, "", 404, "no rule groups found")
		a.requireError("POST", prefix, alerting, 400, "no namespace")

		a.requireAccepted("POST", prefix+"/n", alerting)
		a.requireAccepted("POST", prefix+"/n", "name: other\nrules:\n- {record: a:b, expr: sum(up)}\n")
		a.requireAccepted("POST", prefix+"/m", "name: empty\nrules: []\n")
		a.requireYAML(prefix+"/n/down", alerting) // The group is returned as it was sent, without additional fields.
		other := "name: other\nrules:\n    - record: a:b\n      expr: sum(up)\n"
		a.requireYAML(prefix+"/n/other", other)
		namespace := "n:\n" + item(alerting) + item(other)
		a.requireYAML(prefix+"/n", namespace)
		a.requireYAML(prefix, "m:\n"+item("name: empty\nrules: []\n")+namespace)

		changed := strings.Replace(alerting, "5m", "6m", 1)
		a.requireAccepted("POST", prefix+"/n", changed)
		a.requireYAML(prefix+"/n", "n:\n"+item(changed)+item(other)) // The changed group keeps its position.

		a.requireAccepted("DELETE", prefix+"/n/other", "")
		a.requireAccepted("DELETE", prefix+"/n", "")
		a.requireYAML(prefix+"/", "m:\n"+item("name: empty\nrules: []\n"))
		status, _, _ := a.do("POST", "/ruler/delete_tenant_config", "")
		require.Equal(t, 200, status)
	}
	a.requireYAML("/ruler/rule_groups", "{}\n")
	a.requireAccepted("POST", prefixes[0]+"/n", alerting)
	a.requireYAML("/ruler/rule_groups", "t: {n: [{name: down, interval: 1m, rules: [{alert: Down, expr: up == 0, "+
		"for: 5m, labels: {severity: page}, annotations: {summary: '{{ $labels.instance }} is down'}}]}]}")
}

// The component mimir.rules.kubernetes of Grafana Alloy sends these requests, without a Content-Type. It treats
// a 404 as a permanent error, and stores a group again if the listed group differs.
func TestRequestsOfGrafanaAlloy(t *testing.T) {
	const namespace = "alloy/shop/web/0b0e6f3c-6a53-4c0e-9d55-3f1d2a7c9e10"
	a := newAPI(t, newStore(bucket.NewInMemory()))
	for _, prefix := range prefixes[:2] { // The second prefix is for use_legacy_routes.
		path := prefix + "/" + strings.ReplaceAll(namespace, "/", "%2F")
		a.requireYAML(prefix, "{}")
		a.requireAccepted("POST", path, alerting)
		a.requireYAML(prefix, namespace+":\n"+item(alerting))
		a.requireAccepted("DELETE", path+"/down", "")
		a.requireYAML(prefix, "{}")
	}
}

// item formats a YAML document as an element of a YAML list.
func item(yaml string) string { return "- " + strings.ReplaceAll(yaml, "\n", "\n  ") + "\n" }

// Names with special characters must work when escaped. Slashes must also work if a client or proxy
// leaves them unescaped.
func TestNamesWithSpecialCharacters(t *testing.T) {
	s := newStore(bucket.NewInMemory())
	a := newAPI(t, s)
	for _, c := range []struct{ namespace, group, path, group2 string }{
		{"a b", "c d", "a%20b", "c%20d"},
		{"a/b", "c/d", "a%2Fb", "c%2Fd"},
		{"/etc/rules/x.yml", "é", "%2Fetc%2Frules%2Fx.yml", "%C3%A9"},
		{"50%", "50%25", "50%25", "50%2525"},
		{"a+b", "a?b#c", "a+b", "a%3Fb%23c"},
		{"..x", "a//b", "..x", "a%2F%2Fb"},
		{"名前", "\"quoted\" 'name': [x]", "%E5%90%8D%E5%89%8D", "%22quoted%22%20%27name%27:%20%5Bx%5D"},
	} {
		const prefix = "/prometheus/config/v1/rules/"
		g := "name: '" + strings.ReplaceAll(c.group, "'", "''") + "'\nrules: []\n"
		a.requireAccepted("POST", prefix+c.path, g)
		set, err := s.Get(t.Context(), "t")
		require.NoError(t, err)
		require.Equal(t, []string{c.namespace + "/" + c.group}, names(set))
		status, _, text := a.do("GET", prefix+c.path+"/"+c.group2, "")
		require.Equal(t, 200, status, text)
		status, _, text = a.do("GET", prefix+c.path, "")
		require.Equal(t, 200, status, text)
		a.requireAccepted("DELETE", prefix+c.path+"/"+c.group2, "")
	}

	a.requireAccepted("POST", "/api/v1/rules/a/b", "name: c/d\nrules: []\n")
	a.requireYAML("/api/v1/rules/a/b/c/d", "name: c/d\nrules: []\n")
	a.requireYAML("/api/v1/rules/a/b", "a/b:\n    - name: c/d\n      rules: []\n")
	// The path could also mean group b in namespace a.
	a.requireError("DELETE", "/api/v1/rules/a/b", "", 404, "group does not exist")
	a.requireAccepted("DELETE", "/api/v1/rules/a/b/c/d", "")
}

func TestInvalidGroupsAreRejected(t *testing.T) {
	s := newStore(faultbucket.New(t, bucket.NewInMemory(),
		func(faultbucket.Op) faultbucket.Fault { return faultbucket.Before }))
	a := newAPI(t, s)
	rule := "name: g\nrules:\n- record: r\n  expr: "
	for body, want := range map[string]string{
		"":                               "name must not be empty",
		"x":                              "cannot unmarshal",
		"name: ..\nrules: []":            "name must not be empty",
		"name: g\nrulez: []":             "line 2: field rulez not found in a rule group",
		rule + "up\n  fro: 5m":           "line 5: field fro not found in a rule",
		rule + "up +":                    `4:9: group "g", rule 1, "r": could not parse expression: 1:5: parse error`,
		rule + "up\n  for: 5m":           "invalid field 'for' in recording rule",
		"name: g\nlabels: {__name__: x}": `invalid label "__name__": "x"`,
		"name: g\nrules: [{expr: up}]":   "one of 'record' or 'alert' must be set",
		"name: g\nsource_tenants: [a-*]": `by its exact ID`,
		"name: g\nsource_tenants: [a|b]": `invalid tenant ID "a|b"`,
		"name: g\nevaluation_delay: 1m":  "use query_offset",
		"name: g\ninterval: often":       "not a valid duration string",
		"name: g\n---\nname: h":          "unexpected second YAML document",
		"name: g\nrules:\n- {alert: A, expr: up, annotations: {a: '{{ x }}'}}": "function \"x\" not defined",
		"name: g\nalign_evaluation_time_on_interval: true": "" +
			"align_evaluation_time_on_interval is not supported",
	} {
		a.requireError("POST", "/api/v1/rules/n", body, 400, want)
	}
	a.requireError("POST", "/api/v1/rules/n", strings.Repeat("#", MaxGroupBytes+1), 413, "split it")
	long := "name: g\nlabels: {a: &a " + strings.Repeat("x", MaxGroupBytes/2) + ", b: *a, c: *a}"
	a.requireError("POST", "/api/v1/rules/n", long, 413, "split it")
	a.requireError("POST", "/api/v1/rules/n",
		"name: g\nsource_tenants: []\nalign_evaluation_time_on_interval: false", 503, "injected")
	a.requireError("GET", "/api/v1/rules", "", 503, "injected")
	a.requireError("GET", "/ruler/rule_groups", "", 503, "injected")
	a.requireError("POST", "/ruler/delete_tenant_config", "", 503, "injected")

	deleted := newStore(bucket.NewInMemory())
	require.NoError(t, tenantdeletion.WriteMark(t.Context(), deleted.bkt, "t", tenantdeletion.Mark{DeletionTime: 1}))
	newAPI(t, deleted).requireError("POST", "/api/v1/rules/n", alerting, 410, "tenant t is being deleted")
}

func TestRequestWithoutTenantIsUnauthorized(t *testing.T) {
	s := newStore(bucket.NewInMemory())
	for _, h := range []http.Handler{s.Handler("/x"), s.DeleteTenantHandler()} {
		w := httptest.NewRecorder()
		h.ServeHTTP(w,
			httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/x/n", strings.NewReader(alerting)))
		require.Equal(t, http.StatusUnauthorized, w.Code)
	}
}
