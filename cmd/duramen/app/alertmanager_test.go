package app

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/alertmanager/amapi"
	"github.com/duramendb/duramen/alertmanager/amconfig"
	"github.com/duramendb/duramen/tenant"
)

const webhookConfig = "route: {receiver: r}\nreceivers: [{name: r, webhook_configs: [{url: %q}]}]\n"

func configDocument(text string) string { return fmt.Sprintf(`{"alertmanager_config": %q}`, text) }

func (n *node) expect(status int, method, path, body string, header ...string) response {
	n.t.Helper()
	res := n.do(method, path, strings.NewReader(body), header...)
	require.Equal(n.t, status, res.status, "%s %.200s %.200s: %s", method, path, body, res.body)
	return res
}

func TestAlertmanagerConfigAPI(t *testing.T) {
	n := startNode(t, testConfig(t.TempDir()))
	missing := n.expect(404, "GET", amapi.ConfigPath, "").header.Get("ETag")
	text := "\n  # comment\n" + fmt.Sprintf(webhookConfig, "https://example.net/hunter2")
	files := map[string]string{"a": " \tx\n\n", "b": "\n", "c": "1", "d": "x \r\n\ty\n"}
	document, err := json.Marshal(map[string]any{"alertmanager_config": text, "template_files": files})
	require.NoError(t, err)
	n.expect(201, "POST", amapi.ConfigPath, string(document), "If-Match", missing)
	n.expect(412, "POST", amapi.ConfigPath, configDocument(text), "If-Match", missing)
	require.Contains(t, n.expect(400, "POST", amapi.ConfigPath, configDocument(text+"typo: 1")).body, "line 5")
	n.expect(400, "POST", amapi.ConfigPath, "")
	n.expect(400, "POST", amapi.ConfigPath, configDocument(text+"global: {resolve_timeout: 0s}"))

	var stored amconfig.Definition
	res := n.expect(200, "GET", amapi.ConfigPath, "")
	require.NoError(t, yaml.Unmarshal([]byte(res.body), &stored))
	require.Equal(t, amconfig.Definition{Text: text, Templates: files}, stored)
	require.NotContains(t, n.expect(200, "GET", amapi.V2Path+"/status", "").body, "hunter2")
	n.expect(404, "GET", amapi.ConfigPath, "", tenant.HeaderName, "other")

	n.expect(200, "DELETE", amapi.ConfigPath, "", "If-Match", res.header.Get("ETag"))
	n.expect(404, "GET", amapi.ConfigPath, "")
	res = n.expect(201, "POST", amapi.ConfigPath, configDocument(text+"tracing: {endpoint: a}"))
	require.Contains(t, res.header.Get("Warning"), "tracing is ignored")
}

func TestOnlyLocalClientsReachPrivateReceivers(t *testing.T) {
	var calls atomic.Int32
	hook := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { calls.Add(1) }))
	defer hook.Close()
	document, tenants := configDocument(fmt.Sprintf(webhookConfig, hook.URL)), 0
	// reached returns how many of a stored and an unsaved configuration reach the receiver.
	reached := func(n *node, header ...string) int {
		for _, body := range []string{"", document} {
			tenants++
			header := append([]string{tenant.HeaderName, fmt.Sprint("t", tenants)}, header...)
			n.expect(201, "POST", amapi.ConfigPath, document, header...)
			n.expect(200, "POST", amapi.NotificationsPath+"/test?receiver=r", body, header...)
		}
		return int(calls.Swap(0))
	}

	n := startNode(t, testConfig(t.TempDir(), "-server.enable-admin-api=true"))
	require.Equal(t, 2, reached(n))
	require.Zero(t, reached(n, "X-Forwarded-Proto", "https"))
	remoteEdit := n.expect(201, "POST", amapi.ConfigPath, document, tenant.HeaderName, "t1", "Via", "1.1 proxy")
	require.Contains(t, remoteEdit.header.Get("Warning"), "receiver_allowed_networks")
	target, err := url.Parse(n.url)
	require.NoError(t, err)
	proxy := httptest.NewServer(httputil.NewSingleHostReverseProxy(target))
	defer proxy.Close()
	n.url = proxy.URL
	require.Zero(t, reached(n))

	if runtime.GOOS == "linux" && os.Geteuid() == 0 { // Only root can give a socket to another user.
		dialer := net.Dialer{Control: func(_, _ string, socket syscall.RawConn) error {
			var chownErr error
			err := socket.Control(func(fd uintptr) { chownErr = syscall.Fchown(int(fd), 65534, -1) })
			return errors.Join(err, chownErr)
		}}
		withoutHeaders := httptest.NewServer(&httputil.ReverseProxy{
			Rewrite:   func(r *httputil.ProxyRequest) { r.SetURL(target) },
			Transport: &http.Transport{DialContext: dialer.DialContext, DisableKeepAlives: true},
		})
		defer withoutHeaders.Close()
		n.url = withoutHeaders.URL
		require.Zero(t, reached(n))
	}

	const noAdmin = "-server.enable-admin-api=false"
	require.Zero(t, reached(startNode(t, testConfig(t.TempDir(), noAdmin))))
	allowed := testConfig(t.TempDir(), noAdmin, "-ruler.receiver-allowed-networks=127.0.0.1/32")
	require.Equal(t, 2, reached(startNode(t, allowed)))
}

