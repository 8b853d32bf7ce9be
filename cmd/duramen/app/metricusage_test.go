package app

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/klauspost/compress/snappy"
	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/querier/engine"
	"github.com/duramendb/duramen/querier/metricusage"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/poll"
)

// getAs sends a GET request for a tenant and requires status 200.
func (n *node) getAs(tenantID, path string, header ...string) string {
	n.t.Helper()
	res := n.do(http.MethodGet, path, nil, append(header, tenant.HeaderName, tenantID)...)
	require.Equal(n.t, http.StatusOK, res.status, res.body)
	return res.body
}

func (n *node) pushMetrics(tenantID, names string) {
	n.t.Helper()
	for name := range strings.FieldsSeq(names) {
		res := n.push("/api/v1/push", tenantID, name, 1, time.Now())
		require.Equal(n.t, http.StatusOK, res.status, res.body)
	}
}

// metricUsers returns the source of the last query of each used metric.
func (n *node) metricUsers(tenantID string) map[string]string {
	n.t.Helper()
	var report metricusage.Report
	require.NoError(n.t, json.Unmarshal([]byte(n.getAs(tenantID, "/api/v1/metric_usage")), &report))
	users := map[string]string{}
	for _, m := range report.Metrics {
		if !m.Unused {
			users[m.Name] = m.By.Kind + " " + m.By.Name
		}
	}
	return users
}

func TestMetricUsageCoversEveryReadPathAndSurvivesRestart(t *testing.T) {
	rules := writeFile(t, `groups: [{name: g, interval: 1s, rules: [{record: r, expr: recorded > 5},
		{alert: A, expr: vector(1) unless alerted > 5, annotations: {x: '{{ query "templated" | len }}'}}]}]`)
	dir, id := t.TempDir(), tenant.Anonymous
	n := startNode(t, testConfig(dir, "-ruler.rule-files="+rules))
	n.pushMetrics(id, "empty ranged federated exemplars series values SAMPLES STREAMED_XOR_CHUNKS recorded alerted "+
		"templated browsed listed estimated")

	want := map[string]string{"ranged": "dashboard d"}
	n.getAs(id, "/api/v1/query_range?query=ranged&start=1&end=9&step=1", "X-Dashboard-Uid", "d")
	for name, path := range map[string]string{
		"empty":     "/api/v1/query?query=" + url.QueryEscape(`empty{job="none"}`),
		"federated": "/federate?match[]=federated",
		"exemplars": "/api/v1/query_exemplars?query=exemplars",
		"series":    "/api/v1/series?match[]=series",
		"values":    "/api/v1/label/job/values?match[]=values",
	} {
		n.getAs(id, path, "User-Agent", "test")
		want[name] = "client test"
	}
	for name, kind := range prompb.ReadRequest_ResponseType_value {
		body, err := (&prompb.ReadRequest{
			Queries:               []*prompb.Query{{Matchers: []*prompb.LabelMatcher{{Name: "__name__", Value: name}}}},
			AcceptedResponseTypes: []prompb.ReadRequest_ResponseType{prompb.ReadRequest_ResponseType(kind)},
		}).Marshal()
		require.NoError(t, err)
		res := n.do(http.MethodPost, "/api/v1/read", bytes.NewReader(snappy.Encode(nil, body)), "User-Agent", "test")
		require.Equal(t, http.StatusOK, res.status, res.body)
		want[name] = "client test"
	}

	n.getAs(id, "/api/v1/query?query=browsed", "X-Duramen-Browsing", "true")
	n.getAs(id, "/api/v1/labels?match[]=listed")
	n.getAs(id, "/api/v1/label/__name__/values?match[]=listed")
	n.getAs(id, "/api/v1/series?match[]="+url.QueryEscape(`{__name__=~"list.*"}`))
	n.getAs(id, "/api/v1/estimate?query=estimated&start=1&end=9&step=1")
	n.getAs("invented", "/api/v1/query?query=up")

	poll.Until(t, func() bool { return len(n.metricUsers(id)) >= len(want)+3 }, 30*time.Second,
		20*time.Millisecond)
	rule := n.metricUsers(id)["recorded"]
	require.Regexp(t, "^rule .*/g$", rule)
	want["recorded"], want["alerted"], want["templated"] = rule, rule, rule
	n.stop()

	n = startNode(t, testConfig(dir))
	require.Equal(t, want, n.metricUsers(id))
	require.NoDirExists(t, filepath.Join(dir, "bucket", "~duramen", "queried", "invented"))
	require.Contains(t, n.getAs(id, "/api/v1/metric_usage?only_unused=true&limit=1"),
		`"unused":true,"dropped":false}],"unnamed":[],"warnings":[],"drop_series":[]`)
	for _, invalid := range []string{"unused_days=0", "limit=10001", "only_unused=maybe"} {
		require.Equal(t, http.StatusBadRequest, n.do(http.MethodGet, "/api/v1/metric_usage?"+invalid, nil).status)
	}
}

