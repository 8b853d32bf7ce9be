package attacks

import (
	"crypto/tls"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/certtest"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/poll"
)

// startAlertingNode starts a node on which the tenants "shared" and "own" have a firing alert. The
// first uses the operator's Alertmanager, and the second its own. It returns the node's URL.
func startAlertingNode(t *testing.T, operatorURL, ownURL, clientSettings string) string {
	t.Helper()
	dir := t.TempDir()
	clientFile, overridesFile := filepath.Join(dir, "client.yml"), filepath.Join(dir, "overrides.yml")
	require.NoError(t, os.WriteFile(clientFile, []byte(clientSettings), 0o600))
	require.NoError(t, os.WriteFile(overridesFile,
		fmt.Appendf(nil, "overrides: {own: {alertmanager_urls: %q}}", ownURL), 0o600))
	node := processtest.Duramen(t, duramenBinary, dir, "-ruler.alertmanager-urls="+operatorURL,
		"-ruler.alertmanager-client-file="+clientFile, "-limits.overrides-file="+overridesFile)

	for _, id := range []string{"shared", "own"} {
		c := client.Duramen(node.URL, id)
		r, err := c.Post(t.Context(), "/prometheus/config/v1/rules/test",
			"{name: test, interval: 1s, query_offset: 0s, rules: [{alert: Always, expr: vector(1)}]}")
		c.CloseIdle()
		require.NoError(t, err)
		require.True(t, r.OK(), r.Body)
	}
	return node.URL
}

// recordRequests returns a handler that responds with 200, and a function that waits for the
// handler's next request.
func recordRequests(t *testing.T) (http.HandlerFunc, func() *http.Request) {
	t.Helper()
	requests := make(chan *http.Request, 1)
	handler := func(_ http.ResponseWriter, r *http.Request) {
		select {
		case requests <- r.Clone(t.Context()):
		default:
		}
	}
	return handler, func() *http.Request {
		select {
		case r := <-requests:
			return r
		case <-time.After(time.Minute):
			require.FailNow(t, "the Alertmanager received no request")
			return nil
		}
	}
}

func TestAlertmanagerRedirectIsNotFollowed(t *testing.T) {
	t.Parallel()
	var followed atomic.Bool
	internal := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { followed.Store(true) }))
	t.Cleanup(internal.Close)
	var attempts sync.Map
	var retried atomic.Int64
	redirecting := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		count, _ := attempts.LoadOrStore(r.URL.Path, new(atomic.Int64))
		if count.(*atomic.Int64).Add(1) == 2 {
			retried.Add(1)
		}
		http.Redirect(w, r, internal.URL, http.StatusTemporaryRedirect)
	}))
	t.Cleanup(redirecting.Close)

	startAlertingNode(t, redirecting.URL+"/operator", redirecting.URL+"/own", "follow_redirects: true")
	// A retry shows that the first request has ended, and that it counted as a failure.
	poll.Until(t, func() bool { return retried.Load() == 2 || followed.Load() }, time.Minute,
		20*time.Millisecond)
	require.False(t, followed.Load())
}

func TestTenantAlertmanagerGetsNoOperatorCredentials(t *testing.T) {
	t.Parallel()
	authority := certtest.New(t)
	cert, key := authority.Issue(t, "ruler")
	start := func() (string, func() *http.Request) {
		handler, next := recordRequests(t)
		server := httptest.NewUnstartedServer(handler)
		server.TLS = authority.ServerConfig(t, false)
		server.TLS.ClientAuth = tls.RequestClientCert
		server.StartTLS()
		t.Cleanup(server.Close)
		return server.URL, next
	}
	operatorURL, nextOperatorRequest := start()
	ownURL, nextOwnRequest := start()
	startAlertingNode(t, operatorURL, ownURL, fmt.Sprintf(`
authorization: {credentials: operator-token}
http_headers: {X-Api-Key: {secrets: [operator-key]}, X-Scope-OrgID: {values: [operator]}}
tls_config: {ca_file: %s, cert_file: %s, key_file: %s}`, authority.File, cert, key))

	r := nextOperatorRequest()
	require.Equal(t, "Bearer operator-token", r.Header.Get("Authorization"))
	require.Equal(t, "operator-key", r.Header.Get("X-Api-Key"))
	require.Equal(t, []string{"operator"}, r.Header.Values("X-Scope-OrgID"))
	require.NotEmpty(t, r.TLS.PeerCertificates)

	r = nextOwnRequest() // The request arrives only if the ruler uses the CA of the client file.
	require.NotContains(t, fmt.Sprint(r.Header), "operator")
	require.Equal(t, "own", r.Header.Get("X-Scope-OrgID"))
	require.Empty(t, r.TLS.PeerCertificates)
}

func TestTenantAlertmanagerUsesProxyAndItsOwnPassword(t *testing.T) {
	t.Parallel()
	handler, next := recordRequests(t)
	proxy := httptest.NewServer(handler)
	t.Cleanup(proxy.Close)
	startAlertingNode(t, "", "http://team:team-password@127.0.0.2:1",
		"basic_auth: {username: operator, password: operator-password}\nproxy_url: "+proxy.URL)

	r := next()
	require.Equal(t, "127.0.0.2:1", r.Host)
	_, password, _ := r.BasicAuth()
	require.Equal(t, "team-password", password)
}

func TestTenantSeesOnlySchemeAndHostOfAlertmanager(t *testing.T) {
	t.Parallel()
	failing := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		http.Error(w, "cannot forward "+r.URL.String(), http.StatusBadGateway)
	}))
	t.Cleanup(failing.Close)
	withTokens := strings.Replace(failing.URL, "://", "://user:hunter2@", 1) + "/hunter2?token=hunter2"
	url := startAlertingNode(t, withTokens, withTokens+"-own", "{}")

	for _, id := range []string{"shared", "own"} {
		c := client.Duramen(url, id)
		t.Cleanup(c.CloseIdle)
		poll.Until(t, func() bool {
			failures, err := c.Metric(t.Context(), "duramen_ruler_notification_failures_total")
			return err == nil && failures > 0
		}, time.Minute, 20*time.Millisecond)

		var found struct{ ActiveAlertmanagers []struct{ URL string } }
		require.NoError(t, c.GetAPI(t.Context(), "/api/v1/alertmanagers", &found))
		require.Equal(t, []struct{ URL string }{{failing.URL}}, found.ActiveAlertmanagers)

		for _, path := range []string{
			"/api/v1/user_limits", "/api/v1/rule_groups", "/api/v1/tenants", "/api/v1/cluster", "/healthz", "/metrics",
			"/prometheus/api/v1/rules", "/prometheus/api/v1/alerts", "/prometheus/api/v1/status/config",
			"/prometheus/api/v1/status/flags",
		} {
			r, err := c.Get(t.Context(), path)
			require.NoError(t, err)
			require.NotEqual(t, http.StatusNotFound, r.Status, path)
			require.NotContains(t, r.Body, "hunter2", path)
		}
	}
}
