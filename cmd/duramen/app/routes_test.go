package app

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/protocol/httpserver"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/auth"
)

func TestRoutes(t *testing.T) {
	n := startNode(t, testConfig(t.TempDir()))
	for _, tc := range []struct {
		method, path string
		header       []string
		status       int
		want         string
	}{
		{"GET", "/ready", nil, 200, "ready\n"},
		{"HEAD", "/ready", nil, 200, ""},
		{"GET", "/prometheus/-/ready", nil, 200, "ready\n"},
		{"GET", "/prometheus/-/healthy", nil, 200, "alive\n"},
		{"GET", "/-/ready", nil, 200, "ready\n"},
		{"HEAD", "/-/healthy", nil, 200, ""},
		{"GET", "/version", nil, 200, `{"version":"3.`},
		{"GET", "/prometheus/version", nil, 200, `"goVersion":"go1.`},
		{"GET", "/prometheus", nil, 200, "base URL"},
		{"HEAD", "/prometheus/", nil, 200, ""},
		{
			"GET", "/api/v1/user_stats", nil, 200,
			`{"ingestionRate":0,"numSeries":0,"APIIngestionRate":0,"RuleIngestionRate":0}`,
		},
		{"GET", "/api/v1/user_limits", nil, 200, `"max_global_series_per_user":0`},
		{"GET", "/api/v1/user_limits", nil, 200, `"ingestion_tenant_shard_size":-1`},
		{"GET", "/api/v1/tenants", nil, 200, `"tenants":[]`},
		{"GET", "/api/v1/tenants?limit=0", nil, 400, "must be between 1 and 10000"},
		{"GET", "/api/v1/tenants?sort=size", nil, 400, "size_bytes"},
		{"GET", "/api/v1/tenants?since=2d", nil, 400, "at most 24h"},
		{"GET", "/api/v1/tenants?tenant=a/b", nil, 400, "tenant ID"},
		{"GET", "/healthz", nil, 200, `"status": "ok"`},
		{"GET", "/metrics", nil, 200, "duramen_build_info{"},
		{"GET", "/metrics", nil, 200, "go_goroutines "},
		{"GET", "/metrics", nil, 200, "process_resident_memory_bytes "},
		{"GET", "/config", nil, 200, "http_listen_address: 127.0.0.1:0"},
		{"GET", "/", nil, 200, `src="assets/main.js"`},
		{"GET", "/tenants", nil, 200, `src="assets/main.js"`},
		{"GET", "/assets/main.js", nil, 200, "export"},
		{"GET", "/assets/none.js", nil, 404, ""},
		{"GET", "/log-level", nil, 200, "debug\n"},
		{"PUT", "/log-level?level=info", nil, 200, "info\n"},
		{"POST", "/log-level?level=loud", nil, 400, `parameter level is "loud"; must be debug, info`},
		{"GET", "/debug/pprof/", nil, 200, "goroutine"},
		{"GET", "/debug/pprof/heap", nil, 200, ""},
		{"GET", "/debug/pprof/cmdline", nil, 200, "app.test"},
		{"GET", "/debug/pprof/symbol", nil, 200, ""},
		{"PUT", "/metrics/job/a/host//env/", nil, 400, "segment that is empty"},
		{"DELETE", "/api/v1/rules//group", nil, 400, "segment that is empty"},
		{"DELETE", "//metrics/job/a", nil, 202, ""},
		{"POST", "/ready", nil, 405, "use GET"},
		{"GET", "/api/v1/push", nil, 200, "with POST"},
		{"HEAD", "/api/v1/write", nil, 200, ""},
		{"PUT", "/api/prom/push", nil, 405, "use POST or GET"},
		{"DELETE", "/prometheus/api/v1/query", nil, 405, "use GET or POST"},
		{"POST", "/prometheus/api/v1/admin/tsdb/delete_series", nil, 400, "no match[] parameter"},
		// The escaped slash selects a different route.
		{"POST", "/prometheus/api/v1/admin%2Ftsdb/delete_series?match[]=up", nil, 404, "no such endpoint"},
		{"GET", "/prometheus/api/v1/admin/tsdb/delete_series", nil, 405, "Method Not Allowed"},
		{"GET", "/prometheus/api/v1/admin/tsdb/snapshot", nil, 404, "no such endpoint"},
		{"GET", "/ingester/flush", nil, 405, "use POST"},
		{"POST", "/ingester/flush?wait=perhaps", nil, 400, "true or false"},
		{"POST", "/ingester/flush?wait=true", nil, 200, "results"},
		{"GET", "/ingester/tenants", nil, 200, `{"tenants":[`},
		{"POST", "/ingester/tenants", nil, 405, "use GET"},
		{"GET", "/compactor", nil, 200, `{"tenants":[`},
		{"POST", "/compactor/run", nil, 400, "parameter tenant is missing"},
		{"POST", "/compactor/run?tenant=a/b", nil, 400, "tenant ID"},
		{"POST", "/compactor/run?tenant=nobody&wait=perhaps", nil, 400, "true or false"},
		{"POST", "/compactor/run?tenant=nobody", nil, 404, "no blocks"},
		{"GET", "/purger/delete_tenant", nil, 405, "use POST"},
		{"GET", "/purger/delete_tenant_status", []string{tenant.HeaderName, "purged"}, 200, `"state":"none"`},
		{"POST", "/purger/delete_tenant", []string{tenant.HeaderName, "purged"}, 404, `unknown tenant "purged"`},
		{"POST", "/compactor/undelete_tenant", []string{tenant.HeaderName, "purged"}, 404, "unknown tenant"},
		{"PUT", "/metrics/job/a", []string{tenant.HeaderName, "purged"}, 202, ""},
		{"POST", "/purger/delete_tenant", []string{tenant.HeaderName, "purged"}, 200, `"tenant_id":"purged"`},
		{"GET", "/compactor/delete_tenant_status", []string{tenant.HeaderName, "purged"}, 200, `"state":"grace"`},
		{"POST", "/prometheus/api/v1/write", []string{"Content-Type", "text/plain"}, 415, ""},
		{"POST", "/prometheus/api/v1/push", nil, 404, "remote write is at /api/v1/push"},
		{"GET", "/nowhere", nil, 404, "see / for an overview"},
		{"GET", strings.Repeat("/a", 1000), nil, 404, "/a…; see / for an overview"},
		{"GET", "/api/v1/query?query=1%2B1", nil, 200, `"2"`},
		{"GET", "/api/v1/status/buildinfo", nil, 200, `"version":"3.`},
		{"DELETE", "/api/v1/query", nil, 405, "use GET or POST"},
		{"POST", "/api/v1/admin/tsdb/delete_series", nil, 400, "no match[] parameter"},
		{"GET", "/api/v1/rules", nil, 200, "{}"},
		{"GET", "/prometheus/config/v1/rules/a%2Fb/c", nil, 404, "group does not exist"},
		{"POST", "/api/v1/rules/namespace", nil, 400, "group"},
		{"DELETE", "/api/prom/rules/namespace", nil, 404, "no rule groups found"},
		{"GET", "/prometheus/rules", nil, 200, "{}"},
		{"POST", "/api/v1/rule_preview?rule={alert:+A,expr:+missing}", nil, 200, `"firings":0,"alerts":[]`},
		{"GET", "/api/v1/rule_groups", nil, 200, `"groups":[]`},
		{"GET", "/ruler/rule_groups", nil, 200, "{}"},
		{"POST", "/ruler/delete_tenant_config", nil, 200, ""},
		{"GET", "/api/v1/alerts", nil, 404, "alertmanager storage object not found"},
		{"GET", "/api/v2/status", nil, 404, "the Alertmanager API is at /alertmanager/api/v2/"},
		{"GET", "/alertmanager/api/v2/status", nil, 200, `"status":"ready"`},
		{"GET", "/prometheus/api/v1/rules", nil, 200, `"groups":[]`},
		{"GET", "/api/v1/push/api/v1/query", nil, 404, "the Prometheus API is at /prometheus"},
		{"GET", "/api/prom/api/v1/query", nil, 404, "the Prometheus API is at /prometheus/api/v1/"},
		{"POST", "/api/v1/otlp/v1/metrics", nil, 415, "use application/x-protobuf"},
		{"POST", "/otlp/v1/traces", nil, 404, "traces and logs are not supported"},
		{"POST", "/opentelemetry.proto.collector.trace.v1.TraceService/Export", nil, 404, "no traces or logs"},
		{"POST", "/influxdb/api/v2/write", nil, 404, "Influx line protocol at /write"},
		{"POST", "/api/v1/import", nil, 404, "text at /api/v1/import/prometheus"},
		{"GET", "/ring", nil, 404, "not part of a cluster"},
		{"GET", "/prometheus/api/v1/query?query=1%2B1", nil, 200, `"2"`},
		{"GET", "/prometheus/api/v1/query?query=%29", nil, 400, `"errorType":"bad_data"`},
		{"GET", "/prometheus/api/v1/status/buildinfo", nil, 200, `"version":"3.`},
		{"OPTIONS", "/prometheus/api/v1/query", nil, 204, ""},
		{"GET", "/prometheus/api/v1/query?query=1", []string{tenant.HeaderName, "../x"}, 400, "tenant ID"},
		{"POST", "/api/v1/push", []string{tenant.HeaderName, "a/b"}, 400, "tenant ID"},
		{"POST", "/api/v1/push", []string{"Content-Type", "text/plain"}, 415, ""},
	} {
		t.Run(tc.method+" "+tc.path, func(t *testing.T) {
			n.t = t
			res := n.do(tc.method, tc.path, nil, tc.header...)
			require.Equal(t, tc.status, res.status, res.body)
			require.Contains(t, res.body, tc.want)
		})
	}
	n.t = t
	const points = "/prometheus/api/v1/query_range?query=1&start=0&step=1&end="
	res := n.do("GET", points+"1000", nil, "Accept-Encoding", "gzip")
	require.Equal(t, "gzip", res.header.Get("Content-Encoding"))
	res = n.do("GET", points+"10", nil, "Accept-Encoding", "gzip")
	require.Empty(t, res.header.Get("Content-Encoding"))
	for path, want := range map[string]string{ // Redirects must be relative to work behind a proxy.
		"/prometheus/graph?g0.expr=up": "../graph?g0.expr=up",
		"/query?tenant=a":              "graph?tenant=a",
		"/prometheus":                  "./",
		"/prometheus/":                 "../",
	} {
		w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, path, nil)
		r.Header.Set("Accept", "text/html,*/*")
		n.http.Handler.ServeHTTP(w, r)
		require.Equal(t, http.StatusFound, w.Code, path)
		require.Equal(t, want, w.Header().Get("Location"), path)
	}
}

