package app

import (
	"fmt"
	"net/http"
	"net/url"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/querier/activity"
	"github.com/duramendb/duramen/querier/engine"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/auth"
	"github.com/duramendb/duramen/test/poll"
)

func TestAPIPathsOptInToScopes(t *testing.T) {
	n := startNode(t, testConfig(t.TempDir(), writeCredentials(t)))
	statuses := func(path string) [2]int {
		return [2]int{
			scopeReader{n, "both", "a|b"}.do("GET", path, nil).status,
			scopeReader{n, "part", "a"}.do("GET", path, nil).status,
		}
	}
	for _, path := range []string{
		"status/tsdb", "status/flags", "status/runtimeinfo", "status/config", "status/walreplay", "rules", "alerts",
		"alertmanagers", "targets", "targets/metadata", "scrape_pools", "notifications", "admin/tsdb/deletions",
		"cardinality/label_names", "cardinality/label_values?label_names[]=a",
	} {
		path = "/prometheus/api/v1/" + path
		require.Equal(t, http.StatusOK, scopeReader{n, "both", "a"}.do("GET", path, nil).status, path)
		require.Equal(t, [2]int{400, 403}, statuses(path), path)
	}
	for _, path := range []string{"status/buildinfo", "features", "format_query?query=1", "parse_query?query=1"} {
		require.Equal(t, [2]int{200, 200}, statuses("/prometheus/api/v1/"+path), path)
	}
	require.Equal(t, [2]int{200, 200}, statuses("/prometheus/api/v1/metadata"))
}

func TestRestrictedMetadataOmitsHiddenWriters(t *testing.T) {
	credentials := writeFile(t, fmt.Sprintf(`credentials: [
		{name: write, tenants: [a, b], may: [write, admin], secrets: [{token_sha256: %s}]},
		{name: part, tenants: [a, b], may: [read], only: '{team="x"}', secrets: [{token_sha256: %s}]}]`,
		auth.HashToken("write"), auth.HashToken("part")))
	n := startNode(t, testConfig(t.TempDir(), "-auth.credentials-file="+credentials, "-limits.max-query-length=1h",
		"-limits.overrides-file="+writeFile(t, `overrides: {b: {drop_series: ['{team="y"}']}}`)))
	n.token = "write"
	write := func(tenantID, family, kind, help, series string) {
		body := fmt.Sprintf("# TYPE %s %s\n# HELP %[1]s %[3]s\n%s\n", family, kind, help, series)
		res := n.do("POST", "/api/v1/import/prometheus", strings.NewReader(body), tenant.HeaderName, tenantID)
		require.Equal(t, http.StatusNoContent, res.status, res.body)
	}
	write("a", "old", "gauge", "Secret.", fmt.Sprint("old 1 ", time.Now().Add(-20*time.Hour).UnixMilli()))
	write("a", "own", "histogram", "Own.", "own_bucket{team=\"x\"} 1\nold{team=\"x\"} 1")
	write("a", "shared", "gauge", "Secret.", "shared{team=\"y\"} 1\nshared{team=\"x\"} 1")
	write("a", "hidden", "summary", "Secret.", "hidden_sum{team=\"y\"} 1\nhidden_count{team=\"x\"} 1")
	write("b", "own", "histogram", "Secret.", `own_bucket{team="z"} 1`)
	write("b", "dropped", "gauge", "Secret.", "dropped{team=\"y\"} 1\ndropped{team=\"x\"} 1")

	const typeOnly = `[{"type":"gauge","help":"","unit":""}]`
	reader := scopeReader{n, "part", "a|b"}
	require.JSONEq(t, `{"status":"success","data":{"own":[{"type":"histogram","help":"Own.","unit":""}],
		"old":`+typeOnly+`,"shared":`+typeOnly+`,"dropped":`+typeOnly+`}}`,
		reader.do("GET", "/api/v1/metadata", nil).body)
	require.JSONEq(t, `{"status":"success","data":{}}`, reader.do("GET", "/api/v1/metadata?metric=hidden", nil).body)

	res := scopeReader{n, "write", "a"}.do("POST", `/api/v1/admin/tsdb/delete_series?match[]={team="y"}`, nil)
	require.Equal(t, http.StatusNoContent, res.status, res.body)
	require.NotContains(t, reader.do("GET", "/api/v1/metadata", nil).body, "Secret")
}

func TestStatisticsOfRestrictedQueryOmitIndexReads(t *testing.T) {
	n := startNode(t, testConfig(t.TempDir(), writeCredentials(t)))
	n.token = "write"
	old := time.Now().Add(-13 * time.Hour)
	require.Equal(t, http.StatusOK, n.push("/api/v1/push", "a", "hidden", 1, old).status)
	n.token = "operate"
	require.Equal(t, http.StatusOK, n.do("POST", "/ingester/flush?wait=true", nil).status)

	path := "/api/v1/query?stats=storage&query=hidden&time=" + unixText(old.Add(time.Minute))
	require.Contains(t, scopeReader{n, "both", "a"}.do("GET", path, nil).body, `"blocks":1,`)
	require.Contains(t, scopeReader{n, "part", "a"}.do("GET", path, nil).body,
		`"series":0,"samples":0,"blocks":0,"blocks_read":0,"bytes_read":0,"bucket_requests":0,"bucket_bytes":0,`+
			`"cached_bytes":0,"cached_pages":0`)
}

