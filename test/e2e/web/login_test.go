package web

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/tenant/auth"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
)

func TestLogin(t *testing.T) {
	token, file := auth.NewToken(), filepath.Join(t.TempDir(), "credentials.yaml")
	setToken := func(token string) {
		content := fmt.Sprintf("credentials: [{name: shop-team, tenants: [shop], may: [read], "+
			"secrets: [{token_sha256: %s}]}]", auth.HashToken(token))
		require.NoError(t, os.WriteFile(file+".new", []byte(content), 0o600))
		require.NoError(t, os.Rename(file+".new", file))
	}
	setToken(token)
	binary, err := process.Build(t.Context(), false)
	require.NoError(t, err)
	node := processtest.Duramen(t, binary, t.TempDir(), "-auth.credentials-file="+file, "-limits.reload-period=100ms")

	logIn := func(p *tab, token string) {
		p.await("the login form", `all(".login input[type=password]").length`)
		eval[any](p, `all(".login input[type=password]")[0].select() ?? null`)
		p.enter(token)
	}
	const stored = `[sessionStorage.length, localStorage.length, document.cookie.length].join()`

	t.Run("single sign-on proxy", func(t *testing.T) {
		target, err := url.Parse(node.URL)
		require.NoError(t, err)
		proxy := httptest.NewServer(&httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) {
			r.SetURL(target)
			r.Out.Header.Set("Authorization", "Bearer "+token)
		}, ErrorHandler: func(http.ResponseWriter, *http.Request, error) {}})
		t.Cleanup(proxy.Close)
		p := open(t, proxy.URL, "/", desktop)
		p.awaitText("No metrics yet")
		require.Zero(t, eval[int](p, `all("button", "Log").length`))
	})

	// A 403 would fail the test, so the pages must request only what the token may read.
	p := open(t, node.URL, "/graph?g0.expr=vector(4711)&g0.tab=1", desktop, "status of 401")
	logIn(p, "dmn_wrong")
	p.awaitText("Login failed: unknown token")
	p.screenshot("login")
	require.Equal(t, "0,0,0", eval[string](p, stored))

	logIn(p, token)
	p.awaitText("shop-team")
	p.await("the result of the linked query", `all("td", "4711").length + all("td", "4,711").length`)
	require.NotNil(t, eval[*string](p, `sessionStorage.getItem("token")`))
	require.Nil(t, eval[*string](p, `localStorage.getItem("token")`))
	require.Zero(t, eval[int](p, `all("nav a", "Cluster").length`))
	for _, page := range []string{"Alerts", "Cardinality", "Tenants", "Activity", "Storage", "Metrics"} {
		p.click("nav a", page)
		p.settle()
	}
	p.awaitText("credentials_file: duramen.token")
	p.screenshot("logged-in")

	p.click("button", "Log out")
	p.click("label", "Remember on this device")
	logIn(p, token)
	p.awaitText("shop-team")
	require.Nil(t, eval[*string](p, `sessionStorage.getItem("token")`))
	require.NotNil(t, eval[*string](p, `localStorage.getItem("token")`))

	// The start page polls for the first samples, so it notices the revocation.
	setToken(auth.NewToken())
	p.awaitText("Your token has expired or was revoked.")
}

func TestOperatorLogsInToServerWithoutTokens(t *testing.T) {
	dir := t.TempDir()
	node := processtest.Duramen(t, duramenBinary, dir, "-server.enable-admin-api=auto")
	token, err := auth.ReadToken(filepath.Join(dir, "data", auth.OperatorTokenFile))
	require.NoError(t, err)

	// A 403 would fail the test, so the pages must work without the admin API.
	var p *tab
	for _, path := range []string{"/", "/alerts", "/cardinality", "/activity", "/storage", "/cluster", "/tenants"} {
		p = open(t, node.URL, path, desktop)
		p.await("the login button", `all("button", "Log in").length`)
	}
	eval[any](p, `all("button", "Log in")[0].click() ?? null`)
	for _, attempt := range [][2]string{{"dmn_wrong", "Login failed: unknown token"}, {token, "local operator"}} {
		p.await("the login form", `all(".login input[type=password]").length`)
		eval[any](p, `all(".login input[type=password]")[0].select() ?? null`)
		p.enter(attempt[0])
		p.awaitText(attempt[1])
	}
}