// TestCrossOriginRequestsCannotChangeState checks every route with the headers that browsers send.
// Requests without these headers must be served.
func TestCrossOriginRequestsCannotChangeState(t *testing.T) {
	a, err := New(testConfig(t.TempDir(), "-memberlist.join=127.0.0.1:1"), io.Discard)
	require.NoError(t, err)
	defer func() { require.NoError(t, a.close()) }()
	table := slices.Clone(a.routeTable)
	for i := range table {
		// A request that reaches the handler gets 404 instead of 403.
		table[i].Handler = http.NotFoundHandler()
		// Only the origin check may reject.
		table[i].Access, table[i].DuringStartup = auth.Open, true
	}
	h, err := httpserver.NewRouter(table, httpserver.RouterOptions{NotFound: http.NotFound}, a.log, nil)
	require.NoError(t, err)
	rejected := func(method, path string, header ...string) bool {
		r := httptest.NewRequest(method, path, nil)
		for i := 0; i < len(header); i += 2 {
			r.Header.Set(header[i], header[i+1])
		}
		w := httptest.NewRecorder()
		h.ServeHTTP(w, r)
		return w.Code == http.StatusForbidden
	}
	const page, own = "https://page.example", "http://duramen.example:9009"
	for _, route := range table {
		path := own + strings.TrimSuffix(route.Path, "{$}")
		for _, method := range route.Methods {
			changes := !slices.Contains([]string{http.MethodGet, http.MethodOptions}, method) &&
				!strings.HasSuffix(route.Path, "/api/v1/")
			name := method + " " + route.Path
			require.Equal(t, changes, rejected(method, path, "Sec-Fetch-Site", "cross-site", "Origin", page), name)
			require.Equal(t, changes, rejected(method, path, "Sec-Fetch-Site", "same-site", "Origin", page), name)
			require.Equal(t, changes, rejected(method, path, "Origin", page),
				"%s: without TLS browsers send the origin only", name)
			require.Equal(t, changes, rejected(method, path, "Origin", "null"), name)
			require.False(t, rejected(method, path, "Sec-Fetch-Site", "same-origin", "Origin", own), name)
			require.False(t, rejected(method, path, "Origin", own), name)
			require.False(t, rejected(method, path), "%s: from curl, Prometheus, a proxy", name)
		}
	}
}

