package migration

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/poll"
)

// Prometheus does not forward samples from before its start. These tests therefore send the live samples to
// Duramen themselves, with the external label that remote write would add.

// TestThanosGuide moves a running Thanos with a sidecar to Duramen and back.
func TestThanosGuide(t *testing.T) {
	thirdPartyBinary(t, "thanos")
	g := newGuide(t, "thanos")
	bucket := g.path("thanos-bucket")
	prometheus := startPrometheus(t, g.path("prometheus"), "{region: eu}")
	scraped := newClient(t, prometheus.URL, "")
	push(t, scraped, g.history, sources())
	push(t, scraped, g.live, sources())
	poll.Until(t, func() error { return checkBlockCount(g.path("prometheus/data"), 4) }, waitTimeout, pollInterval)
	sidecar, endpoint := startThanos(t, g.path("sidecar"), "sidecar", "--prometheus.url="+prometheus.URL,
		"--tsdb.path="+g.path("prometheus/data"), objstoreFlag(t, bucket, ""))
	poll.Until(t, func() error { return checkBlockCount(bucket, 4) }, waitTimeout, pollInterval)
	query := startThanosQuery(t, g.path("thanos"), bucket, "", "--endpoint="+endpoint)
	g.replacements = []string{"http://thanos-query:10902", query.URL}
	awaitSpans(t, newClient(t, query.URL, ""), g.history, g.live)

	selector := g.writeFile("selector.yaml", g.next("action: keep"))
	config := g.next("root_tenant")
	duramen := g.start(config, "anonymous")
	awaitSpans(t, duramen, g.history)
	g.step("manifest show")
	push(t, duramen, g.live, withLabel("region", "eu"))
	g.step("rules load")
	comparison := g.step("compare")
	g.requireForgottenClient(comparison, scraped)

	// Thanos Compact runs until the cutover. Late samples make Duramen's blocks overlap, as replicas do.
	g.shell("duramenctl flush", 0)
	g.pushExtra(duramen, "late")
	g.shell("duramenctl flush", 0)
	run(t, thirdPartyBinary(t, "thanos"), "compact", objstoreFlag(t, bucket, ""), "--data-dir="+t.TempDir(),
		"--http-address="+freeAddress(t), "--consistency-delay=0s", "--selector.relabel-config-file="+selector)
	require.NoError(t, sidecar.Terminate(time.Minute))
	duramen = g.start(afterCutover(config), "anonymous")
	g.pushExtra(duramen, "new")

	g.start(config, "anonymous")
	g.step("flush")
	query = startThanosQuery(t, g.path("thanos-again"), bucket, "")
	g.replacements = []string{"http://thanos-query:10902", query.URL}
	g.awaitExtra(newClient(t, query.URL, ""), "new")
	g.shell(comparison, 0)
}

func TestPrometheusGuide(t *testing.T) {
	thirdPartyBinary(t, "prometheus")
	g := newGuide(t, "prometheus")
	prometheus := startPrometheus(t, g.path("prometheus"), "{region: eu}\n  query_log_file: "+g.path("query.log"),
		"--web.enable-admin-api")
	g.replacements = []string{"http://localhost:9090", prometheus.URL, "/var/lib/prometheus", g.path("prometheus")}
	old, duramen := newClient(t, prometheus.URL, ""), g.start("{}", "anonymous")
	push(t, old, g.history, sources())
	push(t, old, g.live, sources())
	push(t, duramen, g.live, withLabel("region", "eu"))
	awaitSpans(t, old, g.history, g.live)

	g.step("blocks upload")
	g.requireForgottenClient(g.step("compare"), old)
	g.step("rules load")
}

func TestVictoriaMetricsGuide(t *testing.T) {
	spec, err := process.VictoriaMetrics(thirdPartyBinary(t, "victoria-metrics"), t.TempDir(), "-search.disableCache")
	require.NoError(t, err)
	g := newGuide(t, "victoriametrics")
	g.replacements = []string{
		"http://localhost:8428", processtest.Start(t, spec).URL,
		"2026-01-01", time.UnixMilli(g.history).UTC().Format(time.DateOnly),
	}
	// VictoriaMetrics has no native histograms.
	floats := slices.DeleteFunc(sources(), func(s seriesSource) bool { return s.float == nil })
	old, duramen := newClient(t, spec.URL, ""), g.start("{}", "anonymous")
	push(t, old, g.history, floats)
	push(t, old, g.live, floats)
	push(t, duramen, g.live, floats)
	g.shell("curl -fsS http://localhost:8428/internal/force_flush", 0)
	awaitSpans(t, old, g.history, g.live)

	g.step("rules load")
	g.step("import")
	awaitSpans(t, duramen, g.history)
	comparison := g.next("compare")
	require.Contains(t, g.shell(comparison, 0), "MetricsQL")
	g.requireForgottenClient(comparison, old)
}
