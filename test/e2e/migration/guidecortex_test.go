package migration

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/poll"
)

const (
	fastCompaction = "-compactor.compaction-interval=3s"

	cortexConfig  = "limits:\n  ingestion_rate: 50000\n  drop_labels: [pod_hash]\n"
	cortexRuntime = `overrides:
  team-b: &standard
    max_global_series_per_metric: 5000
    compactor_blocks_retention_period: 400d
  team-a:
    <<: *standard
    ruler_max_rules_per_rule_group: 20
    metric_relabel_configs:
      - {source_labels: [instance], regex: "(.+):80", target_label: host}
      - {action: drop, source_labels: [room], regex: "1"}
`
)

// TestCortexGuide moves a running Cortex to Duramen and back.
func TestCortexGuide(t *testing.T) {
	thirdPartyBinary(t, "cortex")
	g := newGuide(t, "cortex")
	bucket, series := g.path("cortex-bucket"), withLabel("pod_hash", "abc")
	cortexArgs := []string{
		"-config.file=" + g.writeFile("cortex.yaml", cortexConfig),
		"-runtime-config.file=" + g.writeFile("runtime.yaml", cortexRuntime),
		"-target=all,alertmanager", "-log.level=info", "-frontend.query-stats-enabled", fastCompaction,
		"-experimental.ruler.enable-api", "-ruler.poll-interval=1s", "-ruler.rule-path=" + t.TempDir(),
		"-ruler-storage.backend=filesystem", "-ruler-storage.filesystem.dir=" + g.path("cortex-rules"),
	}
	cortex := startCortex(t, g.path("cortex"), bucket, append(cortexArgs, cortexAlertmanagerArgs(t)...)...)
	g.replacements = []string{"http://cortex:8080", cortex.URL}
	old := newClient(t, cortex.URL+"/prometheus", "team-a")
	old.PushURL = cortex.URL + "/api/v1/push"
	push(t, old, g.history, series)
	api := cli.Server{URL: cortex.URL, Tenant: "team-a"}
	postUntilAccepted(t, api, "/ingester/flush?wait=true", "")
	notified := configureCortexAlerts(t, api)

	// Cortex applies its default rate limit per distributor, so the operator must review this key.
	require.Regexp(t, `(?s)unsupported +ingestion_rate .*unsupported keys: 1;`, g.shell(g.next("limits convert"), 3))
	config := strings.Replace(g.next("cortex-bucket"), "10.1.0.0/16", "127.0.0.0/8", 1)
	duramen := g.start(config, "team-a")
	awaitSpans(t, duramen, g.history)
	require.Regexp(t, `retention_period\W+(400d|1y35d)`, g.shell("duramenctl limits -tenant=team-a", 0))
	g.step("manifest diff")
	g.step("blocks check")

	push(t, old, g.live, series)
	push(t, duramen, g.live, series)
	postUntilAccepted(t, api, "/api/v1/rules/api", guideRuleGroup) // Earlier results would make the samples too old.
	g.step("rules import")

	awaitSpans(t, old, g.history, g.live)
	var result []client.Series
	require.NoError(t, old.Query(t.Context(), "histogram_quantile(0.9, rate(latency_seconds[5m]))", g.live, &result))
	require.NoError(t, old.Query(t.Context(), "sum by (host) (rate(requests_total[5m]))", g.live, &result))
	g.writeFile("frontend.log", cortex.LogTail(1<<30))
	comparison := g.step("compare")
	g.requireForgottenClient(comparison, old)

	// Late samples make Duramen's blocks overlap, as replicas do. Cortex must compact them.
	g.shell("duramenctl flush", 0)
	g.pushExtra(duramen, "forgotten")
	g.shell("duramenctl flush", 0)
	awaitCortexCompaction(t, cortex.URL)

	require.False(t, notified.Load())
	g.step("alertmanager import")
	poll.Until(t, notified.Load, waitTimeout, pollInterval)
	g.step("/ingester/shutdown")
	cortex.Kill()
	duramen = g.start(afterCutover(config), "team-a")
	awaitSpans(t, duramen, g.history, g.live)
	for _, room := range []string{"new", "newer"} {
		g.pushExtra(duramen, room)
		g.shell("duramenctl flush", 0)
	}

	g.start(config, "team-a")
	g.step("flush")
	cortex = startCortex(t, g.path("cortex-again"), bucket)
	g.replacements = []string{"http://cortex:8080", cortex.URL}
	old = newClient(t, cortex.URL+"/prometheus", "team-a")
	g.awaitExtra(old, "newer")
	g.shell(comparison, 0)

	require.NoError(t, g.duramen.Terminate(time.Minute))
	cortex.Kill()
	g.step("thanosconvert")
	cortex = startCortex(t, g.path("cortex-alone"), bucket, fastCompaction)
	awaitCortexCompaction(t, cortex.URL)
	old = newClient(t, cortex.URL+"/prometheus", "team-a")
	awaitSpans(t, old, g.history, g.live)
	g.awaitExtra(old, "new")
}

// awaitCortexCompaction waits until a new run of the compactor has succeeded for all tenants.
func awaitCortexCompaction(t *testing.T, url string) {
	t.Helper()
	c := newClient(t, url, "")
	runs := func() float64 {
		n, err := c.Metric(t.Context(), "cortex_compactor_runs_completed_total")
		require.NoError(t, err)
		return n
	}
	before := runs()
	poll.Until(t, func() bool { return runs() >= before+2 }, waitTimeout, time.Second, "compaction in Cortex")
}

// configureCortexAlerts stores a receiver and a silence. The result becomes true when the receiver gets the alert
// that is not silenced. The ruler of Cortex has no Alertmanager, so that notification comes from Duramen.
func configureCortexAlerts(t *testing.T, cortex cli.Server) *atomic.Bool {
	t.Helper()
	var notified, silenceIgnored atomic.Bool
	receiver := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		silenceIgnored.CompareAndSwap(false, strings.Contains(string(body), `"Silenced"`))
		notified.CompareAndSwap(false, strings.Contains(string(body), `"Busy"`))
	}))
	t.Cleanup(func() {
		receiver.Close()
		require.False(t, silenceIgnored.Load())
	})
	postUntilAccepted(t, cortex, "/api/v1/alerts", fmt.Sprintf(`alertmanager_config: |
  route: {receiver: team, group_wait: 2s, group_interval: 2s}
  receivers: [{name: team, webhook_configs: [{url: %q}]}]`, receiver.URL))
	postUntilAccepted(t, cortex, "/alertmanager/api/v2/silences", fmt.Sprintf(
		`{"matchers": [{"name": "alertname", "value": "Silenced", "isRegex": false}], "createdBy": "me",
		"comment": "maintenance", "startsAt": %q, "endsAt": %q}`,
		time.Now().Format(time.RFC3339), time.Now().Add(time.Hour).Format(time.RFC3339)))
	return &notified
}

// postUntilAccepted repeats a request, because Cortex loads configurations in the background.
func postUntilAccepted(t *testing.T, cortex cli.Server, path, body string) {
	t.Helper()
	poll.Until(t, func() error {
		res, err := cortex.Send(t.Context(), http.MethodPost, path, "application/json", []byte(body))
		if err == nil && res.Status >= http.StatusMultipleChoices {
			return res.Error()
		}
		return err
	}, waitTimeout, pollInterval)
}