// TestCORSAllowsConfiguredOrigins checks the Access-Control-Allow-Origin header, and that a
// cross-origin query by POST is served.
func TestCORSAllowsConfiguredOrigins(t *testing.T) {
	const grafana = "https://grafana.example"
	for setting, want := range map[string]string{
		"": "", `https://grafana\.example`: grafana, "https://grafana": "", ".*": grafana,
	} {
		n := startNode(t, testConfig(t.TempDir(), "-server.cors-origin="+setting))
		browser := []string{
			"Origin", grafana, "Sec-Fetch-Site", "cross-site", "Content-Type", "application/x-www-form-urlencoded",
		}
		// Prometheus' handler serves query, and Duramen's handler serves metadata.
		for _, path := range []string{"query", "metadata"} {
			res := n.do("GET", "/prometheus/api/v1/"+path+"?query=1", nil, browser...)
			require.Equal(t, http.StatusOK, res.status, res.body)
			require.Equal(t, want, res.header.Get("Access-Control-Allow-Origin"), "%s with %q", path, setting)
		}
		res := n.do("POST", "/prometheus/api/v1/query", strings.NewReader("query=1"), browser...)
		require.Equal(t, http.StatusOK, res.status, res.body)
	}
}

// TestDNSRebindingProtection checks which Host headers a loopback listener accepts.
func TestDNSRebindingProtection(t *testing.T) {
	n := startNode(t, testConfig(t.TempDir(), `-server.cors-origin=http://mine\.example:.*`))
	_, port, err := net.SplitHostPort(n.http.Address())
	require.NoError(t, err)
	machine, err := os.Hostname()
	require.NoError(t, err)
	for host, served := range map[string]bool{
		"page.example:" + port:           false,
		"PAGE.example.:" + port:          false,
		"127.0.0.1.page.example:" + port: false,
		"localhost.page.example:" + port: false,
		"mine.example:" + port:           true, // allowed by server.cors_origin
		"127.0.0.1:" + port:              true,
		"[::1]:" + port:                  true,
		"localhost:" + port:              true,
		"duramen.localhost:" + port:      true,
		"host.docker.internal:" + port:   true,
		"duramen:" + port:                true,
		machine + ":" + port:             true,
		"metrics.example":                true, // forwarded by a local reverse proxy
		"metrics.example:1":              true,
	} {
		for _, path := range []string{"/prometheus/api/v1/query?query=1", "/metrics", "/"} {
			r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, n.url+path, http.NoBody)
			require.NoError(t, err)
			r.Host = host
			res, err := n.client.Do(r)
			require.NoError(t, err)
			body, err := io.ReadAll(res.Body)
			require.NoError(t, errors.Join(err, res.Body.Close()))
			require.Equal(t, served, res.StatusCode == http.StatusOK, "%s%s: %s", host, path, body)
			if !served {
				require.Equal(t, http.StatusForbidden, res.StatusCode)
				require.Contains(t, string(body), "server.cors_origin")
			}
		}
	}
}