// writeMinutes writes the series m with one sample of value 1 per minute, up to "end".
func (n *node) writeMinutes(tenantID string, minutes int, end time.Time) {
	n.t.Helper()
	series := prompb.TimeSeries{Labels: []prompb.Label{{Name: "__name__", Value: "m"}}}
	for i := minutes - 1; i >= 0; i-- {
		at := end.Add(-time.Duration(i) * time.Minute)
		series.Samples = append(series.Samples, prompb.Sample{Timestamp: at.UnixMilli(), Value: 1})
	}
	n.write(tenantID, &prompb.WriteRequest{
		Timeseries: []prompb.TimeSeries{series},
		Metadata: []prompb.MetricMetadata{
			{MetricFamilyName: "m", Help: "Shared."}, {MetricFamilyName: "of_" + tenantID, Help: "Own."},
		},
	})
}

func TestSeveralTenantsKeepTheirLimits(t *testing.T) {
	n := startNode(t, testConfig(t.TempDir(), "-limits.overrides-file="+writeFile(t, `overrides:
  retention: {retention_period: 10m30s}
  blocked: {blocked_queries: [{pattern: m, regex: false, reason: too slow}]}
  length: {max_query_length: 5m}
  series: {max_fetched_series_per_query: 2}
  single: {max_tenants_per_query: 1}`)))
	now := time.Now()
	for _, id := range []string{"a", "b", "retention", "series", "deleted"} {
		n.writeMinutes(id, 30, now)
	}
	get := func(header, path string) response { return n.do("GET", path, nil, tenant.HeaderName, header) }

	// The first expression is a leaf. The Prometheus engine selects the series of the second.
	for _, expr := range []string{"sum(count_over_time(m[1h]))", "sum(count_over_time(m[1h] @ end()))"} {
		require.Equal(t, "41", n.query("a|retention", expr, now), expr)
	}
	require.Equal(t, "2", n.query("a|series", "count(m)", now))
	for _, c := range []struct{ header, path, want string }{
		{"a|blocked", "/api/v1/query?query=m", "too slow"},
		{"a|blocked", "/api/v1/series?match[]=m", "too slow"},
		{"a|blocked", "/api/v1/query_exemplars?query=m", "too slow"},
		{"a|blocked", "/federate?match[]=m", "too slow"},
		{"a|length", "/api/v1/query?query=m[1h]", "max_query_length"},
		{"a|b|series", "/api/v1/query?query=count(m)", "max_fetched_series_per_query"},
		{"a|b|series", "/api/v1/series?match[]=m", "max_fetched_series_per_query"},
		{"a|single", "/api/v1/labels", "max_tenants_per_query"},
		{"a|single", "/federate?match[]=m", "max_tenants_per_query"},
	} {
		res := get(c.header, c.path)
		require.Equal(t, http.StatusUnprocessableEntity, res.status, "%v: %s", c, res.body)
		require.Contains(t, res.body, c.want)
	}

	require.Less(t, n.do("POST", "/compactor/delete_tenant", nil, tenant.HeaderName, "deleted").status, 300)
	poll.Until(t, func() bool { return get("deleted", "/api/v1/query?query=m").status != http.StatusOK },
		time.Minute, 10*time.Millisecond)
	require.Equal(t, get("deleted", "/api/v1/query?query=m").status, get("a|deleted", "/api/v1/query?query=m").status,
		"one failing tenant must fail the query")

	require.JSONEq(t, `{"status":"success","data":{"m":[{"type":"unknown","help":"Shared.","unit":""}],
		"of_a":[{"type":"unknown","help":"Own.","unit":""}],"of_b":[{"type":"unknown","help":"Own.","unit":""}]}}`,
		get("a|b", "/api/v1/metadata").body)
}

func TestQueryOfSeveralTenantsIsHiddenFromEach(t *testing.T) {
	n := startNode(t, testConfig(t.TempDir(), writeCredentials(t)))
	n.token = "write"
	n.writeMinutes("a", 1, time.Now())
	query := "/api/v1/query?query=" + url.QueryEscape("m or secret_of_b")
	require.Equal(t, http.StatusOK, scopeReader{n, "both", "a|b"}.do("GET", query, nil).status)
	const id = "0123456789abcdef"
	ctx, end := n.querier.Activity().Begin(t.Context(), activity.Request{ID: id, Tenant: "a|b", Query: "secret_of_b"})
	defer end()

	for _, path := range []string{"/api/v1/queries", "/api/v1/queries/heavy"} {
		poll.Until(t, func() bool {
			return strings.Contains(scopeReader{n, "monitor", ""}.do("GET", path, nil).body, "secret_of_b")
		}, 10*time.Second, time.Millisecond)
		res := scopeReader{n, "read", "a"}.do("GET", path, nil)
		require.Equal(t, http.StatusOK, res.status)
		require.NotContains(t, res.body, "secret_of_b")
	}
	totals := n.querier.Activity().Tenants("")
	require.Len(t, totals, 1)
	require.EqualValues(t, 1, totals["a"].Count)
	require.Zero(t, totals["a"].Series)

	scopeReader{n, "read", "a"}.do("DELETE", "/api/v1/queries/"+id, nil)
	require.NoError(t, ctx.Err())
	scopeReader{n, "operate", ""}.do("DELETE", "/api/v1/queries/"+id, nil)
	require.Error(t, ctx.Err())
}

