package rules

import (
	"fmt"
	"math"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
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

const (
	// tenantID and namespace together form the name of Prometheus' rule file. Evaluation times are
	// derived from the file name and the group name, so Prometheus and Duramen evaluate at the same
	// times.
	tenantID, namespace = "team-a", "rules.yml"

	// allKinds is a rule group with recording and alerting rules of all kinds. Its query offset is
	// long enough for the samples to have reached both Prometheus and Duramen.
	allKinds = `name: all
interval: 2s
query_offset: 15s
rules:
  - record: level:sum
    expr: sum by (parity) (target_level)
  - record: level:sum:max10s
    expr: max_over_time(level:sum[10s])
  - record: requests:rate10s
    expr: rate(target_requests_total[10s])
  - record: seconds:rate10s
    expr: sum by (code) (rate(target_native_seconds[10s]))
    labels: {quantile: 'all'}
  - record: fault:there
    expr: target_fault > 0
  - alert: Fault
    expr: target_fault > 0
    for: 4s
    labels: {severity: page, at: '{{ $labels.at }}-{{ $value }}'}
    annotations: {summary: 'Of {{ $labels.at }}'}
  - alert: FaultGoesOn
    expr: target_fault > 0
    keep_firing_for: 5s
  - alert: RecordedFault
    expr: fault:there == 2
`
	offset = 15_000 // query offset of allKinds in milliseconds
)

// target is a scrape target for Prometheus. The test controls the metric target_fault through the
// field fault.
type target struct {
	*httptest.Server
	fault atomic.Int64
}

func startTarget(t *testing.T) *target {
	t.Helper()
	served := &target{}
	reg := prometheus.NewRegistry()
	level := prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: "target_level", Help: "Levels."},
		[]string{"i", "parity"})
	requests := prometheus.NewCounter(prometheus.CounterOpts{Name: "target_requests_total", Help: "Requests."})
	seconds := prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name: "target_native_seconds", Help: "Durations.", NativeHistogramBucketFactor: 1.1,
	}, []string{"code"})
	fault := prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: "target_fault", Help: "Faults."}, []string{"at"})
	reg.MustRegister(level, requests, seconds, fault)
	handler := promhttp.HandlerFor(reg, promhttp.HandlerOpts{})
	served.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		x := float64(time.Now().UnixNano() % 1e6)
		for i := range 20 {
			level.WithLabelValues(fmt.Sprint(i), fmt.Sprint(i%2)).Set(math.Sqrt(x) * float64(i))
			seconds.WithLabelValues([]string{"200", "500"}[i%2]).Observe(x / float64(i+1))
		}
		requests.Add(x)
		fault.Reset()
		if f := served.fault.Load(); f > 0 {
			fault.WithLabelValues("door").Set(float64(f))
			fault.WithLabelValues("roof").Set(2)
		}
		handler.ServeHTTP(w, r)
	}))
	t.Cleanup(served.Close)
	return served
}

// startPrometheus starts a Prometheus that evaluates allKinds. It sends its scraped samples to
// duramenURL, but not its rule results.
func startPrometheus(t *testing.T, duramenURL string, served *target) *client.Client {
	t.Helper()
	dir := t.TempDir()
	file := filepath.Join(dir, tenantID, namespace)
	require.NoError(t, os.MkdirAll(filepath.Dir(file), 0o755))
	text := "groups:\n- " + strings.ReplaceAll(strings.TrimSpace(allKinds), "\n", "\n  ")
	require.NoError(t, os.WriteFile(file, []byte(text), 0o644))
	binary, err := process.Tool("prometheus")
	require.NoError(t, err)
	spec, err := process.Prometheus(binary, dir, fmt.Sprintf(`
global:
  scrape_interval: 1s
  scrape_native_histograms: true
rule_files: ['%[1]s/%[2]s']
remote_write:
  - url: %[3]s/api/v1/push
    headers: {X-Scope-OrgID: %[1]s}
    send_native_histograms: true
    queue_config: {batch_send_deadline: 500ms}
    write_relabel_configs: [{source_labels: [__name__], regex: 'ALERTS.*|.*:.*', action: drop}]
scrape_configs:
  - job_name: target
    static_configs: [{targets: ['%[4]s']}]
`, tenantID, namespace, duramenURL, served.Listener.Addr()))
	require.NoError(t, err)
	spec.Args[0] = "--config.file=prometheus.yml" // A relative path keeps the directory out of the rule file's name.
	c := client.Prometheus(processtest.Start(t, spec).URL)
	t.Cleanup(c.CloseIdle)
	return c
}

// TestEqualsPrometheus evaluates the same rules over the same samples in Duramen and in a real
// Prometheus. Recorded series and alert series must have the same values and timestamps.
func TestEqualsPrometheus(t *testing.T) {
	t.Parallel() // The test mostly waits.
	served := startTarget(t)
	binary, err := process.Build(t.Context(), false)
	require.NoError(t, err)
	own := client.Duramen(processtest.Duramen(t, binary, t.TempDir()).URL, tenantID)
	t.Cleanup(own.CloseIdle)
	theirs := startPrometheus(t, own.BaseURL, served)
	store(t, own, namespace, allKinds)
	wait := func(d time.Duration) { require.NoError(t, service.Wait(t.Context(), d)) }
	await := func(description string, reached func() bool) {
		t.Helper()
		poll.Until(t, reached, processtest.StartTimeout, 100*time.Millisecond, description)
	}
	// newest returns the timestamp of the latest result, or 0 until the results span at least 10
	// seconds.
	newest := func(c *client.Client) int64 {
		got, err := c.Samples(t.Context(), "level:sum:max10s", client.Now(), 300_000)
		if err != nil || len(got) == 0 {
			return 0
		}
		if values := got[0].Values; values[len(values)-1].T-values[0].T >= 10_000 {
			return values[len(values)-1].T
		}
		return 0
	}
	await("both servers evaluate the rules", func() bool { return newest(own) > 0 && newest(theirs) > 0 })

	begin := client.Now() - offset
	for _, fault := range []int64{1, 2, 0, 3, 0} {
		served.fault.Store(fault)
		wait(7 * time.Second)
	}
	end := client.Now()
	await("both servers have evaluated up to the end", func() bool { return min(newest(own), newest(theirs)) > end })

	// A range selector compares the samples. A subquery also compares where each series ends.
	for _, expr := range []string{
		`{__name__=~".+:.+"}[%ds]`, `{__name__=~"ALERTS.*"}[%ds]`, `{__name__=~".+:.+|ALERTS.*"}[%ds:1s]`,
	} {
		var want, got []client.Series
		expr = fmt.Sprintf(expr, (end-begin)/1000)
		require.NoError(t, theirs.Query(t.Context(), expr, end, &want))
		require.NoError(t, own.Query(t.Context(), expr, end, &got))
		client.Sort(want)
		client.Sort(got)
		require.Greater(t, len(want), 8)
		require.Empty(t, client.Difference(want, got), expr)
		t.Logf("%s: %d series are equal", expr, len(want))
	}
}
