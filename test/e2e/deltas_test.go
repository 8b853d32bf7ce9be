package e2e

import (
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/histogram"
	writev2 "github.com/prometheus/prometheus/prompb/io/prometheus/write/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/cluster"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/poll"
	"github.com/duramendb/duramen/test/testseed"
)

// deltaPoint holds the events that one source counted in the interval (start, end]. The times are
// in milliseconds since the Unix epoch.
//
// A point becomes one sample of the sum "jobs" and one of the native histogram "job_size", both with
// the label "source". The value of the sum is count(). The histogram has schema 0 and the sum sum().
type deltaPoint struct {
	source     string
	start, end int64
	buckets    [3]int64 // events in (0.5, 1], (1, 2] and (2, 4]
}

func (p deltaPoint) count() int64 { return p.buckets[0] + p.buckets[1] + p.buckets[2] }
func (p deltaPoint) sum() float64 { return float64(p.buckets[0] + 2*p.buckets[1] + 4*p.buckets[2]) }

// sendDeltasByRemoteWrite sends points in one request, and fails the test unless all are accepted.
func sendDeltasByRemoteWrite(t *testing.T, c *client.Client, points []deltaPoint) {
	t.Helper()
	symbols := writev2.NewSymbolTable()
	var req writev2.Request
	for _, p := range points {
		refs := func(name string) []uint32 {
			return []uint32{
				symbols.Symbolize("__name__"), symbols.Symbolize(name),
				symbols.Symbolize("source"), symbols.Symbolize(p.source),
			}
		}
		h := writev2.FromIntHistogram(p.start, p.end, &histogram.Histogram{
			CounterResetHint: histogram.GaugeType, // as set by Prometheus' OTLP converter
			Count:            uint64(p.count()), Sum: p.sum(), PositiveSpans: []histogram.Span{{Length: 3}},
			PositiveBuckets: []int64{p.buckets[0], p.buckets[1] - p.buckets[0], p.buckets[2] - p.buckets[1]},
		})
		sample := writev2.Sample{StartTimestamp: p.start, Timestamp: p.end, Value: float64(p.count())}
		req.Timeseries = append(req.Timeseries,
			writev2.TimeSeries{LabelsRefs: refs("jobs"), Samples: []writev2.Sample{sample}},
			writev2.TimeSeries{LabelsRefs: refs("job_size"), Histograms: []writev2.Histogram{h}})
	}
	req.Symbols = symbols.Symbols()
	raw, err := req.Marshal()
	require.NoError(t, err)
	res, err := c.Push(t.Context(), client.V2, raw)
	require.NoError(t, err)
	require.Less(t, res.Status, 300, res.Body)
}

// sendDeltasByOTLP sends the points as OTLP JSON, to the path that Prometheus serves.
func sendDeltasByOTLP(t *testing.T, c *client.Client, points []deltaPoint) {
	t.Helper()
	var sums, histograms []string
	for _, p := range points {
		common := fmt.Sprintf(`"attributes":[{"key":"source","value":{"stringValue":%q}}],`+
			`"startTimeUnixNano":"%d","timeUnixNano":"%d"`, p.source, p.start*1e6, p.end*1e6)
		sums = append(sums, fmt.Sprintf(`{%s,"asInt":"%d"}`, common, p.count()))
		histograms = append(histograms, fmt.Sprintf(
			`{%s,"count":"%d","sum":%g,"positive":{"offset":-1,"bucketCounts":["%d","%d","%d"]}}`,
			common, p.count(), p.sum(), p.buckets[0], p.buckets[1], p.buckets[2]))
	}
	body := fmt.Sprintf(`{"resourceMetrics":[{"scopeMetrics":[{"metrics":[
		{"name":"jobs","sum":{"aggregationTemporality":1,"dataPoints":[%s]}},
		{"name":"job_size","exponentialHistogram":{"aggregationTemporality":1,"dataPoints":[%s]}}]}]}]}`,
		strings.Join(sums, ","), strings.Join(histograms, ","))

	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, c.BaseURL+"/api/v1/otlp/v1/metrics",
		strings.NewReader(body))
	require.NoError(t, err)
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set("X-Scope-OrgID", c.Tenant)
	res, err := c.HTTP.Do(req)
	require.NoError(t, err)
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	require.NoError(t, err)
	require.Equal(t, http.StatusOK, res.StatusCode, string(text))
	require.NotContains(t, string(text), "rejectedDataPoints")
}

