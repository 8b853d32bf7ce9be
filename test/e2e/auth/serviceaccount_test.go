package auth

import (
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/test/certtest"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/poll"
	"github.com/duramendb/duramen/test/tracecollector"
)

var withKubernetes = flag.Bool("auth.kubernetes", false, "Run the test that needs `make issuers`.")

const chartValues = `
auth:
  serviceAccountIssuer: ` + clusterIssuer + `
  filesSecret: files
  credentials:
    - name: agents
      tenant_from: /kubernetes.io/namespace
      may: [write]
      identities: [{issuer: kubernetes, claims: {/kubernetes.io/serviceaccount/name: prometheus}}]
    - name: dashboards
      tenant_from: /kubernetes.io/namespace
      may: [read]
      identities: [{issuer: kubernetes, claims: {/kubernetes.io/serviceaccount/name: grafana}}]
`

// TestServiceAccountLosesNoSample lets Prometheus write with a service-account token, and compares all
// of its samples with those in Duramen after each event. Duramen uses the files that the chart renders.
func TestServiceAccountLosesNoSample(t *testing.T) {
	if !*withKubernetes {
		t.Skip("needs -auth.kubernetes")
	}
	binary, err := process.Build(t.Context(), false)
	require.NoError(t, err)
	traces, err := tracecollector.Start(nil)
	require.NoError(t, err)
	t.Cleanup(traces.Stop)

	api, dir := startAPIServer(t), t.TempDir()
	api.createAccounts("shop", "prometheus", "grafana", "default")
	api.createAccounts("search", "grafana")
	installChart(t, api, dir)
	server := processtest.Duramen(t, binary, dir, "-auth.credentials-file=credentials.yaml", "-log.level=debug",
		"-tracing.otlp-endpoint="+traces.Address(), "-tracing.otlp-insecure", "-tracing.sample-ratio=1")

	tokenFile, reader := filepath.Join(dir, "prometheus-token"), api.token("shop", "grafana", "duramen")
	renew := func() {
		require.NoError(t, fsutil.WriteFile(tokenFile, []byte(api.token("shop", "prometheus", "duramen"))))
	}
	renew()
	prometheus := processtest.Prometheus(t, t.TempDir(), fmt.Sprintf(`
global: {scrape_interval: 200ms}
scrape_configs: [{job_name: down, static_configs: [{targets: ['127.0.0.1:1']}]}]
remote_write:
  - url: %s/api/v1/push
    authorization: {credentials_file: %s}
    queue_config: {batch_send_deadline: 100ms, max_backoff: 1s}
`, server.URL, tokenFile))

	requireAllSamples := func(event string) {
		t.Helper()
		end := time.Now().Add(2 * time.Second)
		poll.Until(t, func() bool {
			return len(samples(t, server.URL, reader, time.Now())) > len(samples(t, server.URL, reader, end))
		}, 2*time.Minute, 500*time.Millisecond, event)
		want := samples(t, prometheus.URL, "", end)
		require.Equal(t, want, samples(t, server.URL, reader, end), event)
		t.Logf("%s: all %d samples have arrived", event, len(want))
	}
	awaitUnchecked := func(before int) {
		poll.Until(t, func() bool { return unchecked(server) > before }, time.Minute, 100*time.Millisecond)
	}

	poll.Until(t, func() bool { return len(samples(t, prometheus.URL, "", time.Now())) > 0 }, time.Minute, time.Second)
	requireAllSamples("start")
	require.Empty(t, samples(t, server.URL, api.token("search", "grafana", "duramen"), time.Now()))
	for token, want := range map[string]int{
		api.token("shop", "prometheus"):         http.StatusUnauthorized,
		api.token("shop", "default", "duramen"): http.StatusForbidden,
	} {
		status, body := get(t, server.URL+"/api/v1/whoami", token)
		require.Equal(t, want, status, "%s", body)
	}
	renew()
	requireAllSamples("token renewal")

	api.Kill()
	require.NoError(t, server.Crash())
	server = processtest.Start(t, server.Spec)
	requireAllSamples("restart while the issuer is down")

	api.startWithNewKey()
	renew()
	requireAllSamples("key rotation")

	// A distributor in a new pod has no saved keys.
	api.Kill()
	require.NoError(t, server.Terminate(time.Minute))
	require.NoError(t, os.RemoveAll(filepath.Join(dir, "data", "issuer-keys")))
	before := unchecked(server)
	server = processtest.Start(t, server.Spec)
	awaitUnchecked(before)
	api.startWithNewKey()
	poll.Until(t, func() bool {
		status, _ := get(t, server.URL+"/api/v1/whoami", reader)
		return status != http.StatusServiceUnavailable
	}, 2*time.Minute, 500*time.Millisecond)
	requireAllSamples("restart without keys while the issuer is down")

	require.NoError(t, server.Terminate(time.Minute))
	spans := fmt.Sprintf("%+v", traces.Spans())
	require.Contains(t, spans, "/api/v1/push")
	require.NotContains(t, server.LogTail(10<<20)+spans, "eyJ", "a JWT has leaked")
}

