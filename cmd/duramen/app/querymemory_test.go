package app

import (
	"bytes"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/golang/snappy"
	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/querier/engine"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/poll"
)

// startWithSmallAccount starts a node on which only the tenant "small" has the smallest possible account.
func startWithSmallAccount(t *testing.T) *node {
	t.Helper()
	return startNode(t, testConfig(t.TempDir(), "-memory.limit-bytes=8GiB",
		"-limits.overrides-file="+writeFile(t, "overrides: {small: {max_memory_bytes: 16MiB}}")))
}

// writeValues writes count series of a metric, whose label v consists of a number and the suffix.
func (n *node) writeValues(tenantID, metric string, count int, suffix string) {
	n.t.Helper()
	var req prompb.WriteRequest
	at := time.Now().Add(-time.Second).UnixMilli()
	for i := range count {
		req.Timeseries = append(req.Timeseries, prompb.TimeSeries{
			Labels:    []prompb.Label{{Name: "__name__", Value: metric}, {Name: "v", Value: fmt.Sprint(i, suffix)}},
			Samples:   []prompb.Sample{{Timestamp: at, Value: 1}},
			Exemplars: []prompb.Exemplar{{Timestamp: at, Labels: []prompb.Label{{Name: "id", Value: "1"}}}},
		})
	}
	n.write(tenantID, &req)
}

// The stored labels fit into the account, but JSON needs six bytes for each of their bytes.
func TestEveryReadIsBoundedByTheAccount(t *testing.T) {
	n := startWithSmallAccount(t)
	for _, id := range []string{"small", "large"} {
		n.writeValues(id, "m", 100, strings.Repeat("\x01", 4000))
		for batch := range 3 {
			var req prompb.WriteRequest
			for i := range 1000 {
				req.Metadata = append(req.Metadata, prompb.MetricMetadata{
					MetricFamilyName: fmt.Sprint("m", batch, "_", i), Help: strings.Repeat("h", 900),
				})
			}
			n.write(id, &req)
		}
	}

	now := unixText(time.Now().Add(time.Second))
	for _, path := range []string{
		"api/v1/query?query=m", "api/v1/query_range?query=m&step=1&start=" + now + "&end=" + now,
		"api/v1/series?match[]=m", "api/v1/label/v/values", "api/v1/query_exemplars?query=m", "api/v1/metadata",
		"api/v1/status/tsdb?limit=100", "api/v1/cardinality/label_values?label_names[]=v&limit=100",
		"federate?match[]=m",
	} {
		t.Run(path, func(t *testing.T) {
			res := n.do("GET", "/"+path, nil, tenant.HeaderName, "small")
			require.Equal(t, http.StatusUnprocessableEntity, res.status)
			require.Contains(t, res.body, "max_memory_bytes")
			require.Equal(t, http.StatusOK, n.do("GET", "/"+path, nil, tenant.HeaderName, "large").status)
		})
	}
	require.Equal(t, http.StatusUnprocessableEntity,
		n.do("GET", "/api/v1/query?query=m", nil, tenant.HeaderName, "invented|small").status)
	require.Equal(t, "100", n.query("small", "count(m)", time.Now().Add(time.Second)))
	poll.Until(t, func() bool {
		held := n.accounts.Usage("small")
		return held["requests"]+held["queries"]+held["query_buffers"] == 0
	}, 10*time.Second, time.Millisecond)
}

func TestRequestsAreBoundedByTheAccount(t *testing.T) {
	n := startWithSmallAccount(t)
	read, err := (&prompb.ReadRequest{Queries: []*prompb.Query{
		{Matchers: []*prompb.LabelMatcher{{Name: "a", Value: strings.Repeat("a", 500_000)}}},
	}}).Marshal()
	require.NoError(t, err)

	for name, c := range map[string]struct {
		path   string
		body   []byte
		status int
	}{
		"body":         {"query", []byte("query=1&a=" + strings.Repeat("a", 5<<20)), http.StatusRequestEntityTooLarge},
		"expression":   {"query", []byte(`query=m{a=~"` + strings.Repeat("a", 500_000) + `.*"}`), 422},
		"syntax tree":  {"parse_query", []byte("query=m" + strings.Repeat("-m", 400)), 422},
		"decoded read": {"read", snappy.Encode(nil, read), 422},
	} {
		t.Run(name, func(t *testing.T) {
			for id, status := range map[string]int{"small": c.status, "large": http.StatusOK} {
				res := n.do("POST", "/api/v1/"+c.path, bytes.NewReader(c.body), tenant.HeaderName, id,
					"Content-Type", "application/x-www-form-urlencoded")
				require.Equal(t, status, res.status, id)
			}
		})
	}
	require.ErrorContains(t, n.unguardedCheck(t, "tenant memory"), "denied memory")
}

