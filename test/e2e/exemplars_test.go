package e2e

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/http/httptest"
	"net/url"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/metadata"
	writev2 "github.com/prometheus/prometheus/prompb/io/prometheus/write/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/poll"
)

// TestExemplarsAndMetadata runs a real Prometheus that scrapes exemplars in the OpenMetrics and
// protobuf formats. Exemplars and metadata are sent to two tenants, with remote write 1.0 and 2.0.
// Both tenants must return the same results as Prometheus. Exemplars must survive a kill of the
// node.
func TestExemplarsAndMetadata(t *testing.T) {
	t.Parallel() // The test mostly waits.
	n := startNode(t, t.TempDir(), "-limits.max-exemplars-per-user=10000")
	var frozen atomic.Bool
	prom := startExemplarPrometheus(t, n.URL, startExemplarTarget(t, &frozen, "One version."),
		startExemplarTarget(t, &frozen, "Another version."))
	promClient := client.Prometheus(prom.URL)
	defer promClient.CloseIdle()
	tenants := map[string]*client.Client{"rw1": client.Duramen(n.URL, "rw1"), "rw2": client.Duramen(n.URL, "rw2")}
	for _, c := range tenants {
		defer c.CloseIdle()
	}
	poll.Until(t, func() bool {
		return strings.Count(fetchData(t, promClient, exemplarQueryPath(`{job=~".+"}`)), "trace_id") > 300
	}, startTimeout, 100*time.Millisecond)
	frozen.Store(true)

	awaitExemplars(t, promClient, tenants)
	awaitMetadata(t, promClient, tenants["rw1"])
	require.Contains(t, fetchData(t, tenants["rw1"], "/api/v1/status/tsdb"), `"name":"target_text_seconds_bucket"`)
	n.killAndRestart()
	awaitExemplars(t, promClient, tenants)
	awaitMetadata(t, promClient, tenants["rw1"])
	pushMetadataV2(t, promClient, tenants["rw2"])
	awaitMetadata(t, promClient, tenants["rw2"])
	failed, err := promClient.Metric(t.Context(), "prometheus_remote_storage_exemplars_failed_total")
	require.NoError(t, err)
	require.Zero(t, failed, "Prometheus must not count any exemplar as failed")
}

func exemplarQueryPath(query string) string {
	return "/api/v1/query_exemplars?query=" + url.QueryEscape(query)
}

// fetchData requests an API path and returns the "data" field of the response. If the request
// fails, it returns the error text instead.
func fetchData(t *testing.T, c *client.Client, path string) string {
	t.Helper()
	var data json.RawMessage
	if err := c.GetAPI(t.Context(), path, &data); err != nil {
		return c.BaseURL + ": " + err.Error()
	}
	return string(data)
}

// awaitExemplars waits until every tenant returns the same exemplars as Prometheus, byte for byte.
func awaitExemplars(t *testing.T, promClient *client.Client, tenants map[string]*client.Client) {
	t.Helper()
	for _, query := range []string{
		`{job=~".+"}`, `rate(target_text_seconds_bucket{le="0.5"}[1m])`,
		`histogram_quantile(0.9, target_native_seconds)`,
		`target_text_total / target_native_seconds`,
	} {
		for tenant, c := range tenants {
			poll.Until(t, func() bool {
				want := fetchData(t, promClient, exemplarQueryPath(query))
				return want != "[]" && want == fetchData(t, c, exemplarQueryPath(query))
			}, startTimeout, 200*time.Millisecond, "%s %s", tenant, query)
		}
	}
}

// awaitMetadata waits until the tenant returns the same metric metadata as Prometheus. The order
// within a metric family is ignored, because Prometheus does not define it.
func awaitMetadata(t *testing.T, promClient, c *client.Client) {
	t.Helper()
	var want, got map[string][]metadata.Metadata
	poll.Until(t, func() bool {
		want, got = readMetadata(t, promClient), readMetadata(t, c) // Each is nil if the request fails.
		return len(want["target_text_seconds"]) == 2 && reflect.DeepEqual(want, got)
	}, startTimeout, 200*time.Millisecond, "%s", c.Tenant)
	for _, params := range []string{"metric=target_text_seconds", "metric=nothing", "limit=2", "limit_per_metric=1"} {
		want, got := fetchData(t, promClient, "/api/v1/metadata?"+params), fetchData(t, c, "/api/v1/metadata?"+params)
		require.Equal(t, strings.Count(want, `"help"`) > 0, strings.Count(got, `"help"`) > 0, params)
	}
}

func readMetadata(t *testing.T, c *client.Client) (all map[string][]metadata.Metadata) {
	t.Helper()
	if err := c.GetAPI(t.Context(), "/api/v1/metadata", &all); err != nil {
		return nil
	}
	for _, family := range all {
		slices.SortFunc(family, func(a, b metadata.Metadata) int { return cmp.Compare(a.Help, b.Help) })
	}
	return all
}