func TestTenantHeaderRequired(t *testing.T) {
	n := startNode(t, testConfig(t.TempDir(), "-tenancy.header-required"))
	require.Equal(t, http.StatusUnauthorized, n.push("/api/v1/push", "", "m", 1, time.Now()).status)
	require.Equal(t, http.StatusUnauthorized, n.do("GET", "/prometheus/api/v1/query?query=1", nil).status)
	require.Equal(t, http.StatusNoContent, n.do("OPTIONS", "/prometheus/api/v1/query", nil).status)
	require.Equal(t, http.StatusOK, n.do("GET", "/prometheus/api/v1/query?query=1", nil, tenant.HeaderName, "a").status)
	require.Equal(t, http.StatusOK, n.do("GET", "/ready", nil).status, "routes without a tenant need no header")
}

func TestFeaturesReportTheWriteReceiversOfTheProcess(t *testing.T) {
	c := newCluster(t)
	c.start("write-0", "", "distributor,ingester,querier", "-ring.replication-factor=1")
	c.start("read-0", "", roleQuerier, "-ring.replication-factor=1")
	c.waitActive()
	for id, served := range map[string]bool{"write-0": true, "read-0": false} {
		n := c.nodes[id]
		features := n.do("GET", "/prometheus/api/v1/features", nil, tenant.HeaderName, "a").body
		for name, path := range map[string]string{
			"otlp_write_receiver":   "/prometheus/api/v1/otlp/v1/metrics",
			"remote_write_receiver": "/prometheus/api/v1/write",
		} {
			require.Contains(t, features, fmt.Sprintf("%q:%t", name, served), id)
			require.Equal(t, served, n.do("POST", path, nil).status != http.StatusNotFound, "%s: %s", id, path)
		}
	}
}

