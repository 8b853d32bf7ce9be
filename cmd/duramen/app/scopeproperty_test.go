package app

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/klauspost/compress/snappy"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/prompb"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/storage/remote"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/tsdbutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/auth"
	"github.com/duramendb/duramen/test/poll"
	"github.com/duramendb/duramen/test/testseed"
)

// The tests in this file compare each read of a scope with the same read of a reference tenant. The
// reference tenant stores exactly the series that the scope must show. For several tenants, that is
// the union of their series, with the tenant label.

var (
	scopeRestrictions = []string{
		`{team="x"}`, `{team!="x"}`, `{team=~"x|y", job!="j0"}`, `{team=""}`, `{__name__=~"m|h", team!~"y"}`,
	}
	scopeSelectors = []string{
		`m`, `h`, `{__name__=~".+"}`, `{team="y"}`, `m{team!="x"}`, `{job=~"j.", team=~".*"}`, `{secret!=""}`,
		`{__tenant_id__=~".*-a"}`, `m{__tenant_id__!~".*-a"}`, `{__tenant_id__="stored"}`, `m{__tenant_id__=""}`,
		`{original___tenant_id__=~"s.+"}`, `m{original___tenant_id__=""}`, `{original_original___tenant_id__!=""}`,
	}
	// The samples are integers, so that sums do not depend on the order of the series.
	scopeExpressions = []string{
		`%s`, `sum by (__tenant_id__, team) (%s)`, `count without (job) (last_over_time(%s[10m]))`,
		`rate(%s[10m])`, `sum(sum_over_time(%s[7m] offset 3m))`, `max_over_time(%s[20m:3m])`, `absent(%s)`,
		`count(%s) + count(m{__tenant_id__=~".*-b"} or m)`,
	}
	scopeLabelNames = []string{
		"__name__", "team", "secret", tenant.Label, "original___tenant_id__", "original_original___tenant_id__",
	}
)

// scopeCase is a scope and its reference tenant.
type scopeCase struct {
	token, reference string
	tenants          []string
	only             []*labels.Matcher
}

// scopeScenario holds the random tenants of one seed.
type scopeScenario struct {
	seed        uint64
	rng         *rand.Rand
	selectors   []string
	credentials string
	stored      map[string][]labels.Labels // by tenant
	cases       []scopeCase
}

func parseSelector(t *testing.T, text string) []*labels.Matcher {
	t.Helper()
	matchers, err := parser.NewParser(parser.Options{}).ParseMetricSelector(text)
	require.NoError(t, err)
	return matchers
}

func newScopeScenario(t *testing.T, seed uint64) *scopeScenario {
	t.Helper()
	s := &scopeScenario{seed: seed, rng: rand.New(rand.NewPCG(seed, 0)), stored: map[string][]labels.Labels{}}
	s.selectors = scopeSelectors
	name := func(suffix string) string { return fmt.Sprintf("s%d-%s", seed, suffix) }
	pick := func(values ...string) string { return values[s.rng.IntN(len(values))] }
	for _, id := range []string{name("a"), name("b")} {
		for range 24 {
			lset := labels.FromStrings("__name__", pick("m", "m", "h", "n"), "job", pick("j0", "j1"),
				"instance", "i", "team", pick("x", "y", "z", ""), "secret", pick("", "", id),
				"Upper", pick("", "", "u"), "__other", pick("", "", "o"),
				tenant.Label, pick("", "", "stored", "second"),
				"original___tenant_id__", pick("", "", "", "stored")).WithoutEmpty()
			if !slices.ContainsFunc(s.stored[id], func(l labels.Labels) bool { return labels.Equal(l, lset) }) {
				s.stored[id] = append(s.stored[id], lset)
			}
		}
	}
	for job, team := range map[string]string{"j0": "x", "j1": "y"} {
		s.stored[name("a")] = append(s.stored[name("a")],
			labels.FromStrings("__name__", "target_info", "job", job, "instance", "i", "team", team, "owner", team))
	}

	s.cases = []scopeCase{{"root", name("joined"), []string{name("b"), name("empty"), name("a")}, nil}}
	// Two credentials restrict the same tenant, so that they would share entries in the result cache.
	for i, tenants := range [][]string{{name("a")}, {name("a")}, {name("a"), name("b")}} {
		token, only := name(fmt.Sprint("part", i)), scopeRestrictions[(seed+uint64(i))%uint64(len(scopeRestrictions))]
		s.cases = append(s.cases, scopeCase{token, token, tenants, parseSelector(t, only)})
		s.credentials += fmt.Sprintf("- {name: %s, tenants: ['*'], may: [read], only: '%s', secrets: "+
			"[{token_sha256: %s}]}\n", token, only, auth.HashToken(token))
	}
	return s
}