// pushMetadataV2 reads the metadata from Prometheus and pushes it with remote write 2.0, which
// attaches metadata to every series of a metric family. The test has to do this itself: this
// version of Prometheus does not write scraped metadata to its WAL, so it sends none with remote
// write 2.0.
func pushMetadataV2(t *testing.T, promClient, c *client.Client) {
	t.Helper()
	var (
		w       writev2.Request
		symbols = writev2.NewSymbolTable()
		parts   = map[model.MetricType][]string{
			model.MetricTypeHistogram: {"", "_bucket", "_count", "_sum"},
			model.MetricTypeSummary:   {"", "_count", "_sum"},
		}
	)
	for family, all := range readMetadata(t, promClient) {
		for i, m := range all {
			suffixes := []string{""}
			if parts, ok := parts[m.Type]; ok {
				suffixes = parts
			}
			for _, s := range suffixes {
				lset := labels.FromStrings("__name__", family+s, "version", fmt.Sprint(i))
				w.Timeseries = append(w.Timeseries, writev2.TimeSeries{
					LabelsRefs: symbols.SymbolizeLabels(lset, nil),
					Samples:    []writev2.Sample{{Value: 1, Timestamp: client.Now()}},
					Metadata: writev2.Metadata{
						Type:    writev2.FromMetadataType(m.Type),
						HelpRef: symbols.Symbolize(m.Help),
						UnitRef: symbols.Symbolize(m.Unit),
					},
				})
			}
		}
	}
	w.Symbols = symbols.Symbols()
	raw, err := w.Marshal()
	require.NoError(t, err)
	resp, err := c.Push(t.Context(), client.V2, raw)
	require.NoError(t, err)
	require.True(t, resp.OK(), resp.Body)
}

func startExemplarTarget(t *testing.T, frozen *atomic.Bool, help string) *httptest.Server {
	t.Helper()
	reg := prometheus.NewRegistry()
	text := prometheus.NewHistogram(prometheus.HistogramOpts{
		Name: "target_text_seconds", Help: help, Buckets: []float64{0.1, 0.5, 1},
	})
	counter := prometheus.NewCounter(prometheus.CounterOpts{Name: "target_text_total", Help: help})
	summary := prometheus.NewSummary(prometheus.SummaryOpts{Name: "target_summary_bytes", Help: "Summary."})
	native := prometheus.NewHistogram(prometheus.HistogramOpts{
		Name:                        "target_native_seconds",
		Help:                        "Native.",
		NativeHistogramBucketFactor: 1.5,
		NativeHistogramMaxExemplars: 5,
	})
	reg.MustRegister(text, counter, summary, native)
	var (
		mu sync.Mutex
		n  int
	)
	reg.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "target_level", Help: "Level."},
		func() float64 {
			mu.Lock()
			defer mu.Unlock()
			if frozen.Load() {
				return float64(n)
			}
			for range 20 {
				n++
				x, labels := float64(n%100)/50, prometheus.Labels{"trace_id": fmt.Sprint(n), "who": "é"}
				text.(prometheus.ExemplarObserver).ObserveWithExemplar(x, labels)
				native.(prometheus.ExemplarObserver).ObserveWithExemplar(x, labels)
				counter.(prometheus.ExemplarAdder).AddWithExemplar(x, labels)
				summary.Observe(x)
			}
			return float64(n)
		}))
	server := httptest.NewServer(promhttp.HandlerFor(reg, promhttp.HandlerOpts{EnableOpenMetrics: true}))
	t.Cleanup(server.Close)
	return server
}

func startExemplarPrometheus(t *testing.T, duramenURL string, target1, target2 *httptest.Server) *process.Process {
	t.Helper()
	config := fmt.Sprintf(`
global:
  scrape_interval: 1s
remote_write:
  - url: %[1]s/api/v1/push
    headers: {X-Scope-OrgID: rw1}
    protobuf_message: prometheus.WriteRequest
    send_native_histograms: true
    send_exemplars: true
    metadata_config: {send_interval: 1s}
    queue_config: {batch_send_deadline: 500ms, max_backoff: 1s}
  - url: %[1]s/api/v1/push
    headers: {X-Scope-OrgID: rw2}
    protobuf_message: io.prometheus.write.v2.Request
    send_native_histograms: true
    send_exemplars: true
    queue_config: {batch_send_deadline: 500ms, max_backoff: 1s}
scrape_configs:
  - job_name: text
    scrape_protocols: [OpenMetricsText1.0.0]
    static_configs: [{targets: ['%[2]s', '%[3]s']}]
  - job_name: proto
    scrape_native_histograms: true
    scrape_protocols: [PrometheusProto]
    static_configs: [{targets: ['%[2]s', '%[3]s']}]
`, duramenURL, target1.Listener.Addr(), target2.Listener.Addr())
	return processtest.Prometheus(t, t.TempDir(), config, "--enable-feature=exemplar-storage,metadata-wal-records")
}