func TestTenantListShowsTheAccount(t *testing.T) {
	n := startWithSmallAccount(t)
	n.writeMinutes("small", 1, time.Now())
	running := n.querier.NewQuery(engine.Options{})
	require.NoError(t, running.Admit(t.Context(), "small"))
	defer running.Release()
	require.Regexp(t, `"bytes":[1-9]\d+,"limit_bytes":16777216,"uses":\{[^}]*"queries":[1-9]`,
		n.do("GET", "/api/v1/tenants", nil, tenant.HeaderName, "small").body)
}

func TestJoinedLabelsCountForEverySeries(t *testing.T) {
	n := startWithSmallAccount(t)
	n.writeValues("small", "many", 1000, "")
	n.writeValues("small", "one", 1, strings.Repeat("a", 4000))
	query := `count(many * on () group_left (w) label_join(one, "w", "", "v"))`
	res := n.do("GET", "/api/v1/query?stats=all&query="+url.QueryEscape(query), nil, tenant.HeaderName, "small")
	require.Contains(t, res.body, "bytes are for labels that functions create")
}

func TestLabelReplaceThatCannotBeCanceledIsBounded(t *testing.T) {
	n := startNode(t, testConfig(t.TempDir()))
	n.writeValues("a", "m", 200, strings.Repeat("a", 4000))
	replace := func(source, pattern string) string {
		return n.queryWithStats(fmt.Sprintf(`count(label_replace(m, "w", "x", %q, %q))`, source, pattern), time.Now()).body
	}
	slow := strings.Repeat(".*a", 50) + "b"
	require.Contains(t, replace("v", slow), "label_replace is too expensive")
	require.Contains(t, replace("__name__", slow), `"200"`, "only the source label counts")
	require.Contains(t, replace("v", "(.{0,50}).*"), `"200"`)
	require.Contains(t, replace("v", ".*/(.*):(.*)"), `"200"`)
}

func TestDeletionsShareOneBudgetForPatterns(t *testing.T) {
	n := startNode(t, testConfig(t.TempDir()))
	remove := func(selector string) response {
		return n.do("POST", "/api/v1/admin/tsdb/delete_series?match[]="+url.QueryEscape(selector), nil,
			tenant.HeaderName, "a")
	}
	large := `{v=~"` + strings.Repeat("a{1000}", 30) + `"}`
	require.Equal(t, http.StatusNoContent, remove("first"+large).status)
	require.Contains(t, remove("second"+large).body, "too expensive together")
	require.Equal(t, http.StatusNoContent, remove("third").status)
}

func TestSeveralTenantsShareOneChunkBudget(t *testing.T) {
	n := startNode(t, testConfig(t.TempDir(), "-limits.max-fetched-chunk-bytes-per-query=70"))
	old := time.Now().Add(-13 * time.Hour)
	ids := strings.Split("abcdefgh", "")
	for _, id := range ids {
		n.writeMinutes(id, 1, old) // The chunk has about 17 bytes.
	}
	require.Equal(t, http.StatusOK, n.do("POST", "/ingester/flush?wait=true", nil).status)

	at := old.Add(time.Minute)
	for _, expr := range []string{"count(m)", "count(m @ end())"} { // with and without arrays
		require.Equal(t, "3", n.query("a|b|c", expr, at))
		res := n.do("GET", "/api/v1/query?query="+url.QueryEscape(expr)+"&time="+unixText(at), nil,
			tenant.HeaderName, strings.Join(ids, "|"))
		require.Equal(t, http.StatusUnprocessableEntity, res.status, res.body)
		require.Contains(t, res.body, "max_fetched_chunk_bytes_per_query")
	}
}