// visible returns the labels with which the scope must show a stored series.
func (c scopeCase) visible(tenantID string, stored labels.Labels) (_ labels.Labels, shown bool) {
	hides := func(m *labels.Matcher) bool { return !m.Matches(stored.Get(m.Name)) }
	if !slices.Contains(c.tenants, tenantID) || slices.ContainsFunc(c.only, hides) {
		return stored, false
	}
	if len(c.tenants) == 1 {
		return stored, true
	}
	return labels.NewBuilder(stored).Set(tenant.Label, tenantID).
		Set("original___tenant_id__", stored.Get(tenant.Label)).
		Set("original_original___tenant_id__", stored.Get("original___tenant_id__")).Labels(), true
}

// write stores half an hour of samples before "end" in all tenants, and one exemplar per series.
func (s *scopeScenario) write(n *node, end time.Time) {
	requests := map[string][]prompb.TimeSeries{}
	for id, all := range s.stored {
		for i, lset := range all {
			var series prompb.TimeSeries
			for step := range 30 {
				at, value := end.Add(time.Duration(step-29)*time.Minute).UnixMilli(), int64(step*(i+len(id)))
				if strings.HasSuffix(id, "-b") {
					value += 1000
				}
				if lset.Get("__name__") == "h" {
					series.Histograms = append(series.Histograms,
						prompb.FromIntHistogram(at, tsdbutil.GenerateTestHistogram(value)))
					series.Histograms[step].Sum = float64(value)
				} else {
					series.Samples = append(series.Samples, prompb.Sample{Timestamp: at, Value: float64(value)})
				}
			}
			series.Exemplars = []prompb.Exemplar{{
				Labels: []prompb.Label{{Name: "trace_id", Value: id}}, Value: float64(i), Timestamp: end.UnixMilli(),
			}}

			series.Labels = prompb.FromLabels(lset, nil)
			requests[id] = append(requests[id], series)
			for _, c := range s.cases {
				if visible, shown := c.visible(id, lset); shown {
					series.Labels = prompb.FromLabels(visible, nil)
					requests[c.reference] = append(requests[c.reference], series)
				}
			}
		}
	}
	for id, series := range requests {
		n.write(id, &prompb.WriteRequest{Timeseries: series})
	}
}

func (n *node) write(tenantID string, request *prompb.WriteRequest) {
	n.t.Helper()
	body, err := request.Marshal()
	require.NoError(n.t, err)
	res := n.do("POST", "/api/v1/push", bytes.NewReader(snappy.Encode(nil, body)), tenant.HeaderName, tenantID,
		"Content-Type", "application/x-protobuf", "Content-Encoding", "snappy")
	require.Less(n.t, res.status, 300, res.body)
}