// getQueued sends a request in the background and waits until it is queued. The channel receives its status.
func (r scopeReader) getQueued(path string) <-chan int {
	r.n.t.Helper()
	status := make(chan int, 1)
	go func() { status <- r.do("GET", path, nil).status }()
	poll.Until(r.n.t, func() bool {
		running := r.n.querier.Activity().Running(r.header, "")
		// The state changes just before the query enters the queue, and the gauge changes when it does.
		return len(running) == 1 && running[0].State == "queued" && r.n.metricSum("duramen_querier_queued_queries") == 1
	}, 10*time.Second, time.Millisecond)
	return status
}

func TestJoiningInventedTenantsGivesNoFurtherQueues(t *testing.T) {
	credentials := writeFile(t, fmt.Sprintf(`credentials: [
		{name: team, tenants: [a*], may: [read], secrets: [{token_sha256: %s}]},
		{name: second, tenants: [a*], may: [read], secrets: [{token_sha256: %s}]}]`,
		auth.HashToken("t"), auth.HashToken("u")))
	n := startNode(t, testConfig(t.TempDir(), "-auth.credentials-file="+credentials, "-querier.max-concurrent=1",
		"-limits.max-queued-queries=1"))
	running := n.querier.NewQuery(engine.Options{})
	require.NoError(t, running.Admit(t.Context(), "other"))

	const path = "/api/v1/query?query=m&timeout=10s"
	queued := scopeReader{n, "t", "a0|az"}.getQueued(path)
	res := scopeReader{n, "u", "a1|az"}.do("GET", path, nil)
	running.Release()

	require.Equal(t, http.StatusTooManyRequests, res.status, res.body)
	require.Contains(t, res.body, "queue is full: tenant a* has 1 ")
	require.Equal(t, http.StatusOK, <-queued)
}

func TestRulesReadSourceTenants(t *testing.T) {
	overrides := writeFile(t, "overrides: {owner: {rule_source_tenants: [a, b*]}}")
	n := startNode(t, testConfig(t.TempDir(), "-limits.overrides-file="+overrides))
	for _, id := range []string{"a", "b", "c", "owner"} {
		n.writeMinutes(id, 2, time.Now())
	}
	const path = "/prometheus/config/v1/rules/ns"
	store := func(tenantID, sources string) response {
		group := fmt.Sprintf(`{name: g, interval: 1s, query_offset: 0s, source_tenants: %s, rules: [
			{record: total, expr: count(m)}, {record: copy, expr: m},
			{alert: A, expr: vector(1), annotations: {n: 'count {{ query "count(m)" | first | value }}'}}]}`, sources)
		return n.do("POST", path, strings.NewReader(group), tenant.HeaderName, tenantID)
	}
	get := func(path string) string { return n.do("GET", path, nil, tenant.HeaderName, "owner").body }
	await := func(condition func() bool) { poll.Until(t, condition, time.Minute, 10*time.Millisecond) }

	require.Equal(t, http.StatusForbidden, store("owner", "[a, c]").status)
	require.Equal(t, http.StatusForbidden, store("c", "[a]").status, "the limit is empty by default")
	require.Equal(t, http.StatusAccepted, store("owner", "[b, a]").status)
	require.Contains(t, get(path+"/g"), "source_tenants:\n    - b\n    - a\n")
	await(func() bool { return n.query("owner", `copy{__tenant_id__="b"}`, time.Now()) == "1" })
	require.Equal(t, "2", n.query("owner", "total", time.Now()))
	require.Empty(t, n.query("a|b", `{__name__=~"total|copy|ALERTS"}`, time.Now()))
	await(func() bool { return strings.Contains(get("/prometheus/api/v1/alerts"), "count 2") })

	// A change of only the source tenants must take effect.
	require.Equal(t, http.StatusAccepted, store("owner", "[a, b, owner]").status)
	await(func() bool { return n.query("owner", "total", time.Now()) == "3" })

	require.NoError(t, os.WriteFile(overrides, []byte("overrides: {owner: {rule_source_tenants: [a]}}"), 0o600))
	require.NoError(t, n.limits.Reload())
	// If the reload happens during an evaluation, the annotation of the alert can also contain the error.
	await(func() bool {
		return strings.Count(get("/prometheus/api/v1/rules"), `"lastError":"source_tenants lists tenant b`) == 3
	})
}