func TestQueriersShareMetricUsage(t *testing.T) {
	c := newCluster(t)
	first := c.start("all-0", "", "all", "-ring.replication-factor=1")
	second := c.start("querier-0", "", roleQuerier, "-ring.replication-factor=1")
	c.waitActive()
	first.pushMetrics("a", "one two three")
	for name, n := range map[string]*node{"one": first, "two": second} {
		n.getAs("a", "/api/v1/query?query="+name, "X-Dashboard-Uid", name)
		require.NoError(t, n.usage.Flush(t.Context()))
	}
	for _, n := range c.nodes {
		require.Equal(t, map[string]string{"one": "dashboard one", "two": "dashboard two"}, n.metricUsers("a"))
	}
}

func TestMetricUsageHidesOtherTenants(t *testing.T) {
	n := startNode(t, testConfig(t.TempDir(), "-limits.rule-source-tenants=*"))
	n.pushMetrics("a", "both only_b ruled")
	n.pushMetrics("b", "both only_b ruled")
	query := url.QueryEscape(`both or only_b{__tenant_id__="b"} or {job="secret"}`)
	n.getAs("a|b", "/api/v1/query?query="+query, "X-Dashboard-Uid", "secret")
	_, _, err := n.querier.QueryRule(t.Context(), "a", []string{"b"}, "ruled", time.Now())
	require.NoError(t, err)

	const hidden = " (cross-tenant query)"
	require.Equal(t, map[string]string{"both": "dashboard" + hidden}, n.metricUsers("a"))
	require.Equal(t,
		map[string]string{"both": "dashboard" + hidden, "only_b": "dashboard" + hidden, "ruled": "rule" + hidden},
		n.metricUsers("b"))
	require.NotContains(t, n.getAs("b", "/api/v1/metric_usage"), "secret")
	require.Equal(t, http.StatusBadRequest,
		n.do(http.MethodGet, "/api/v1/metric_usage", nil, tenant.HeaderName, "a|b").status)
}

func TestMetricUsageNamesCredential(t *testing.T) {
	n := startNode(t, testConfig(t.TempDir(), writeCredentials(t)))
	n.token = "write"
	n.pushMetrics("a", "m")
	n.token = "part"
	n.getAs("a", "/api/v1/query?query=m")
	require.Equal(t, http.StatusForbidden,
		n.do(http.MethodGet, "/api/v1/metric_usage", nil, tenant.HeaderName, "a").status)
	n.token = "read"
	require.Equal(t, map[string]string{"m": "credential part"}, n.metricUsers("a"))
}

func TestMetricUsageIsDeletedWithTenant(t *testing.T) {
	dir := t.TempDir()
	args := []string{"-manifest.tenant-deletion-grace-period=0s"}
	n := startNode(t, testConfig(dir, args...))
	n.pushMetrics("a", "m")
	n.query("a", "m", time.Now())
	require.NoError(t, n.usage.Flush(t.Context()))
	objects := func() []string {
		found, err := filepath.Glob(filepath.Join(dir, "bucket", "~duramen", "queried", "a", "*"))
		require.NoError(t, err)
		return found
	}
	require.Len(t, objects(), 1)

	n.query("a", "pending", time.Now())
	require.Less(t, n.do(http.MethodPost, "/compactor/delete_tenant", nil, tenant.HeaderName, "a").status, 300)
	poll.Until(t, func() bool {
		_ = n.reconciler.Scan(t.Context(), 0) // The status shows whether the purge has succeeded.
		return strings.Contains(n.getAs("a", "/compactor/delete_tenant_status"), `"state":"deleted"`)
	}, 30*time.Second, 50*time.Millisecond)
	n.stop()
	require.Empty(t, objects())
}