// deleteSeries deletes the samples in [from, to] of the series that match in the tenant a, and the
// same samples in the reference tenants.
func (s *scopeScenario) deleteSeries(n *node, matchers string, from, to time.Time) {
	owner := fmt.Sprintf("s%d-a", s.seed)
	selectors := map[string]string{owner: matchers}
	for _, c := range s.cases {
		if selectors[c.reference] = matchers; len(c.tenants) > 1 {
			selectors[c.reference] += fmt.Sprintf(",__tenant_id__=%q", owner)
		}
	}
	for id, selector := range selectors {
		form := url.Values{"match[]": {"{" + selector + "}"}, "start": {unixText(from)}, "end": {unixText(to)}}
		res := n.do("POST", "/api/v1/admin/tsdb/delete_series?"+form.Encode(), nil, tenant.HeaderName, id)
		require.Less(n.t, res.status, 300, res.body)
	}
}

func unixText(t time.Time) string { return fmt.Sprint(t.Unix()) }

// scopeReader sends read requests with one token and one tenant header.
type scopeReader struct {
	n             *node
	token, header string
}

func (r scopeReader) do(method, path string, body io.Reader) response {
	r.n.t.Helper()
	return r.n.do(method, path, body, "Authorization", "Bearer "+r.token, tenant.HeaderName, r.header)
}

// get returns the status and the body of a response. It sorts results whose order is unspecified.
func (r scopeReader) get(path string, form url.Values) string {
	r.n.t.Helper()
	if strings.HasSuffix(path, "/federate") { // Federation rejects a time range.
		form = url.Values{"match[]": form["match[]"]}
	}
	res := r.do("GET", path+"?"+form.Encode(), nil)
	if res.status == http.StatusUnprocessableEntity { // The error quotes an arbitrary pair of series.
		return "422"
	}
	require.Equal(r.n.t, http.StatusOK, res.status, "%s %v: %s", path, form, res.body)

	var list []json.RawMessage
	var err error
	switch strings.TrimPrefix(path, "/api/v1/") {
	case "query", "query_range":
		var infos, warnings []json.RawMessage
		err = json.Unmarshal([]byte(res.body),
			&struct{ Data, Infos, Warnings any }{&struct{ Result any }{&list}, &infos, &warnings})
		list = slices.Concat(list, infos, warnings)
	case "series":
		err = json.Unmarshal([]byte(res.body), &struct{ Data any }{&list})
	default:
		return res.body
	}
	require.NoError(r.n.t, err)
	slices.SortFunc(list, func(a, b json.RawMessage) int { return bytes.Compare(a, b) })
	return fmt.Sprintf("%s", list)
}

// remoteRead returns the series of a remote read as text. Streamed series keep their order.
func (r scopeReader) remoteRead(selector string, from, to time.Time, kind prompb.ReadRequest_ResponseType) string {
	t := r.n.t
	query, err := remote.ToQuery(from.UnixMilli(), to.UnixMilli(), parseSelector(t, selector), nil)
	require.NoError(t, err)
	request, err := (&prompb.ReadRequest{
		Queries: []*prompb.Query{query}, AcceptedResponseTypes: []prompb.ReadRequest_ResponseType{kind},
	}).Marshal()
	require.NoError(t, err)
	res := r.do("POST", "/api/v1/read", bytes.NewReader(snappy.Encode(nil, request)))
	require.Equal(t, http.StatusOK, res.status, res.body)

	var lines []string
	if kind == prompb.ReadRequest_SAMPLES {
		var response prompb.ReadResponse
		raw, err := snappy.Decode(nil, []byte(res.body))
		require.NoError(t, errors.Join(err, response.Unmarshal(raw)))
		for _, series := range response.Results[0].Timeseries {
			lines = append(lines, series.String())
		}
		slices.Sort(lines)
		return strings.Join(lines, "\n")
	}

	frames := remote.NewChunkedReader(strings.NewReader(res.body), 1<<20, nil)
	set := remote.NewChunkedSeriesSet(frames, http.NoBody, from.UnixMilli(), to.UnixMilli(), func(error) {})
	for set.Next() {
		lines = append(lines, set.At().Labels().String())
		it := set.At().Iterator(nil)
		for typ := it.Next(); typ != chunkenc.ValNone; typ = it.Next() {
			if typ == chunkenc.ValFloat {
				lines = append(lines, fmt.Sprint(it.At()))
			} else {
				lines = append(lines, fmt.Sprint(it.AtFloatHistogram(nil)))
			}
		}
		require.NoError(t, it.Err())
	}
	require.NoError(t, set.Err())
	return strings.Join(lines, "\n")
}