// TestDeltasWithStartTimestamps sends deltas without a label to a three-zone cluster through all distributors,
// with repeated and late requests. Queries must return the results of a Prometheus that received each delta
// once and in order: from the head, from the bucket and after a compaction.
func TestDeltasWithStartTimestamps(t *testing.T) {
	t.Parallel()
	send := sendDeltasByRemoteWrite
	// The data is old, so that queries read uploaded blocks from the bucket and a compaction is due.
	begin := time.Now().UTC().Truncate(24 * time.Hour).Add(-71 * time.Hour)
	random := rand.New(rand.NewPCG(testseed.Value(), 0))
	var requests [][]deltaPoint
	for minute := range int64(50) {
		start := begin.UnixMilli() + minute*60_000
		requests = append(requests, []deltaPoint{
			{"steady", start, start + 60_000, [3]int64{10, 20, 30}},
			{"random", start, start + 60_000, [3]int64{random.Int64N(9), random.Int64N(9), 1 + random.Int64N(9)}},
		})
	}

	prom := client.Prometheus(processtest.Prometheus(t, t.TempDir(), "{}", "--web.enable-otlp-receiver",
		"--enable-feature=st-storage,use-start-timestamps,otlp-native-delta-ingestion").URL)
	defer prom.CloseIdle()
	for _, points := range requests {
		sendDeltasByOTLP(t, prom, points) // Prometheus' remote write receiver drops start timestamps.
	}
	const increase = `increase(jobs{source="steady"}[10m])`
	require.InDelta(t, 600, deltaRange(t, prom, increase, begin)[0].Values[20].V, 1e-9)

	// Unlike rate, resets adds no annotation for these metrics, so its results can be cached.
	const resets = "resets(jobs[10m])"
	c := startDeltaCluster(t)
	requireSameResults := func(when string) {
		t.Helper()
		for _, expr := range []string{
			"increase(jobs[10m])", "rate(jobs[3m])", "sum(irate(jobs[5m]))", "increase(job_size[10m])",
			"rate(job_size[3m])", "histogram_count(rate(job_size[5m]))", resets,
		} {
			want := deltaRange(t, prom, expr, begin)
			for _, node := range c.deltas {
				require.Equal(t, want, deltaRange(t, node, expr, begin), "%s: %s", when, expr)
			}
		}
	}

	// The other tenant's TSDB is open before the limit changes, and must stay unaffected.
	sendDeltasByRemoteWrite(t, c.plain, slices.Concat(requests...))
	c.setLimit(true)
	var late [][]deltaPoint
	for i, points := range requests {
		if i > 0 && random.IntN(3) == 0 {
			late = append(late, points)
			continue
		}
		send(t, c.deltas[i%3], points)
		if random.IntN(3) == 0 {
			send(t, c.deltas[(i+1)%3], points)
		}
		if i == 0 || i == len(requests)/2 {
			c.post(c.deltas[0], "/ingester/flush?tenant=deltas&wait=true") // The replicas get different chunks.
		}
	}
	for i, points := range slices.Backward(late) {
		send(t, c.deltas[i%3], points)
		send(t, c.deltas[(i+1)%3], points)
	}
	requireSameResults("before the flush")

	for _, node := range c.deltas {
		c.post(node, "/ingester/flush?tenant=deltas&wait=true")
	}
	requireSameResults("after the flush")
	require.Zero(t, c.cachedSteps())
	poll.Until(t, func() bool {
		require.NotEqual(t, deltaRange(t, prom, resets, begin), deltaRange(t, c.plain, resets, begin))
		return c.cachedSteps() > 0
	}, 20*time.Second, 50*time.Millisecond, "the other tenant must use the result cache")

	// Compaction must keep start timestamps while the limit is disabled, and queries must still use them.
	c.setLimit(false)
	poll.Until(t, func() bool {
		var status struct{ Blocks int }
		body := c.post(c.deltas[0], "/compactor/run?tenant=deltas&wait=true")
		require.NoError(t, json.Unmarshal([]byte(body), &status))
		return status.Blocks == 1
	}, 20*time.Second, 100*time.Millisecond, "the blocks must be compacted")
	requireSameResults("without the limit")
	c.setLimit(true)
	requireSameResults("after the compaction")
}

// TestOverlappingDeltas sends deltas to a cluster with default limits. Every third delta has the start of its
// predecessor. Some requests are late or repeated.
func TestOverlappingDeltas(t *testing.T) {
	t.Parallel()
	begin := time.Now().UTC().Truncate(24 * time.Hour).Add(-71 * time.Hour)
	random := rand.New(rand.NewPCG(testseed.Value(), 0))
	var points []deltaPoint
	for i := range int64(100) {
		start := begin.UnixMilli() + (i-i%3/2)*30_000
		end := begin.UnixMilli() + i*30_000 + 45_000 + random.Int64N(1000)
		points = append(points, deltaPoint{"s", start, end, [3]int64{random.Int64N(9), random.Int64N(9), 1}})
	}
	c := startDeltaCluster(t)
	for i, n := range append(random.Perm(len(points)), 3, 50, 99) {
		sendDeltasByOTLP(t, c.deltas[i%3], points[n:n+1])
	}

	requireSums := func(when string) {
		for _, expr := range []string{
			"increase(jobs[10m])", "rate(jobs[10m]) * 600", "histogram_count(increase(job_size[10m]))",
		} {
			for _, node := range c.deltas {
				got := deltaRange(t, node, expr, begin)[0]
				require.Equal(t, map[string]string{"source": "s"}, got.Metric)
				for _, step := range got.Values {
					var want int64
					for _, p := range points {
						if step.T-600_000 < p.end && p.end <= step.T {
							want += p.count()
						}
					}
					require.InDelta(t, want, step.V, 1e-9, "%s: %s at %d", when, expr, step.T)
				}
			}
		}
	}
	requireSums("before the flush")
	for _, node := range c.deltas {
		c.post(node, "/ingester/flush?tenant=deltas&wait=true")
	}
	requireSums("after the flush")
	c.post(c.deltas[0], "/compactor/run?tenant=deltas&wait=true")
	requireSums("after the compaction")
}

