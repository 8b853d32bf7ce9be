package stored

import (
	"encoding/json"
	"flag"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/poll"
)

var (
	recordBin  = flag.String("stored.bin", "", "Directory with the binaries whose data TestRecord stores.")
	recordName = flag.String("stored.name", "", "Commit of these binaries.")
)

const (
	recentTenant  = "recent"
	historyTenant = "history"
	importTenant  = "imported"
	copiedTenant  = "copied"
	deletedTenant = "deleted"

	minute = int64(time.Minute / time.Millisecond)
	week   = 7 * 24 * 60 * minute
)

// TestRecord adds the fixtures of one build to testdata.
func TestRecord(t *testing.T) {
	if *recordBin == "" {
		t.Skip("needs -stored.bin")
	}
	t.Run("single", func(t *testing.T) { record(t, *recordName+"-single", "data") })
	t.Run("cluster", func(t *testing.T) { record(t, *recordName+"-cluster", "a", "b", "c") })
}

func record(t *testing.T, name string, nodes ...string) {
	target := filepath.Join("testdata", name)
	require.NoDirExists(t, target, "a fixture must never change")
	binary := filepath.Join(*recordBin, "duramen")
	help, _ := exec.CommandContext(t.Context(), binary, "-help").CombinedOutput()
	all, _ := exec.CommandContext(t.Context(), binary, "-help-all").CombinedOutput()
	supported := func(flags ...string) []string {
		return slices.DeleteFunc(flags, func(f string) bool {
			flagName, _, _ := strings.Cut(f, "=")
			return !strings.Contains(string(help)+string(all), flagName)
		})
	}

	f := fixture{Nodes: nodes, Limits: supported("-limits.retention-by-selector=[{match: expired, keep: 7d}]",
		"-limits.pack-blocks-after=7d", "-manifest.tenant-deletion-grace-period=876000h")}
	w := &writer{t: t, dir: t.TempDir(), now: client.Now() / minute * minute}
	w.nodes = start(t, binary, w.dir, nodes, slices.Concat(f.Limits, supported("-own-metrics.enabled=false",
		"-server.enable-admin-api=true", "-querier.enable-admin-api=true", "-compactor.shard-series=3",
		"-limits.retention-grace-period=0s", "-manifest.reconcile-interval=1m"))...)

	w.writeHistory()
	w.writeRecent()
	w.writeDefinitions()
	if len(nodes) == 1 && len(supported("-limits.pack-blocks-after")) > 0 {
		w.useTools()
	}
	for _, r := range w.requests {
		f.Responses = append(f.Responses, w.settled(r))
	}
	stop(t, w.nodes)

	require.NoError(t, os.MkdirAll(target, 0o755))
	run(t, "tar", "-czf", filepath.Join(target, archiveName), "--owner=0", "--group=0", "-C", w.dir, ".")
	text, err := json.MarshalIndent(f, "", "\t")
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(target, responsesName), append(text, '\n'), 0o644))
}

// writer stores data through the APIs that a build has, and collects the requests that read it back.
type writer struct {
	t        *testing.T
	dir      string
	now      int64
	nodes    []*process.Process
	requests []request
}

// request is a GET request whose recorded response must contain a text a number of times.
type request struct {
	tenant, path, text string
	count              int
}

func (w *writer) expect(tenant, path, text string, count int) {
	w.requests = append(w.requests, request{tenant, path, text, count})
}

// expectSamples reads the day of samples before end, of which count must exist.
func (w *writer) expectSamples(tenant, selector string, end int64, count int) {
	form := url.Values{"query": {selector + "[1d]"}, "time": {fmt.Sprint(end / 1000)}}
	w.expect(tenant, "/prometheus/api/v1/query?"+form.Encode(), "[1", count) // Each timestamp starts with 1.
}

// settled waits for the expected response, so that no fixture records an empty result.
func (w *writer) settled(r request) (got response) {
	defer func() {
		if w.t.Failed() {
			w.t.Logf("last response: %+v", got)
		}
	}()
	poll.Until(w.t, func() bool {
		got = fetch(w.t, w.nodes[0].URL, r.tenant, r.path)
		return got.Status < http.StatusInternalServerError && strings.Count(got.Body, r.text) == r.count
	}, 30*time.Second, 100*time.Millisecond)
	return got
}

// postTo sends a request, and repeats it after a temporary error. It returns false if the build lacks the route.
func (w *writer) postTo(p *process.Process, tenant, path, body string) bool {
	c := client.Duramen(p.URL, tenant)
	defer c.CloseIdle()
	var res client.Response
	poll.Until(w.t, func() bool {
		var err error
		res, err = c.Post(w.t.Context(), path, body)
		require.NoError(w.t, err)
		return !res.Retryable()
	}, time.Minute, 100*time.Millisecond, path)
	missing := res.Status == http.StatusNotFound || res.Status == http.StatusMethodNotAllowed
	require.True(w.t, res.OK() || missing, "%s: %d %s", path, res.Status, res.Body)
	return !missing
}

func (w *writer) post(tenant, path, body string) bool {
	return w.postTo(w.nodes[0], tenant, path, body)
}

func (w *writer) flush() {
	for _, p := range w.nodes {
		require.True(w.t, w.postTo(p, "", "/ingester/flush?wait=true", ""))
	}
}

// compact runs the compactor of each node, because early builds do not forward the request to the tenant's owner.
func (w *writer) compact(tenant string) {
	done := false
	for _, p := range w.nodes {
		c := client.Duramen(p.URL, "")
		res, err := c.Post(w.t.Context(), "/compactor/run?wait=true&tenant="+tenant)
		c.CloseIdle()
		require.NoError(w.t, err)
		done = done || res.OK()
	}
	require.True(w.t, done)
}