// compare sends random requests for each read path to each scope and to its reference tenant.
func (s *scopeScenario) compare(t *testing.T, n *node, old, now time.Time) {
	t.Helper()
	same := func(name string, read func(scopeReader) string) {
		for _, c := range s.cases {
			require.Equal(t, read(scopeReader{n, "root", c.reference}),
				read(scopeReader{n, c.token, strings.Join(c.tenants, "|")}),
				"seed %d, tenants %v, only %v: %s", s.seed, c.tenants, c.only, name)
		}
	}
	pick := func(values []string) string { return values[s.rng.IntN(len(values))] }

	for _, selector := range append([]string{""}, s.selectors...) {
		from := []time.Time{old, now}[s.rng.IntN(2)].Add(-40 * time.Minute)
		to := []time.Time{from.Add(40 * time.Minute), now}[s.rng.IntN(2)]
		sameGet := func(path string, pairs ...string) {
			form := url.Values{
				"start": {unixText(from)}, "end": {unixText(to)}, "time": {unixText(to)}, "step": {"180"},
			}
			for pair := range slices.Chunk(pairs, 2) {
				if pair[1] != "" {
					form.Add(pair[0], pair[1])
				}
			}
			same(fmt.Sprint(path, form), func(r scopeReader) string { return r.get(path, form) })
		}

		names := []string{pick(scopeLabelNames)}
		if selector == "" {
			names = scopeLabelNames
			sameGet("/api/v1/query", "query", `info(m{__tenant_id__!~".*-b"})`)
		}
		for _, name := range names {
			sameGet("/api/v1/label/"+name+"/values", "match[]", selector)
			sameGet("/api/v1/search/label_values", "match[]", selector, "label", name)
		}
		sameGet("/api/v1/labels", "match[]", selector)
		sameGet("/api/v1/search/label_names", "match[]", selector, "search[]", "e")
		sameGet("/api/v1/search/metric_names", "match[]", selector)
		if selector == "" {
			continue
		}

		expr := fmt.Sprintf(pick(scopeExpressions), selector)
		sameGet("/api/v1/query", "query", expr)
		sameGet("/api/v1/query", "query", selector+"[14h]")
		sameGet("/api/v1/query_range", "query", expr)
		sameGet("/api/v1/query_range", "query", expr) // The second request uses the result cache.
		sameGet("/api/v1/query_range", "query", "count by (team) ("+selector+")")
		sameGet("/api/v1/query_exemplars", "query", selector+" or "+pick(scopeSelectors))
		sameGet("/api/v1/series", "match[]", selector, "match[]", pick([]string{"", pick(scopeSelectors)}))
		sameGet("/federate", "match[]", selector, "match[]", pick(scopeSelectors))
		for _, kind := range []prompb.ReadRequest_ResponseType{
			prompb.ReadRequest_SAMPLES, prompb.ReadRequest_STREAMED_XOR_CHUNKS,
		} {
			same(fmt.Sprint(kind, selector),
				func(r scopeReader) string { return r.remoteRead(selector, from, to, kind) })
		}
	}
}

// scopeFlags returns the flags for a server that knows the token "root" and the given credentials.
func scopeFlags(t *testing.T, credentials string) []string {
	t.Helper()
	file := fmt.Sprintf("credentials:\n- {name: root, tenants: ['*'], may: [read, write, rules, admin, operate], "+
		"secrets: [{token_sha256: %s}]}\n%s", auth.HashToken("root"), credentials)
	return []string{
		"-auth.credentials-file=" + writeFile(t, file), "-log.level=warn",
		"-querier.enable-promql-experimental-functions",
		// Deleted series stay in label lists until their block is rewritten, which happens at a different
		// time in each tenant.
		"-compactor.interval=0",
	}
}