func TestAlertmanagerRejectsBadInput(t *testing.T) {
	n := startNode(t, testConfig(t.TempDir()))
	const alerts, silences = amapi.V2Path + "/alerts", amapi.V2Path + "/silences"
	silence := func(matcher string) string {
		return `{"endsAt":"9999-12-31T23:59:59-23:00","matchers":[` + matcher + `]}`
	}
	regex := func(pattern string) string { return fmt.Sprintf(`{"name":"a","isRegex":true,"value":%q}`, pattern) }
	bomb := strings.Repeat("a{1000}", 500)
	for _, body := range []string{
		"", "null", "[]", silence(""), silence("null"), silence(regex(".*")), silence(regex("(")), silence(regex(bomb)),
		`{"matchers":[{"name":"a","value":"b"}]}`,
	} {
		n.expect(400, "POST", silences, body)
	}
	for _, body := range []string{
		"", "{}", "[null]", `[{"labels":{"a":""}}]`, `[{"labels":{"":"b"}}]`, `[{"labels":{"a":"b"},"endsAt":"x"}]`,
		`[{"labels":{"a":"` + strings.Repeat("x", 40_000) + `"}}]`,
	} {
		n.expect(400, "POST", alerts, body)
	}
	for _, query := range []string{"filter=a", "active=x", "receiver=(", "receiver=" + url.QueryEscape(bomb)} {
		n.expect(400, "GET", alerts+"?"+query, "")
	}

	require.Empty(t, n.expect(200, "POST", silences, silence(regex("b"))).header.Get("Warning"), "the time is stored")
	n.expect(200, "POST", alerts, `[{"labels":{"a":"b"},"generatorURL":"javascript://%0aalert(1)"}]`)
	require.NotContains(t, n.expect(200, "GET", alerts, "").body, "javascript")
	require.Contains(t, n.expect(200, "GET", alerts+"/groups?filter=a=b", "").body, `"suppressed"`)
	require.JSONEq(t, "[]", n.expect(200, "GET", alerts+"?silenced=false", "").body)
}

func TestTenantsCannotSeeOrUseOtherRoutesOfTheOperator(t *testing.T) {
	file := filepath.Join(t.TempDir(), "alertmanager.yml")
	require.NoError(t, os.WriteFile(file, []byte(`
route: {receiver: rest, routes: [{matchers: [tenant=acme], receiver: acme-pager}, {matchers: [tenant!=acme]}]}
receivers: [{name: rest}, {name: acme-pager}]`), 0o600))
	n := startNode(t, testConfig(t.TempDir(), "-ruler.alertmanager-config-file="+file,
		"-ruler.alertmanager-tenant-label=tenant", "-server.enable-admin-api=false"))
	for _, path := range []string{
		amapi.V2Path + "/status", amapi.V2Path + "/receivers",
		amapi.NotificationsPath + "/route?labels=" + url.QueryEscape(`{"a":"b"}`),
	} {
		require.NotContains(t, n.expect(200, "GET", path, "").body, "acme")
	}
	n.expect(200, "POST", amapi.V2Path+"/alerts", `[{"labels":{"tenant":"acme"}}]`)
	require.NotContains(t, n.expect(200, "GET", amapi.V2Path+"/alerts", "").body, "acme-pager")
	n.expect(403, "POST", amapi.V2Path+"/silences", "{}", tenant.HeaderName, tenant.System)
}
