package web

import (
	"flag"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/certtest"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/poll"
)

var withProvider = flag.Bool("web.provider", false, "Run the tests that need `make issuers`.")

const teamCredentials = `credentials:
  - {name: shop, tenants: [shop], may: [read, rules], identities: [{issuer: company, claims: {groups: shop}}]}
  - {name: search, tenants: [search], may: [read], only: up, identities: [{issuer: company, claims: {groups: search}}]}
`

// company is a server whose users log in at a real OpenID provider.
type company struct{ node, provider *process.Process }

// startCompany starts both processes. If secret is empty, Duramen is a public client.
func startCompany(t *testing.T, secret, credentials string) company {
	t.Helper()
	if !*withProvider {
		t.Skip("needs -web.provider")
	}
	t.Parallel()
	spec, err := process.Duramen(duramenBinary, t.TempDir(), "-auth.credentials-file=credentials.yaml",
		"-limits.overrides-file=overrides.yaml", "-ruler.receiver-allowed-networks=127.0.0.1/32")
	require.NoError(t, err)
	script, err := process.Tool(".oidc/provider.mjs")
	require.NoError(t, err)
	port, err := process.FreePort()
	require.NoError(t, err)

	ca := certtest.New(t)
	cert, key := ca.Issue(t, "provider")
	provider := processtest.Start(t, process.Spec{
		Name: "provider", Binary: "node", Dir: t.TempDir(), URL: fmt.Sprint("https://localhost:", port), Ready: "/jwks",
		Args:   []string{script, fmt.Sprint(port), cert, key, spec.URL + "/login", secret},
		Client: &http.Client{Transport: &http.Transport{TLSClientConfig: ca.ClientConfig(t), DisableKeepAlives: true}},
	})

	login := "client_id: duramen, scopes: [email, groups]"
	if secret != "" {
		login += ", client_secret_file: secret"
	}
	for name, content := range map[string]string{
		"secret": secret + "\n", "client.yaml": "tls_config: {ca_file: " + ca.File + "}",
		"overrides.yaml": "overrides: {}\n",
		"credentials.yaml": fmt.Sprintf("issuers:\n  - {name: company, url: %q, audiences: [duramen], "+
			"http_client_file: client.yaml, login: {%s}}\n%s", provider.URL, login, credentials),
	} {
		require.NoError(t, os.WriteFile(filepath.Join(spec.Dir, name), []byte(content), 0o600))
	}
	c := company{processtest.Start(t, spec), provider}
	c.awaitLog(t, "issuer keys loaded", 1)
	return c
}

func (c company) awaitLog(t *testing.T, text string, count int) {
	t.Helper()
	poll.Until(t, func() bool { return strings.Count(c.node.LogTail(1<<20), text) >= count },
		2*time.Minute, 100*time.Millisecond, text)
}

// open opens a page, and waits for its login form.
func (c company) open(t *testing.T, path string, expected ...string) *tab {
	t.Helper()
	p := open(t, c.node.URL, path, desktop, append(expected, "status of 401")...)
	p.mu.Lock()
	p.issuer = c.provider.URL
	p.mu.Unlock()
	p.awaitText("Log in with company")
	return p
}

// logIn enters a user name at the provider. The name ends with the user's groups, as in ada+shop.
func (p *tab) logIn(user string) {
	p.t.Helper()
	p.click("button", "Log in with company")
	p.fill("User", user)
	p.press(kb.Enter)
}

// awaitUser waits for the first page after a login. The redirects abandon requests without an event.
func (p *tab) awaitUser(name string) {
	p.t.Helper()
	p.awaitText(name + "@example.com")
	p.mu.Lock()
	defer p.mu.Unlock()
	clear(p.open)
}