// run writes samples to blocks and to the head, deletes some of both, and compares the reads.
func (s *scopeScenario) run(t *testing.T, querier *node, ingesters ...*node) {
	t.Helper()
	for _, n := range append([]*node{querier}, ingesters...) {
		n.token = "root"
	}
	now := time.Now().Truncate(time.Second)
	old := now.Add(-13 * time.Hour)
	s.write(ingesters[0], old)
	for _, n := range ingesters {
		require.Equal(t, http.StatusOK, n.do("POST", "/ingester/flush?wait=true", nil).status)
	}
	s.write(ingesters[0], now)
	s.deleteSeries(querier, `job="j0",team="y"`, old.Add(-time.Hour), now)
	s.deleteSeries(querier, `job="j1"`, old.Add(-10*time.Minute), now.Add(-10*time.Minute))

	joined := scopeReader{querier, "root", strings.Join(s.cases[0].tenants, "|")}
	poll.Until(t, func() bool {
		body := joined.do("GET", "/api/v1/query?stats=storage&query=count(m)&time="+unixText(old), nil).body
		return strings.Contains(body, `"value"`) && !strings.Contains(body, `"blocks":0`)
	}, 30*time.Second, 10*time.Millisecond, "the old samples must be read from blocks")
	s.compare(t, querier, old, now)
}

func TestScopeEqualsReferenceTenant(t *testing.T) {
	for seed := range testseed.Each(t, 2) {
		s := newScopeScenario(t, seed)
		n := startNode(t, testConfig(t.TempDir(), scopeFlags(t, s.credentials)...))
		s.run(t, n, n)
		require.Regexp(t, `duramen_querier_range_steps_total\{source="cache"\} [1-9]`, n.do("GET", "/metrics", nil).body)
		n.stop()
	}
}

// The dedicated querier reads ingesters and store-gateways over gRPC.
func TestScopeEqualsReferenceTenantInCluster(t *testing.T) {
	if testing.Short() {
		t.Skip("takes several CPU-seconds")
	}

	runScopeInCluster(t)
}

func TestScopeEqualsReferenceTenantWithSplitQueries(t *testing.T) {
	if testing.Short() {
		t.Skip("takes several CPU-seconds")
	}

	for _, share := range []string{"0", "0.05"} {
		t.Run("result cache share "+share, func(t *testing.T) {
			querier := runScopeInCluster(t, "-querier.split-series=1", "-querier.result-cache-share="+share)
			metrics := querier.do("GET", "/metrics", nil).body
			require.Regexp(t, `duramen_querier_pieces_total\{outcome="remote"\} [1-9]`, metrics)
			require.Contains(t, metrics, `duramen_querier_pieces_total{outcome="failed"} 0`)
		})
	}
}

// runScopeInCluster returns the querier that received the requests.
func runScopeInCluster(t *testing.T, args ...string) *node {
	t.Helper()
	s, c := newScopeScenario(t, testseed.New(t)), newCluster(t)
	s.selectors = nil
	for i := range testseed.Every(3, s.seed, len(scopeSelectors)) { // Requests take longer in a cluster.
		s.selectors = append(s.selectors, scopeSelectors[i])
	}
	flags := append(scopeFlags(t, s.credentials), "-memberlist.encryption-keys="+strings.Repeat("A", 43)+"=")
	flags = append(flags, args...)
	var ingesters []*node
	for _, zone := range []string{"a", "b", "c"} {
		ingesters = append(ingesters, c.start("node-"+zone+"-0", zone, roleAll, flags...))
	}
	querier := c.start("querier-0", "a", roleQuerier, flags...)
	c.waitActive()
	s.run(t, querier, ingesters...)
	return querier
}