// unchecked counts the logged requests that got status 503 for lack of keys.
func unchecked(server *process.Process) int {
	return strings.Count(server.LogTail(10<<20), "reason=unchecked_jwt")
}

// installChart lets the API server validate the pods of the chart, and writes their files to dir.
func installChart(t *testing.T, api *apiServer, dir string) {
	t.Helper()
	helm := exec.CommandContext(t.Context(), tool(t, "helm"), "template", "duramen", "../../../deploy/helm",
		"--namespace=metrics", "--values=-")
	helm.Stdin = strings.NewReader(chartValues)
	out, err := helm.Output()
	require.NoError(t, err)

	api.createAccounts("metrics", "duramen")
	certtest.Replace(t, api.ca.File, filepath.Join(dir, "ca.crt"))
	files := map[string]string{"token": api.token("metrics", "duramen")}
	local := strings.NewReplacer("https://kubernetes.default.svc/", api.URL+"/", "/etc/duramen/kubernetes", dir)
	for document := range strings.SplitSeq(string(out), "\n---\n") {
		var whole object
		var parts struct {
			Data map[string]string
			Spec struct {
				Template struct {
					Metadata struct{ Annotations map[string]string }
				}
			}
		}
		require.NoError(t, yaml.Unmarshal([]byte(document), &whole))
		require.NoError(t, yaml.Unmarshal([]byte(document), &parts))
		switch whole["kind"] {
		case "Job":
			api.create("/apis/batch/v1/namespaces/metrics/jobs", whole)
		case "StatefulSet":
			api.create("/apis/apps/v1/namespaces/metrics/statefulsets", whole)
			files["client.yaml"] = parts.Spec.Template.Metadata.Annotations["duramen/kubernetes-client"]
		case "ConfigMap":
			files["credentials.yaml"] += local.Replace(parts.Data["credentials.yaml"])
		}
	}
	for name, content := range files {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600))
	}
}

func get(t *testing.T, target, token string) (int, []byte) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, target, http.NoBody)
	require.NoError(t, err)
	req.Header.Set("Authorization", "Bearer "+token)
	req.Close = true
	res, err := http.DefaultClient.Do(req)
	require.NoError(t, err)
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	require.NoError(t, err)
	return res.StatusCode, body
}

// samples returns all samples of one series up to a time.
func samples(t *testing.T, base, token string, end time.Time) (all [][2]any) {
	t.Helper()
	query := url.Values{"query": {"scrape_duration_seconds[1h]"}, "time": {fmt.Sprint(end.Unix())}}
	status, body := get(t, base+"/api/v1/query?"+query.Encode(), token)
	require.Equal(t, http.StatusOK, status, "%s", body)
	var response struct {
		Data struct{ Result []struct{ Values [][2]any } }
	}
	require.NoError(t, json.Unmarshal(body, &response))
	for _, series := range response.Data.Result {
		all = append(all, series.Values...)
	}
	return all
}