// TestEveryRouteIsDocumented checks that the API reference and the route table list the same paths.
func TestEveryRouteIsDocumented(t *testing.T) {
	a, err := New(testConfig(t.TempDir()), io.Discard)
	require.NoError(t, err)
	defer func() { require.NoError(t, a.close()) }()
	doc, err := os.ReadFile("../../../docs/reference/http-api.md")
	require.NoError(t, err)
	gateway, err := New(testConfig(t.TempDir(), "-target=store-gateway"), io.Discard)
	require.NoError(t, err)
	defer func() { require.NoError(t, gateway.close()) }()
	member, err := New(testConfig(t.TempDir(), "-memberlist.join=localhost:1"), io.Discard)
	require.NoError(t, err)
	defer func() { require.NoError(t, member.close()) }()
	paths := map[string]bool{}
	for _, r := range slices.Concat(a.routeTable, gateway.routeTable, member.routeTable) {
		path := strings.TrimSuffix(r.Path, "{$}")
		paths[path] = true
		require.Contains(t, string(doc), "`"+path+"`", "docs/reference/http-api.md does not describe it")
	}
	for line := range strings.Lines(string(doc)) {
		// Paths are listed in the heading of each entry and in the table of endpoints.
		if strings.HasPrefix(line, "### ") || strings.HasPrefix(line, "| `/") {
			for word := range strings.FieldsSeq(line) {
				if path := strings.Trim(word, "`,"); strings.HasPrefix(path, "/") &&
					!strings.HasPrefix(path, apiPrefix) {
					require.True(t, paths[path], "docs/reference/http-api.md describes %s, which is not served", path)
				}
			}
		}
	}
}