func TestSingleSignOn(t *testing.T) {
	c := startCompany(t, "s3cret +/%", teamCredentials)
	const link = "/graph?g0.expr=vector(4711)&g0.tab=1&tenant=shop"
	const result = `all("td", "4711").length + all("td", "4,711").length`

	t.Run("deep link and two credentials", func(t *testing.T) {
		p := c.open(t, link)
		p.screenshot("sso-form")
		p.logIn("ada+shop+search")
		p.awaitUser("ada")
		p.await("the result of the linked query", result)
		p.awaitText("Create alert")
		p.screenshot("sso-logged-in")
		require.Empty(t, eval[string](p, `document.cookie + (localStorage.token ?? "")`))

		p.fill("Tenant", "search")
		p.press(kb.Enter)
		p.await("the restricted view", `all("nav a").length === 2 && !words().includes("Create alert")`)
		p.click("button", "Log out")
		p.awaitText("Log in with company")
		require.Empty(t, eval[string](p, `sessionStorage.token ?? ""`))
	})

	for name, tc := range map[string]struct{ change, want string }{
		"wrong state":    {`a.state = "x"`, "the state of another login"},
		"wrong nonce":    {`a.nonce = "x"`, "the nonce of another login"},
		"wrong verifier": {`a.verifier = a.nonce`, "invalid_grant"},
		"wrong redirect": {`a.issuer.redirect += "?issuer=x"`, "from another issuer"},
		"wrong issuer":   {`a.issuer.url += "x"`, "from another issuer"},
	} {
		t.Run(name, func(t *testing.T) {
			p := c.open(t, link)
			eval[bool](p, `!addEventListener("beforeunload", () => {
				const a = JSON.parse(sessionStorage.login);
				`+tc.change+`;
				sessionStorage.login = JSON.stringify(a);
			})`)
			p.logIn("ada+shop")
			p.awaitText(tc.want)
			require.Empty(t, eval[string](p, `location.search + (sessionStorage.token ?? "")`))

			p.click("button", "Log in with company")
			p.await("the link after a second attempt", result)
		})
	}

	t.Run("no credential", func(t *testing.T) {
		p := c.open(t, "/", "status of 403")
		p.logIn("eve+sales")
		p.awaitText("matches no credential")
		p.setViewport(phoneDark)
		p.screenshot("sso-rejected")

		require.NoError(t, chromedp.Do(p.ctx, chromedp.Navigate(c.node.URL+"/login?code=planted")))
		p.awaitText("the state of another login")
	})
	require.NotRegexp(t, "eyJ|s3cret", c.node.LogTail(1<<20))
}

// TestSingleSignOnResumesAfterExpiry takes a minute, because of the leeway for clocks.
func TestSingleSignOnResumesAfterExpiry(t *testing.T) {
	c := startCompany(t, "", teamCredentials)
	p := c.open(t, "/")
	p.logIn("brief+shop")
	p.awaitUser("brief")
	p.click("nav a", "Activity") // This page polls.
	first := eval[string](p, `sessionStorage.token`)

	c.awaitLog(t, "user logged in", 2)
	p.await("the same page with a new token",
		fmt.Sprintf(`all("main.activity > *").length && sessionStorage.token !== %q`, first))
}

// TestSingleSignOnFromEmptyServerToNotification sets up a team with one command, Prometheus and the web UI.
// Duramen has its default timings.
func TestSingleSignOnFromEmptyServerToNotification(t *testing.T) {
	c, hook := startCompany(t, "", "credentials: []\n"), startWebhook(t)
	ctl, err := process.BuildCommand(t.Context(), "duramenctl", false)
	require.NoError(t, err)

	begin := time.Now()
	create := exec.CommandContext(t.Context(), ctl, "tenant", "create", "shop", "-url="+c.node.URL,
		"-credentials-file=credentials.yaml", "-overrides-file=overrides.yaml",
		"-limit=max_global_series_per_user=777", "-login=company:groups=shop")
	create.Dir, create.Stderr = c.node.Dir, t.Output()
	out, err := create.Output()
	require.NoError(t, err)
	c.awaitLog(t, "credentials loaded", 2)
	remoteWrite, _, _ := strings.Cut(string(out), "---")
	processtest.Prometheus(t, t.TempDir(), remoteWrite+
		"scrape_configs: [{job_name: checkout, scrape_interval: 15s, static_configs: [{targets: ['127.0.0.1:1']}]}]")

	p := c.open(t, "/alerts", noConfiguration(c.node.URL))
	p.logIn("ada+shop")
	p.awaitUser("ada")
	p.click("a", "Add receiver")
	p.click("button", "Webhook")
	p.fill("Name", "team-chat")
	p.fill("URL", hook.URL)
	p.click("button", "Save receiver")
	p.awaitText("Configuration saved.")

	p.click("nav a", "Query")
	p.await("the editor", `all(".cm-editor.cm-focused").length`)
	p.press("up == 0")
	poll.Until(t, func() bool {
		p.click("button", "Run")
		p.settle()
		return eval[bool](p, `all(".u-over").length > 0`)
	}, 2*time.Minute, time.Second)
	p.click("button", "Create alert")
	p.fill("Name", "TargetDown")
	p.fill("For", "0s")
	p.fill("Summary", "{{ $labels.job }} is down.")
	p.awaitText("Notifies: team-chat")
	p.click("button", "Save alert")
	p.await("the rule", `all("button.alert", "TargetDown").length`)

	p.click("nav a", "Tenants")
	p.awaitText("777")
	p.screenshot("sso-limit")
	poll.Until(t, func() bool { return strings.Contains(hook.received(), "checkout is down.") },
		5*time.Minute-time.Since(begin), 100*time.Millisecond)
	t.Logf("first notification after %s", time.Since(begin).Round(time.Second))
}