func TestCachedQueryOfDroppedMetricWarnsAndCounts(t *testing.T) {
	overrides := writeFile(t, "{}")
	n := startNode(t, testConfig(t.TempDir(), "-limits.overrides-file="+overrides))
	reload := func(content string) {
		require.NoError(t, os.WriteFile(overrides, []byte(content), 0o600))
		require.NoError(t, n.limits.Reload())
	}
	end := time.Now().Add(-time.Hour)
	n.push("/api/v1/push", "a", "m", 1, end.Add(-time.Hour))
	path := fmt.Sprintf("/api/v1/query_range?query=m&step=60&start=%d&end=%d", end.Unix()-7200, end.Unix())
	require.NotContains(t, n.getAs("a", path, "X-Duramen-Browsing", "true"), "warnings")
	require.Empty(t, n.metricUsers("a"))

	reload("overrides: {a: {drop_series: [m]}}")
	require.Contains(t, n.getAs("a", path), "the limit drop_series of tenant a drops")
	require.Regexp(t, `range_steps_total\{source="cache"\} [1-9]`, n.do(http.MethodGet, "/metrics", nil).body)
	require.Contains(t, n.getAs("a", "/api/v1/metric_usage"), `"unused":false,"dropped":true`)
	n.pushMetrics("a", "m")
	require.Empty(t, n.query("a", "m", time.Now()))

	reload("{}")
	require.NotContains(t, n.getAs("a", path), "warnings")
	n.pushMetrics("a", "m")
	require.Equal(t, "1", n.query("a", "m", time.Now().Add(time.Second)))
}

func TestRulesOnDroppedMetricReportIt(t *testing.T) {
	file := writeFile(t, `groups: [{name: g, interval: 1s, rules: [
		{alert: A, expr: m > 1}, {record: r, expr: scalar(m)}, {alert: B, expr: other > 1}]}]`)
	n := startNode(t, testConfig(t.TempDir(), `-limits.drop-series=[m, 'other{a="b"}']`, "-ruler.rule-files="+file))
	var body string
	poll.Until(t, func() bool {
		body = n.do(http.MethodGet, "/prometheus/api/v1/rules", nil).body
		return strings.Count(body, `"health":"ok"`)+strings.Count(body, `"health":"err"`) == 3
	}, time.Minute, 10*time.Millisecond)
	require.Equal(t, 2, strings.Count(body, "the limit drop_series"), body)
}

func TestDropWarningHidesDropListFromRestrictedCredential(t *testing.T) {
	n := startNode(t, testConfig(t.TempDir(), writeCredentials(t),
		`-limits.drop-series=[secret, 'm{customer="acme"}', 'of_y{team="y"}']`))
	warns := func(token, expr string) bool {
		res := scopeReader{n, token, "a"}.do(http.MethodGet, "/api/v1/query?query="+url.QueryEscape(expr), nil)
		require.Equal(t, http.StatusOK, res.status, res.body)
		return strings.Contains(res.body, "drop_series")
	}
	for expr, want := range map[string][2]bool{
		`secret`:             {true, true},
		`of_y`:               {true, false},
		`{__name__=~"s.*"}`:  {true, false},
		`m{customer=~"a.*"}`: {true, true},
		`m{customer=~"b.*"}`: {false, true}, // A different response would reveal the value, letter by letter.
	} {
		require.Equal(t, want, [2]bool{warns("read", expr), warns("part", expr)}, expr)
	}
}

// If the bucket hangs, reports must not take the slots that are reserved for queries of recent samples.
func TestMetricUsageWaitsForSlotThatMayReadBucket(t *testing.T) {
	n := startNode(t, testConfig(t.TempDir(), "-querier.max-concurrent=4"))
	var running *engine.Query
	for _, id := range []string{"x", "y", "z"} {
		running = n.querier.NewQuery(engine.Options{})
		require.NoError(t, running.AdmitBucketRead(t.Context(), id))
	}

	queued := scopeReader{n, "", "a"}.getQueued("/api/v1/metric_usage")
	n.getAs("b", "/api/v1/query?query=1")
	require.Empty(t, queued)
	running.Release()
	require.Equal(t, http.StatusOK, <-queued)
}
