package e2e

import (
	"fmt"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/poll"
)

// TestPrometheusCatchesUp runs a real Prometheus that scrapes a target and itself. Prometheus
// writes to two tenants, with remote write 1.0 and 2.0, while the node is killed repeatedly. After
// Prometheus has retried the failed requests, both tenants must contain exactly the samples in its
// local storage.
func TestPrometheusCatchesUp(t *testing.T) {
	t.Parallel() // The test mostly waits.
	rnd := newRand(t)
	n := startNode(t, t.TempDir())
	target := startTarget(t)
	prom := startPrometheus(t, n.URL, target)
	promClient := client.Prometheus(prom.URL)
	defer promClient.CloseIdle()
	versions := map[string]*client.Client{"rw1": client.Duramen(n.URL, "rw1"), "rw2": client.Duramen(n.URL, "rw2")}
	begin := client.Now()

	// Wait for the first samples before the first kill, so that the result does not depend on
	// startup timing.
	for tenant, c := range versions {
		defer c.CloseIdle()
		poll.Until(t, func() bool {
			got, err := c.Samples(t.Context(), `up{job="target"}`, client.Now(), 60_000)
			return err == nil && len(got) == 1
		}, startTimeout, 100*time.Millisecond, "first samples of %s", tenant)
	}
	for range *faultCount {
		require.NoError(t, service.Wait(t.Context(), randomDuration(rnd, time.Second, 5*time.Second)))
		require.NoError(t, n.Crash())
		require.NoError(t, service.Wait(t.Context(), randomDuration(rnd, 0, 1500*time.Millisecond)))
		require.NoError(t, n.start())
		if rnd.IntN(3) == 0 {
			require.True(t, flush(t.Context(), versions["rw1"]))
		}
	}

	end := client.Now() - 1500 // All scrapes up to this time have completed.
	for _, selector := range []string{`{job="target"}`, `{job="prometheus"}`} {
		want, err := promClient.Samples(t.Context(), selector, end, end-begin)
		require.NoError(t, err)
		require.NotEmpty(t, want)
		client.Sort(want)
		for tenant, c := range versions {
			awaitEqual(t, c, tenant, selector, want, end, end-begin)
		}
	}
	natives, err := promClient.Samples(t.Context(), "target_native_seconds", end, end-begin)
	require.NoError(t, err)
	require.NotEmpty(t, natives)
	require.NotEmpty(t, natives[0].Histograms, "the target must expose native histograms")
	checkRemoteWriteQueue(t, promClient)
}

// awaitEqual waits until the tenant returns the series in want. On timeout, it fails the test and
// reports the difference.
func awaitEqual(t *testing.T, c *client.Client, tenant, selector string, want []client.Series, end, back int64) {
	t.Helper()
	poll.Until(t, func() error {
		got, err := c.Samples(t.Context(), selector, end, back)
		if err != nil {
			return err
		}
		client.Sort(got)
		if difference := client.Difference(want, got); difference != "" {
			return fmt.Errorf("%s %s: %s", c.Tenant, selector, difference)
		}
		return nil
	}, startTimeout, 200*time.Millisecond)
	t.Logf("%s %s: %d series and %d samples equal", tenant, selector, len(want), countPoints(want))
}

func countPoints(series []client.Series) (n int) {
	for _, s := range series {
		n += len(s.Values) + len(s.Histograms)
	}
	return n
}

// checkRemoteWriteQueue checks that Prometheus retried samples, dropped none, and has drained its
// remote-write queue.
func checkRemoteWriteQueue(t *testing.T, promClient *client.Client) {
	t.Helper()
	for _, name := range []string{
		"prometheus_remote_storage_samples_failed_total", "prometheus_remote_storage_histograms_failed_total",
	} {
		v, err := promClient.Metric(t.Context(), name)
		require.NoError(t, err)
		require.Zero(t, v, name)
	}
	retried, err := promClient.Metric(t.Context(), "prometheus_remote_storage_samples_retried_total")
	require.NoError(t, err)
	require.Positive(t, retried, "the kills caused no retries")
	// Prometheus scrapes every second, so the queue is only empty between two scrapes.
	poll.Until(t, func() bool {
		pending, err := promClient.Metric(t.Context(), "prometheus_remote_storage_samples_pending")
		return err == nil && pending == 0
	}, startTimeout, 20*time.Millisecond)
}

// startTarget starts a scrape target with counters, gauges, a classic histogram and native
// histograms. The values change with every scrape.
func startTarget(t *testing.T) *httptest.Server {
	t.Helper()
	reg := prometheus.NewRegistry()
	scrapes := prometheus.NewCounter(prometheus.CounterOpts{Name: "target_scrapes_total", Help: "Scrapes."})
	classic := prometheus.NewHistogram(prometheus.HistogramOpts{Name: "target_classic_seconds", Help: "Classic."})
	native := prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name: "target_native_seconds", Help: "Native.", NativeHistogramBucketFactor: 1.1,
	}, []string{"code"})
	levels := prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: "target_level", Help: "Levels."}, []string{"i"})
	reg.MustRegister(scrapes, classic, native, levels)
	reg.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "target_count", Help: "Changes all."},
		func() float64 {
			scrapes.Inc()
			for i := range 100 {
				x := float64(time.Now().UnixNano()%1e6) / float64(i+1)
				levels.WithLabelValues(fmt.Sprint(i)).Set(x)
				classic.Observe(x / 1e5)
				native.WithLabelValues([]string{"200", "500"}[i%2]).Observe(x / 1e5)
			}
			return 1
		}))
	server := httptest.NewServer(promhttp.HandlerFor(reg, promhttp.HandlerOpts{}))
	t.Cleanup(server.Close)
	return server
}

func startPrometheus(t *testing.T, duramenURL string, target *httptest.Server, args ...string) *process.Process {
	t.Helper()
	config := fmt.Sprintf(`
global:
  scrape_interval: 1s
  scrape_native_histograms: true
remote_write:
  - url: %[1]s/api/v1/push
    headers: {X-Scope-OrgID: rw1}
    protobuf_message: prometheus.WriteRequest
    send_native_histograms: true
    queue_config: {batch_send_deadline: 500ms, max_backoff: 1s}
  - url: %[1]s/api/v1/push
    headers: {X-Scope-OrgID: rw2}
    protobuf_message: io.prometheus.write.v2.Request
    send_native_histograms: true
    queue_config: {batch_send_deadline: 500ms, max_backoff: 1s}
scrape_configs:
  - job_name: target
    static_configs: [{targets: ['%[2]s']}]
  - job_name: prometheus
    static_configs: [{targets: ['%[3]s']}]
`, duramenURL, target.Listener.Addr(), process.SelfAddress)
	return processtest.Prometheus(t, t.TempDir(), config, args...)
}