// push writes a series with one sample for each number of minutes before end. The metric "latency" has histograms.
func (w *writer) push(tenant string, lset labels.Labels, end int64, minutes ...int64) {
	series := prompb.TimeSeries{Labels: prompb.FromLabels(lset, nil)}
	name := lset.Get(labels.MetricName)
	for _, m := range minutes {
		at, v := end-m*minute, float64(1000-m)+0.25
		if name != "latency" {
			series.Samples = append(series.Samples, prompb.Sample{Timestamp: at, Value: v})
			continue
		}
		series.Histograms = append(series.Histograms, prompb.FromFloatHistogram(at, &histogram.FloatHistogram{
			Count: v, Sum: 2 * v,
			PositiveSpans: []histogram.Span{{Offset: 3, Length: 1}}, PositiveBuckets: []float64{v},
		}))
	}
	body, err := (&prompb.WriteRequest{
		Timeseries: []prompb.TimeSeries{series},
		Metadata:   []prompb.MetricMetadata{{Type: prompb.MetricMetadata_GAUGE, MetricFamilyName: name, Help: "Text."}},
	}).Marshal()
	require.NoError(w.t, err)

	c := client.Duramen(w.nodes[0].URL, tenant)
	defer c.CloseIdle()
	poll.Until(w.t, func() bool {
		res, err := c.Push(w.t.Context(), client.V1, body)
		require.NoError(w.t, err)
		require.True(w.t, res.OK() || res.Retryable(), res.Body)
		return res.OK()
	}, time.Minute, 100*time.Millisecond)
}

func metric(name string, pairs ...string) labels.Labels {
	return labels.FromStrings(append(pairs, labels.MetricName, name)...)
}

// writeHistory writes samples that are old enough for compaction, shards, packing, rollups and retention.
func (w *writer) writeHistory() {
	end := (w.now/week-3)*week + 20*60*minute
	for _, minutes := range [][]int64{{400, 390, 380}, {170, 160, 10}} {
		for i := range 6 {
			w.push(historyTenant, metric("orders", "shop", fmt.Sprint(i)), end, minutes...)
		}
		w.push(historyTenant, metric("latency"), end, minutes...)
		w.push(historyTenant, metric("expired"), end, minutes...)
		w.flush()
	}
	w.compact(historyTenant)
	w.expectSamples(historyTenant, "orders", end, 36)
	w.expectSamples(historyTenant, "latency", end, 6)
	w.expect(historyTenant, fmt.Sprintf("/prometheus/api/v1/query?query=count_over_time(orders[2w])&time=%d",
		(end+week)/1000), `"6"`, 6)
}

// writeRecent leaves samples in blocks, in the WAL and in the out-of-order log, with deletions in each.
func (w *writer) writeRecent() {
	write := func(minutes ...int64) {
		for _, name := range []string{"orders", "latency", "secret"} {
			w.push(recentTenant, metric(name), w.now, minutes...)
		}
	}
	remove := func(from, to int64) {
		require.True(w.t, w.post(recentTenant, fmt.Sprintf(
			"/prometheus/api/v1/admin/tsdb/delete_series?match[]=secret&start=%d&end=%d",
			(w.now-from*minute)/1000, (w.now-to*minute)/1000), ""))
	}
	write(300)
	write(200)
	write(100, 40)
	write(60)
	w.flush()
	remove(250, 150)
	write(20, 10, 1)
	write(50, 15)
	remove(55, 12)
	w.expectSamples(recentTenant, "orders", w.now, 10)
	w.expectSamples(recentTenant, "latency", w.now, 10)
	w.expectSamples(recentTenant, "secret", w.now, 5)

	if w.post(recentTenant, "/metrics/job/backup", "backup_bytes 15\n") {
		form := url.Values{"query": {"max(last_over_time(backup_bytes[10m]))"}, "time": {fmt.Sprint(w.now/1000 + 300)}}
		w.expect(recentTenant, "/prometheus/api/v1/query?"+form.Encode(), `"15"`, 1)
		w.expect(recentTenant, "/prometheus/api/v1/metadata?metric=orders", "Text.", 1)
		// Builds with the Pushgateway API also deduplicate HA pairs.
		w.push(recentTenant, metric("paired", "cluster", "eu", "__replica__", "a"), w.now, 1)
		w.expectSamples(recentTenant, "paired", w.now, 1)
	}
}

// writeDefinitions stores rules, an Alertmanager configuration and a silence.
func (w *writer) writeDefinitions() {
	const rules = "/prometheus/config/v1/rules"
	const group = "name: g\nrules:\n- {record: one, expr: vector(1)}\n- {alert: A, expr: never}\n"
	if w.post(recentTenant, rules+"/main", group) {
		w.expect(recentTenant, rules, "vector(1)", 1)
	}
	if w.post(recentTenant, "/api/v1/alerts", `alertmanager_config: "{route: {receiver: r}, receivers: [{name: r}]}"`) {
		w.expect(recentTenant, "/api/v1/alerts", "receiver: r", 1)
		require.True(w.t, w.post(recentTenant, "/alertmanager/api/v2/silences", `{"comment": "kept", "createdBy": "c",
			"matchers": [{"name": "a", "value": "b", "isRegex": false}],
			"startsAt": "2020-01-01T00:00:00Z", "endsAt": "2200-01-01T00:00:00Z"}`))
		w.expect(recentTenant, "/alertmanager/api/v2/silences", "kept", 1)
	}
}
