package alertmanager

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/alertmanager/api/v2/models"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
)

// routedConfig sends nothing during a test, and its receivers are a closed loopback port.
// All its secrets contain "hunter2".
const routedConfig = `global: {smtp_smarthost: '127.0.0.1:1', smtp_from: a@example.com, smtp_auth_password: hunter2}
route:
  receiver: team
  group_by: [alertname]
  group_wait: 1h
  routes: [{receiver: pager, matchers: [severity=page]}]
inhibit_rules: [{source_matchers: [alertname=Down], target_matchers: [alertname=Slow]}]
receivers:
- {name: team, slack_configs: [{api_url: 'https://127.0.0.1:1/hunter2'}], email_configs: [{to: b@example.com}]}
- name: pager
  pagerduty_configs: [{url: 'https://127.0.0.1:1', routing_key: hunter2}]
  webhook_configs: [{url: 'https://127.0.0.1:1/hunter2'}]
`

// startWithTokens starts a node on which the tenants a and b have a token that equals their ID. The token
// "reader" may only read the tenant a.
func startWithTokens(t *testing.T) *process.Process {
	credentials := "credentials:\n"
	for token, rights := range map[string]string{
		"a":      "tenants: [a], may: [read, rules, silence]",
		"b":      "tenants: [b], may: [read, rules, silence]",
		"reader": "tenants: [a], may: [read]",
	} {
		credentials += fmt.Sprintf("- {name: %s, %s, secrets: [token_sha256: %x]}\n",
			token, rights, sha256.Sum256([]byte(token)))
	}
	return processtest.Duramen(t, duramenBinary, t.TempDir(), "-auth.credentials-file="+writeFile(t, credentials))
}

func withBasicAuth(t *testing.T, node *process.Process, tenant string) api {
	return api{t, strings.Replace(node.URL, "//", "//"+tenant+":"+tenant+"@", 1), tenant}
}

// amtool runs amtool with fixed flags.
type amtool struct {
	t     *testing.T
	flags []string
}

func (a amtool) try(command string) (stdout, stderr string, _ error) {
	binary, err := process.Tool("amtool")
	require.NoError(a.t, err)
	var out, warnings strings.Builder
	cmd := exec.CommandContext(a.t.Context(), binary, append(strings.Fields(command), a.flags...)...)
	cmd.Env = []string{"HOME=" + a.t.TempDir()}
	cmd.Stdout, cmd.Stderr = &out, &warnings
	err = cmd.Run()
	return strings.TrimSpace(out.String()), warnings.String(), err
}

// run requires that a command succeeds without a warning, and returns its output.
func (a amtool) run(command string) string {
	a.t.Helper()
	stdout, stderr, err := a.try(command)
	require.NoError(a.t, err, "%s: %s", command, stderr)
	require.Empty(a.t, stderr, command)
	return stdout
}

func (a amtool) fails(command, message string) {
	a.t.Helper()
	_, stderr, err := a.try(command)
	require.Error(a.t, err, command)
	require.Contains(a.t, stderr, message, command)
}

func (a amtool) alertNames(args string) (names []string) {
	a.t.Helper()
	var alerts models.GettableAlerts
	require.NoError(a.t, json.Unmarshal([]byte(a.run("alert query -o json "+args)), &alerts))
	for _, alert := range alerts {
		names = append(names, alert.Labels["alertname"])
	}
	return names
}

func TestAmtool(t *testing.T) {
	t.Parallel()
	node := startWithTokens(t)
	bearer := func(token string) amtool {
		return amtool{t, []string{
			"--alertmanager.url=" + node.URL + "/alertmanager",
			"--http.config.file=" + writeFile(t, "authorization: {credentials: "+token+"}"),
		}}
	}
	a, reader, server := bearer("a"), bearer("reader"), withBasicAuth(t, node, "a")
	b := amtool{t, []string{"--alertmanager.url=" + withBasicAuth(t, node, "b").url + "/alertmanager"}}
	server.setConfig(routedConfig)

	// An amtool that lacks its own version would never warn.
	version := *getV2[models.AlertmanagerStatus](server, "/status").VersionInfo.Version
	require.Contains(t, a.run("--version"), "version "+version+" ")

	require.Contains(t, reader.run("config show"), "receiver: pager")
	require.NotContains(t, reader.run("config show -o extended"), "hunter2")
	require.Contains(t, a.run("config routes"), `{severity="page"}  receiver: pager`)
	require.Equal(t, "pager", a.run("config routes test severity=page"))
	require.Equal(t, "team", a.run("config routes test severity=info"))
	require.NotContains(t, b.run("config routes"), "pager")

	a.run("alert add alertname=Down severity=page --annotation=summary=unreachable")
	a.run("alert add alertname=Slow")
	a.run("alert add alertname=Full --generator-url=http://example.com")
	require.Regexp(t, `Down .* unreachable +active`, reader.run("alert"))
	require.ElementsMatch(t, []string{"Down", "Full"}, a.alertNames(""))
	require.Equal(t, []string{"Down"}, a.alertNames("--receiver=pa.*"))
	require.Equal(t, []string{"Full"}, a.alertNames("alertname=~F.*"))
	require.Equal(t, []string{"Slow"}, a.alertNames("--inhibited"))
	require.Empty(t, b.alertNames(""))

	const add = "silence add --author=me --comment=repair alertname=Full disk!~tmp.*"
	id := a.run(add)
	require.Equal(t, []string{"Full"}, a.alertNames("--silenced"))
	require.Equal(t, id, reader.run("silence query -q alertname=Full"))
	require.Empty(t, a.run("silence query -q alertname=Down"))
	require.Contains(t, a.run("silence update --duration=3h --comment=longer "+id), id)
	updated := getV2[models.GettableSilence](server, "/silence/"+id)
	require.Equal(t, 3*time.Hour, time.Time(*updated.EndsAt).Sub(time.Time(*updated.StartsAt)))

	reader.fails(add, "403")
	reader.fails("silence expire "+id, "403")
	reader.fails("alert add alertname=Forged", "403")
	bearer("wrong").fails("silence query", "401")
	b.fails("silence expire "+id, "404")
	require.Empty(t, b.run("silence query -q"))

	imported := b.run("silence import " + writeFile(t, a.run("silence query -o json")))
	a.run("silence expire " + id)
	require.Empty(t, a.run("silence query -q"))
	require.Equal(t, id, a.run("silence query -q --expired"))
	require.Empty(t, a.alertNames("--silenced"))
	require.Regexp(t, imported+` .*disk!~"tmp\.\*".* longer`, b.run("silence query"))
}
