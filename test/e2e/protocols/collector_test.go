package protocols

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/collector/pdata/pmetric"

	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/otlptest"
	"github.com/duramendb/duramen/test/poll"
)

// TestCollector runs a real OpenTelemetry Collector with the documented configuration, once for each
// exporter and compression, against a cluster in which one zone is down.
func TestCollector(t *testing.T) {
	if !*full {
		t.Skip("needs the Collector; run make suites ONLY=protocols")
	}
	binary, err := process.Tool("collector")
	require.NoError(t, err)
	t.Setenv("METRICS_TOKEN", tokenOf("team-a"))
	c := startZones(t, credentialsFlag(t, "team-a"))
	c.Nodes[2].Kill()
	reader := clientOf(c.Nodes[1].URL(), "team-a")

	for _, variant := range []string{
		"otlp_http", "otlp_http compression=zstd", "otlp_http compression=snappy", "otlp_http encoding=json",
		"otlp_grpc", "otlp_grpc compression=zstd", "otlp_grpc compression=snappy", "otlp_grpc compression=none",
		"prometheus_remote_write",
	} {
		t.Run(variant, func(t *testing.T) {
			var addresses [2]string
			for i := range addresses {
				port, err := process.FreePort()
				require.NoError(t, err)
				addresses[i] = fmt.Sprint("127.0.0.1:", port)
			}
			exporter, setting, _ := strings.Cut(variant, " ")
			config := strings.NewReplacer("localhost:4318", addresses[0], "[otlp_http]", "["+exporter+"]").
				Replace(otlpExample(t, "yaml", c.Nodes[0].URL()))
			// The Collector's own metrics serve as its readiness probe.
			config += "  telemetry: {metrics: {readers: [{pull: {exporter: {prometheus: {host: " +
				strings.Replace(addresses[1], ":", ", port: ", 1) + "}}}}]}}\n"
			spec := process.Spec{
				Name: "collector", Binary: binary, Dir: t.TempDir(), URL: "http://" + addresses[1], Ready: "/metrics",
				Args: []string{"--config=" + writeFile(t, "collector.yaml", config)},
			}
			if setting != "" {
				override := fmt.Sprintf("exporters: {%s: {%s}}", exporter, strings.Replace(setting, "=", ": ", 1))
				spec.Args = append(spec.Args, "--config="+writeFile(t, "override.yaml", override))
			}
			collector := processtest.Start(t, spec)
			started := func() bool { return strings.Contains(collector.LogTail(1<<20), "Everything is ready") }
			poll.Until(t, started, time.Minute, 20*time.Millisecond)

			const requests, series = 20, 1000
			for request := range requests {
				metrics := pmetric.NewMetrics()
				list := otlptest.AddResource(metrics, "service.name", variant,
					"service.instance.id", fmt.Sprint(request), "host.name", "h")
				for i := range series {
					otlptest.AddGauge(list, "queue.size", time.Now(), 2).Attributes().PutInt("queue.id", int64(i))
				}
				res := send(t, http.MethodPost, "http://"+addresses[0]+"/v1/metrics",
					otlptest.Encode(t, metrics, false), "Content-Type", "application/x-protobuf")
				require.Equal(t, http.StatusOK, res.status, res.body)
			}
			require.NoError(t, collector.Terminate(time.Minute)) // The Collector sends its queue first.

			require.InDelta(t, 2*requests*series, scalarOf(t, reader, fmt.Sprintf(
				`sum(queue_size{job=%q, queue_id!=""} * on(job, instance) group_left target_info{host_name="h"})`,
				variant)), 0)
			require.NotRegexp(t, "Exporting failed|Partial success", collector.LogTail(1<<20))
		})
	}
}
