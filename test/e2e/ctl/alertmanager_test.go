package ctl

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/test/e2e/rules/alertmanager"
)

const importedConfig = `route: {receiver: team}
receivers:
- name: team
  webhook_configs:
  - url: https://hooks.example/a
    http_config: {basic_auth: {username: a, password: hunter2}}
templates: [templates/*.tmpl]
`

func TestAlertmanagerImport(t *testing.T) {
	dir := t.TempDir()
	old, node := alertmanager.StartWith(t, importedConfig).URL, startNode(t, dir).URL
	send := func(status int, tenant, method, address, body string) string {
		t.Helper()
		server := cli.Server{URL: address, Tenant: tenant}
		res, err := server.Send(t.Context(), method, "", "application/json", []byte(body))
		require.NoError(t, err)
		require.Equal(t, status, res.Status, "%s", res.Body)
		return string(res.Body)
	}
	file := func(name, text string) string {
		name = filepath.Join(dir, name)
		require.NoError(t, os.MkdirAll(filepath.Dir(name), 0o700))
		require.NoError(t, os.WriteFile(name, []byte(text), 0o600))
		return name
	}
	addSilence := func(comment, operator string, start time.Duration) string {
		var created struct{ SilenceID string }
		require.NoError(t, json.Unmarshal([]byte(send(200, "", "POST", old+"/api/v2/silences", fmt.Sprintf(
			`{"matchers":[{"name":"job","value":"a","isRegex":false},{"name":"env","value":"d.+",%s}],
			"createdBy":"me","comment":%q,"startsAt":%q,"endsAt":%q}`, operator, comment,
			time.Now().Add(start).Format(time.RFC3339Nano), time.Now().Add(9*time.Hour).Format(time.RFC3339Nano),
		))), &created))
		return created.SilenceID
	}
	unexpired := func(tenant, base string) (contents, ids []string) {
		var all []struct {
			ID, Comment, CreatedBy string
			EndsAt                 time.Time
			Matchers               []map[string]any
			Status                 struct{ State string }
		}
		require.NoError(t, json.Unmarshal([]byte(send(200, tenant, "GET", base+"/api/v2/silences", "")), &all))
		for _, s := range all {
			if s.Status.State != "expired" {
				ids = append(ids, s.ID)
				contents = append(contents, fmt.Sprint(s.Comment, s.CreatedBy, s.EndsAt.UTC(), s.Matchers, s.Status))
			}
		}
		return contents, ids
	}
	silencesOf := func(tenant string) []string {
		contents, _ := unexpired(tenant, node+"/alertmanager")
		return contents
	}
	configOf := func(status int, tenant string) string { return send(status, tenant, "GET", node+"/api/v1/alerts", "") }
	run := func(code int, args ...string) string {
		t.Helper()
		s := ctl(t, nil, append([]string{"alertmanager", "import", "-url=" + node, "-from.url=" + old, "-tenant=a"},
			args...)...)
		require.Equal(t, code, s.code, "%s%s", s.out, s.stderr)
		require.NotContains(t, s.out+s.stderr, "hunter2")
		return s.out + s.stderr
	}

	addSilence("active", `"isRegex":true,"isEqual":false`, 0)
	addSilence("pending", `"isRegex":true`, time.Hour)
	send(200, "", "DELETE", old+"/api/v2/silence/"+addSilence("expired", `"isRegex":false`, 0), "")
	want, _ := unexpired("", old)
	require.Len(t, want, 2)
	file("templates/team.tmpl", "\n {{ define \"team\" }}<b>🔥</b>{{ end }}\n")
	config := "-config-file=" + file("alertmanager.yml", importedConfig)

	// These runs must not write.
	var status struct{ Config struct{ Original string } }
	require.NoError(t, json.Unmarshal([]byte(send(200, "", "GET", old+"/api/v2/status", "")), &status))
	require.Contains(t, run(3, "-config-file="+file("status.yml", status.Config.Original),
		"-template-dir="+filepath.Join(dir, "templates")), "placeholder <secret>")
	require.Contains(t, run(1), "set -config-file")
	require.Contains(t, run(0, config, "-dry-run"), "2 would be imported")
	require.Empty(t, silencesOf("a"))
	configOf(404, "a")

	require.Contains(t, run(0, config), "1 template files: imported and verified")
	require.Contains(t, run(0, config), "2 already present\nconfiguration with 1 template files: already present")
	require.ElementsMatch(t, want, silencesOf("a"))
	require.Contains(t, configOf(200, "a"), "hunter2")

	// Duramen has the API of Cortex and Mimir, so one tenant can be the source of another.
	run(0, "-from.url="+node, "-from.tenant=a", "-tenant=b")
	require.ElementsMatch(t, want, silencesOf("b"))
	require.Equal(t, configOf(200, "a"), configOf(200, "b"))

	_, ids := unexpired("a", node+"/alertmanager")
	for _, id := range ids {
		send(200, "a", "DELETE", node+"/alertmanager/api/v2/silence/"+id, "")
	}
	changed := "-config-file=" + file("changed.yml", strings.ReplaceAll(importedConfig, "hunter2", "changed"))
	require.Contains(t, run(3, changed), "-overwrite")
	require.Contains(t, configOf(200, "a"), "hunter2")
	require.Contains(t, run(0, changed, "-overwrite"), "a user has expired its copy")
	require.Contains(t, configOf(200, "a"), "changed")
	require.Empty(t, silencesOf("a"))

	// via returns the flag for a proxy that calls intercept before each POST request to a path.
	target, err := url.Parse(node)
	require.NoError(t, err)
	via := func(path string, intercept func(*http.Request)) string {
		proxy := httptest.NewServer(&httputil.ReverseProxy{
			Transport: &http.Transport{DisableKeepAlives: true},
			Rewrite: func(r *httputil.ProxyRequest) {
				if r.SetURL(target); r.In.Method == http.MethodPost && r.In.URL.Path == path {
					intercept(r.Out)
				}
			},
		})
		t.Cleanup(proxy.Close)
		return "-url=" + proxy.URL
	}
	for _, path := range []string{"/alertmanager/api/v2/silences", "/api/v1/alerts"} {
		lossy := via(path, func(r *http.Request) {
			r.Header.Set("X-Scope-OrgID", "elsewhere")
			r.Header.Del("If-Match")
		})
		require.Contains(t, run(3, config, "-tenant=c", lossy), "verification failed")
		configOf(404, "c")
	}
	racing := via("/api/v1/alerts", func(*http.Request) { run(0, changed, "-tenant=c") })
	require.Contains(t, run(3, config, "-tenant=c", racing), "412")
	require.Contains(t, configOf(200, "c"), "changed")

	oversized := addSilence(strings.Repeat("x", 20<<10), `"isRegex":false`, 0)
	require.Contains(t, run(3, config, "-tenant=d"), oversized)
	require.ElementsMatch(t, want, silencesOf("d"))
	configOf(404, "d")
}