func TestRoutesReturn503DuringStartup(t *testing.T) {
	a, err := New(testConfig(t.TempDir()), io.Discard)
	require.NoError(t, err)
	defer func() { require.NoError(t, a.close()) }()
	for path, want := range map[string]string{
		"/ready":                           "not ready: data directory is new",
		"/prometheus/api/v1/query?query=1": "starting",
		"/healthz":                         `"error": "ingester is new"`,
	} {
		w := httptest.NewRecorder()
		a.http.Handler.ServeHTTP(w, httptest.NewRequest(http.MethodGet, path, nil))
		require.Equal(t, http.StatusServiceUnavailable, w.Code, path)
		require.Contains(t, w.Body.String(), want, path)
	}
	for _, path := range []string{"/api/v1/push", "/ingester/flush"} {
		w := httptest.NewRecorder()
		a.http.Handler.ServeHTTP(w, httptest.NewRequest(http.MethodPost, path, nil))
		require.Equal(t, http.StatusServiceUnavailable, w.Code, path)
		require.Equal(t, "1", w.Header().Get("Retry-After"))
	}
}

func TestDegradedNodeIsReadyAndReportsFailedCheck(t *testing.T) {
	dir := t.TempDir()
	overrides := filepath.Join(dir, "overrides.yaml")
	require.NoError(t, os.WriteFile(overrides, nil, 0o600))
	n := startNode(t, testConfig(dir, "-limits.overrides-file="+overrides))
	require.NoError(t, os.WriteFile(overrides, []byte("overrides: {a: {max_global_series_per_user: -1}}"), 0o600))
	require.Error(t, n.limits.Reload())
	res := n.do("GET", "/healthz", nil)
	require.Equal(t, http.StatusServiceUnavailable, res.status)
	var report struct {
		Status string
		Checks []health.Result
	}
	require.NoError(t, json.Unmarshal([]byte(res.body), &report))
	require.Equal(t, "degraded", report.Status)
	require.Len(t, report.Checks, len(n.healthChecks()))
	for _, c := range report.Checks {
		if c.Name == "limits" {
			require.Contains(t, c.Error, "max_global_series_per_user is -1")
			continue
		}
		require.Equal(t, health.OK, c.State, c.Name)
	}
	require.Equal(t, http.StatusOK, n.do("GET", "/ready", nil).status)
}

func TestReadinessFailsWithoutIngesterDirectory(t *testing.T) {
	dir := t.TempDir()
	n := startNode(t, testConfig(dir))
	require.DirExists(t, filepath.Join(dir, "ingester"))
	require.NoError(t, os.RemoveAll(filepath.Join(dir, "ingester")))
	res := n.do("GET", "/ready", nil)
	require.Equal(t, http.StatusServiceUnavailable, res.status)
	require.Contains(t, res.body, "not ready: ingester: ")
	require.NoError(t, os.MkdirAll(filepath.Join(dir, "ingester"), 0o755))
	require.Equal(t, http.StatusOK, n.do("GET", "/ready", nil).status)
	n.draining.Store(true)
	require.Contains(t, n.do("GET", "/ready", nil).body, "stopping")
}

func TestHealthReportsMissingBucketDirectory(t *testing.T) {
	dir := t.TempDir()
	n := startNode(t, testConfig(dir))
	require.Equal(t, http.StatusOK, n.do("GET", "/healthz", nil).status)
	require.DirExists(t, filepath.Join(dir, "bucket"))
	// os.RemoveAll would fail if the node wrote an object at the same time.
	require.NoError(t, os.Rename(filepath.Join(dir, "bucket"), filepath.Join(dir, "moved")))
	res := n.do("GET", "/healthz", nil)
	require.Equal(t, http.StatusServiceUnavailable, res.status)
	require.Contains(t, res.body, "bucket directory "+filepath.Join(dir, "bucket"))
	require.Equal(t, http.StatusOK, n.do("GET", "/ready", nil).status)
}