// deltaRange evaluates expr once per minute for the hour after begin. It ignores warnings, because
// rate warns about gauge histograms.
func deltaRange(t *testing.T, c *client.Client, expr string, begin time.Time) []client.Series {
	t.Helper()
	params := url.Values{
		"query": {expr}, "step": {"60"},
		"start": {fmt.Sprint(begin.Unix())}, "end": {fmt.Sprint(begin.Add(time.Hour).Unix())},
	}
	var data struct{ Result []client.Series }
	c.OnWarning = func(string) {}
	require.NoError(t, c.GetAPI(t.Context(), "/api/v1/query_range?"+params.Encode(), &data))
	require.NotEmpty(t, data.Result, expr)
	client.Sort(data.Result)
	return data.Result
}

// deltaCluster is a cluster with one node in each of three zones.
type deltaCluster struct {
	t         *testing.T
	overrides string           // path of the overrides file
	deltas    []*client.Client // clients of the tenant "deltas", one per node
	plain     *client.Client   // client of a tenant without start timestamps, for the first node
}

func startDeltaCluster(t *testing.T) *deltaCluster {
	t.Helper()
	c := &deltaCluster{t: t, overrides: filepath.Join(t.TempDir(), "overrides.yaml")}
	c.setLimit(false)
	cfg := cluster.Config{Binary: duramenBinary, Dir: t.TempDir(), Args: []string{
		"-limits.overrides-file=" + c.overrides, "-limits.reload-period=100ms", "-compactor.interval=0",
	}}
	for _, zone := range []string{"a", "b", "c"} {
		cfg.Members = append(cfg.Members, cluster.Member{Name: "node-" + zone + "-0", Target: "all", Zone: zone})
	}
	nodes, err := cluster.New(cfg)
	require.NoError(t, err)
	t.Cleanup(func() {
		nodes.Close()
		require.Empty(t, nodes.FaultsInLogs())
	})
	require.NoError(t, nodes.Start(t.Context(), nodes.Nodes...))

	for _, n := range nodes.Nodes {
		c.deltas = append(c.deltas, client.Duramen(n.URL(), "deltas"))
		t.Cleanup(c.deltas[len(c.deltas)-1].CloseIdle)
	}
	c.plain = client.Duramen(nodes.Nodes[0].URL(), "plain")
	t.Cleanup(c.plain.CloseIdle)
	return c
}

// setLimit sets start_timestamps for the tenant "deltas", and waits until all nodes have loaded it.
func (c *deltaCluster) setLimit(enabled bool) {
	c.t.Helper()
	text := fmt.Appendf(nil, "overrides: {deltas: {start_timestamps: %t}}", enabled)
	require.NoError(c.t, os.WriteFile(c.overrides+".new", text, 0o600))
	require.NoError(c.t, os.Rename(c.overrides+".new", c.overrides))
	for _, node := range c.deltas {
		poll.Until(c.t, func() bool {
			var features map[string]map[string]bool
			err := node.GetAPI(c.t.Context(), "/api/v1/features", &features)
			return err == nil && features["tsdb"]["st_storage"] == enabled
		}, startTimeout, 20*time.Millisecond)
	}
}

// post sends a POST request that must succeed, and returns the response body.
func (c *deltaCluster) post(node *client.Client, path string) string {
	c.t.Helper()
	res, err := node.Post(c.t.Context(), path)
	require.NoError(c.t, err)
	require.Equal(c.t, http.StatusOK, res.Status, res.Body)
	return res.Body
}

// cachedSteps returns the number of steps that the first node has served from its result cache.
func (c *deltaCluster) cachedSteps() float64 {
	c.t.Helper()
	steps, err := c.plain.Metric(c.t.Context(), "duramen_querier_range_steps_total", `source="cache"`)
	if err != nil {
		require.ErrorContains(c.t, err, "no metric") // The series appears with its first increment.
	}
	return steps
}
