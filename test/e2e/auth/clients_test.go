// Package auth tests a Duramen server that has a credentials file with real clients: Prometheus,
// promtool and duramenctl.
package auth

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/poll"
	"github.com/duramendb/duramen/test/tracecollector"
)

// TestRealClientsUseTokens writes with each kind of authentication that Prometheus offers, and
// queries the samples. No token may appear in the log, the traces or the configuration.
func TestRealClientsUseTokens(t *testing.T) {
	duramen, err := process.Build(t.Context(), false)
	require.NoError(t, err)
	ctl, err := process.BuildCommand(t.Context(), "duramenctl", false)
	require.NoError(t, err)
	promtool, err := process.Tool("promtool")
	require.NoError(t, err)

	dir := t.TempDir()
	run := func(name string, args ...string) (string, error) {
		cmd := exec.CommandContext(t.Context(), name, args...)
		cmd.Dir = dir
		out, err := cmd.CombinedOutput()
		return string(out), err
	}
	write := func(name, content string) string {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600))
		return filepath.Join(dir, name)
	}

	credentials, tokens := "credentials:\n", map[string]string{}
	for name, rights := range map[string]string{
		"writer-a": "tenants: [a], may: [write]", "writer-bc": "tenants: [b, c], may: [write]",
		"reader": "tenants: [a, b], may: [read]", "operator": "may: [operate]",
	} {
		hash, err := run(ctl, "token", "-output", name)
		require.NoError(t, err, hash)
		credentials += fmt.Sprintf("- {name: %s, %s, secrets: [{token_sha256: %s}]}\n",
			name, rights, strings.TrimSpace(hash))
		token, err := os.ReadFile(filepath.Join(dir, name))
		require.NoError(t, err)
		tokens[name] = string(token)
	}
	_, err = run(ctl, "token", "-output", "reader")
	require.Error(t, err, "an existing token must not be overwritten")

	traces, err := tracecollector.Start(nil)
	require.NoError(t, err)
	t.Cleanup(traces.Stop)
	server := processtest.Duramen(t, duramen, t.TempDir(), "-auth.credentials-file="+write("credentials", credentials),
		"-log.level=debug", "-tracing.otlp-endpoint="+traces.Address(), "-tracing.otlp-insecure",
		"-tracing.sample-ratio=1")

	// The scrape of Duramen needs a token too. The last remote write has a token for another tenant.
	processtest.Prometheus(t, t.TempDir(), strings.NewReplacer("URL", server.URL, "DIR", dir,
		"TARGET", strings.TrimPrefix(server.URL, "http://")).Replace(`
global: {scrape_interval: 500ms}
scrape_configs:
  - job_name: duramen
    authorization: {credentials_file: DIR/operator}
    static_configs: [{targets: [TARGET]}]
remote_write:
  - url: URL/api/v1/push
    authorization: {credentials_file: DIR/writer-a}
    queue_config: {batch_send_deadline: 100ms}
  - url: URL/api/v1/push
    basic_auth: {username: b, password_file: DIR/writer-bc}
    queue_config: {batch_send_deadline: 100ms}
  - url: URL/api/v1/push
    authorization: {credentials_file: DIR/writer-bc}
    headers: {X-Scope-OrgID: a}
    queue_config: {batch_send_deadline: 100ms}
`))

	httpConfig := write("http.yaml", "authorization: {credentials_file: reader}")
	awaitOutput := func(want, name string, args ...string) {
		poll.Until(t, func() error {
			out, err := run(name, args...)
			require.NoError(t, err, out)
			if !strings.Contains(out, want) {
				return fmt.Errorf("%s prints %s", name, out)
			}
			return nil
		}, time.Minute, 200*time.Millisecond)
	}
	awaitOutput(`job="duramen"`, ctl, "query", "-url", server.URL, "-token-file", "reader", "-tenant", "a",
		`duramen_auth_rejected_requests_total{reason="tenant"} > 0`)
	awaitOutput(`job="duramen"} => 1`, promtool, "query", "--http.config.file="+httpConfig, "instant",
		"--header=X-Scope-OrgID=b", server.URL+"/prometheus", "up")

	// Without a token of its own, duramenctl has only the access of a user who can read the operator token.
	awaitOutput(`job="duramen"`, ctl, "query", "-url", server.URL, "-tenant", "b", "up")
	require.NoError(t, os.Remove(filepath.Join(server.Dir, "data", "operator-token")))
	for want, args := range map[string][]string{
		"missing token":               {"-tenant", "a"},
		`lacks the permission "read"`: {"-token-file", "writer-a"},
		`does not cover tenant "c"`:   {"-token-file", "reader", "-tenant", "c"},
	} {
		out, err := run(ctl, append(append([]string{"query", "-url", server.URL}, args...), "up")...)
		require.Error(t, err)
		require.Contains(t, out, want)
	}

	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, server.URL+"/config", http.NoBody)
	require.NoError(t, err)
	req.Header.Set("Authorization", "Token "+tokens["operator"])
	res, err := http.DefaultClient.Do(req)
	require.NoError(t, err)
	defer res.Body.Close()
	config, err := io.ReadAll(res.Body)
	require.NoError(t, err)
	require.Contains(t, string(config), "credentials_file")

	require.NoError(t, server.Terminate(time.Minute)) // The shutdown sends the remaining spans.
	log, spans := server.LogTail(1_000_000), fmt.Sprintf("%+v", traces.Spans())
	require.Contains(t, log, "request rejected by access control")
	require.Contains(t, spans, "/api/v1/push")
	for name, token := range tokens {
		require.NotContains(t, log+spans+string(config), token, "the token of %s has leaked", name)
	}
}
