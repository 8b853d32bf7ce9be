package web

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/tenant/auth"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
)

func TestDataHealthAndTokens(t *testing.T) {
	file := filepath.Join(t.TempDir(), "credentials.yaml")
	require.NoError(t, os.WriteFile(file, fmt.Appendf(nil, `credentials:
- {name: platform, tenants: ['*'], may: [read, rules, operate], secrets: [{token_sha256: %s}]}
- name: shop-prometheus
  tenants: [shop]
  may: [write]
  expect: continuous
  secrets: [{token_sha256: %s, until: %q}, {token_sha256: %s, until: '2020-01-01T00:00:00Z'}]`,
		auth.HashToken("platform"), auth.HashToken("new"), time.Now().Add(72*time.Hour).Format(time.RFC3339),
		auth.HashToken("old")), 0o600))
	binary, err := process.Build(t.Context(), false)
	require.NoError(t, err)
	node := processtest.Duramen(t, binary, t.TempDir(), "-auth.credentials-file="+file,
		"-limits.max-global-series-per-user=3", "-limits.rules-disabled")
	post := func(token, path, body string) {
		url := strings.Replace(node.URL, "//", "//shop:"+token+"@", 1) + path
		res, err := http.Post(url, "text/plain", strings.NewReader(body+"\n"))
		require.NoError(t, err)
		require.NoError(t, res.Body.Close())
	}

	p := open(t, node.URL, "/tenants?view=health&tenant=shop", desktop, "status of 401")
	p.await("the login form", `all(".login input[type=password]").length`)
	eval[any](p, `all(".login input[type=password]")[0].select() ?? null`)
	p.enter("platform")
	p.awaitText("No client has written")
	require.Zero(t, eval[int](p, `all(".success").length`))

	const write = "/api/v1/import/prometheus"
	post("platform", "/api/v1/rules/shop", "{name: targets, rules: [{alert: Down, expr: up == 0}]}")
	post("new", write, fmt.Sprint(`up{cluster="edge"} 1 `, time.Now().Add(-20*time.Minute).UnixMilli()))
	for _, series := range []string{ // The third series takes the place of the lagging one.
		`up{cluster="prod"}`, `up{cluster="<img src=x>"}`, `third{cluster="prod"}`, `extra{cluster="prod"}`,
	} {
		post("new", write, series+" 1")
	}
	post("old", write, "up 1")

	p.click("button", "Tokens")
	p.awaitText("None recorded")
	p.awaitText(auth.HashToken("new").String()[:8])
	p.screenshot("tokens")

	p.click("button", "Usage")
	p.awaitText("Active series")
	p.screenshot("tenant-usage")
	p.click("button", "Data health")
	for _, text := range []string{"Lagging", "<img src=x>", "token has expired", "series_limit", "1 failing rule"} {
		p.awaitText(text)
	}
	p.screenshot("data-health")
	p.setViewport(phone)
	p.settle()
	p.screenshot("data-health-phone")
	require.True(t, eval[bool](p, `document.documentElement.scrollWidth <= innerWidth`))
}
