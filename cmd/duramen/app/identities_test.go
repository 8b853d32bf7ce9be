package app

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/collector/pdata/pmetric/pmetricotlp"
	"google.golang.org/grpc"
	grpccodes "google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/certtest"
	"github.com/duramendb/duramen/test/issuertest"
	"github.com/duramendb/duramen/test/otlptest"
	"github.com/duramendb/duramen/test/poll"
)

// writeIdentities is like writeCredentials, but a group with the name of each credential replaces its
// token. The group "owner-b" has all permissions for the tenant b. A certificate for localhost may write to a.
func writeIdentities(t *testing.T, i *issuertest.Issuer) string {
	t.Helper()
	file := "issuers: [" + i.Entry("i") + "]\ncredentials:\n" +
		"- {name: mesh, tenants: [a], may: [write], identities: [certificate: {dns: localhost}]}\n"
	add := func(name, rest string) {
		file += fmt.Sprintf("- {name: %s, identities: [{issuer: i, claims: {groups: %[1]s}}], %s}\n", name, rest)
	}
	add("owner-b", "tenants: [b], may: [write, read, rules, silence, admin]")
	add("both", "tenants: [a, b], may: [read]")
	add("part", `tenants: [a, b], may: [read], only: '{team="x"}'`)
	for _, p := range permissions {
		add(p, "tenants: [a], may: ["+p+"]")
	}
	path := filepath.Join(t.TempDir(), "credentials.yaml")
	require.NoError(t, os.WriteFile(path, []byte(file), 0o600))
	return "-auth.credentials-file=" + path
}

// TestEveryRouteRequiresDocumentedPermissionOfIdentities runs the permission matrix with JWTs and certificates.
func TestEveryRouteRequiresDocumentedPermissionOfIdentities(t *testing.T) {
	i, checked := issuertest.Start(t), 0
	single, double := map[string]string{}, map[string]string{}
	for _, name := range append([]string{"both", "part"}, permissions...) {
		single[name] = i.Token(issuertest.Claims{"groups": name})
		double[name] = i.Token(issuertest.Claims{"groups": []string{name, "owner-b"}})
	}
	single["unknown"] = i.Token(issuertest.Claims{"groups": permissions, "aud": "other"})
	chains := [][]*x509.Certificate{{{DNSNames: []string{"localhost"}, NotAfter: time.Now().Add(time.Hour)}}}

	forEachRequest(t, []string{writeIdentities(t, i)}, func(h http.Handler, method, path, cell string) {
		rule := parseAccessRule(cell, method)
		// Each request has the certificate, which must have no effect beside a token.
		send := func(token, header string) *httptest.ResponseRecorder {
			w, r := httptest.NewRecorder(), httptest.NewRequest(method, path, nil)
			r.Header.Set("Authorization", "Bearer "+token)
			r.Header.Set(tenant.HeaderName, header)
			r.TLS = &tls.ConnectionState{VerifiedChains: chains}
			h.ServeHTTP(w, r)
			checked++
			return w
		}
		requireLike := func(name, token, header string) {
			w := send(token, header)
			code, tenantID := rule.expect(path, name, header)
			require.Equal(t, code, w.Code, "%s %s as %q, tenant %q: %s", method, path, name, header, w.Body)
			if code == http.StatusOK {
				require.Equal(t, tenantID, w.Body.String(), "%s %s as %q", method, path, name)
			}
		}

		for _, header := range []string{"", "a", "b", "a|b"} {
			for name, token := range single {
				requireLike(name, token, header)
			}
			if rule.needs == "write" {
				requireLike("write", "", header)
			} else {
				requireLike("", "", header)
			}
		}
		for name, token := range double { // The permissions for b must add nothing for a.
			requireLike(name, token, "a")
			code, _ := rule.expect(path, name, "a|b")
			require.Equal(t, code == http.StatusOK, send(token, "a|b").Code == http.StatusOK, "%s as %s", path, name)
			if rule.needs != "monitor" && rule.needs != "operate" {
				require.Equal(t, http.StatusOK, send(token, "b").Code, "%s as %s", path, name)
			}
		}
	})
	t.Logf("checked %d requests", checked)
}

// TestIdentitiesWorkAtEveryEntryPoint uses a cluster, so that members forward writes, queries and silences.
func TestIdentitiesWorkAtEveryEntryPoint(t *testing.T) {
	i, c := issuertest.Start(t), newCluster(t)
	token := i.Token(issuertest.Claims{"groups": []string{"write", "both", "owner-b"}, "name": "Ada"})
	for _, zone := range []string{"a", "b", "c"} {
		c.start(zone+"-0", zone, roleAll, writeIdentities(t, i), "-memberlist.encryption-keys="+strings.Repeat("A", 32))
	}
	c.waitActive()

	n := c.nodes["a-0"]
	n.expect(204, "POST", "/write?u=a&p="+token, "m_v1 value=1")
	n.expect(204, "POST", "/api/v2/write", "m_v2 value=1", "Authorization", "Token "+token, tenant.HeaderName, "b")
	basic := httptest.NewRequest("GET", "/", nil)
	basic.SetBasicAuth("b", token)
	n.expect(204, "POST", "/api/v1/import/prometheus", "m_text 1", "Authorization", basic.Header.Get("Authorization"))
	res := n.expect(200, "GET", "/api/v1/whoami", "", "Authorization", "Bearer opaque", "X-ID-Token", token)
	require.Regexp(t, `"tenant_required":true.*"subject":"ada","user":"Ada","credentials":.*owner-b.*both.*write`,
		res.body)

	monitor := i.Token(issuertest.Claims{"groups": []string{"monitor", "owner-b"}})
	res = n.expect(200, "GET", "/api/v1/data_health", "", "Authorization", "Bearer "+monitor)
	require.Contains(t, res.body, `"tenant":"b"`, "the default tenant must be that of queries")

	silence := fmt.Sprintf(`{"matchers": [{"name": "a", "value": "b", "isRegex": false}], "createdBy": "a", `+
		`"comment": "c", "startsAt": %q, "endsAt": %q}`,
		time.Now().Format(time.RFC3339), time.Now().Add(time.Hour).Format(time.RFC3339))
	for name, n := range c.nodes {
		n.token = token
		require.Less(t, n.push("/api/v1/push", "a", "remote_"+name[:1], 1, time.Now()).status, 300)
		n.expect(403, "POST", "/alertmanager/api/v2/silences", silence, tenant.HeaderName, "a")
		for _, r := range [][2]string{
			{"/metrics/job/" + name, "pushed 1\n"},
			{"/api/v1/alerts", configDocument("{route: {receiver: r}, receivers: [{name: r}]}")},
			{"/alertmanager/api/v2/silences", silence},
		} {
			poll.Until(t, func() bool {
				res = n.do("POST", r[0], strings.NewReader(r[1]), tenant.HeaderName, "b")
				return res.status != http.StatusServiceUnavailable
			}, time.Minute, 50*time.Millisecond, r[0])
			require.Less(t, res.status, 300, "%s: %s", r[0], res.body)
		}
		for _, path := range []string{"/federate?match[]=", "/api/v1/query?query="} {
			res = n.expect(200, "GET", path+`{__name__=~"m_.*"}`, "", tenant.HeaderName, "a|b")
			require.Equal(t, 3, strings.Count(res.body, tenant.Label), res.body)
		}
		require.NotContains(t, n.log.String(), "eyJ")
	}
}

func TestIdentitiesOverTLS(t *testing.T) {
	i, ca, webConfig := issuertest.Start(t), certtest.New(t), filepath.Join(t.TempDir(), "web.yaml")
	cert, key := ca.Issue(t, "server")
	require.NoError(t, os.WriteFile(webConfig, fmt.Appendf(nil, "tls_server_config: {cert_file: %s, key_file: %s, "+
		"client_ca_file: %s, client_auth_type: VerifyClientCertIfGiven}", cert, key, ca.File), 0o600))
	a := runProtected(t, testConfig(t.TempDir(), writeIdentities(t, i), "-server.web-config-file="+webConfig))
	poll.Until(t, a.started.Load, time.Minute, time.Millisecond)

	export := func(metric, token string, certificates []tls.Certificate) grpccodes.Code {
		cfg := ca.ClientConfig(t)
		cfg.Certificates = certificates
		conn, err := grpc.NewClient(a.http.Address(), grpc.WithTransportCredentials(credentials.NewTLS(cfg)))
		require.NoError(t, err)
		defer conn.Close()
		request := pmetricotlp.NewExportRequest()
		otlptest.AddGauge(otlptest.AddResource(request.Metrics()), metric, time.Now(), 1)
		ctx := t.Context()
		if token != "" {
			ctx = metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+token)
		}
		_, err = pmetricotlp.NewGRPCClient(conn).Export(ctx, request)
		return status.Code(err)
	}
	token := i.Token(issuertest.Claims{"groups": []string{"write", "read"}})
	require.Equal(t, grpccodes.OK, export("m_jwt", token, nil))
	require.Equal(t, grpccodes.OK, export("m_certificate", "", ca.ClientConfig(t).Certificates))
	require.Equal(t, grpccodes.Unauthenticated, export("m_none", "", nil))
	require.NotEqual(t, grpccodes.OK, export("m_foreign", "", certtest.New(t).ClientConfig(t).Certificates))
	i.Intercept(http.NotFound)
	require.Equal(t, grpccodes.Unavailable, export("m_new_key", i.Sign(issuertest.NewKey(t), nil), nil))

	transport := &http.Transport{TLSClientConfig: ca.ClientConfig(t), DisableKeepAlives: true}
	n := &node{t: t, url: "https://" + a.http.Address(), client: &http.Client{Transport: transport}}
	n.expect(204, "POST", "/write", "m_influx value=1")
	n.expect(403, "POST", "/write", "m_forged value=1", "Sec-Fetch-Site", "cross-site")
	n.expect(401, "GET", "/api/v1/label/__name__/values", "")
	n.token = token
	require.Contains(t, n.expect(200, "GET", "/api/v1/label/__name__/values", "").body,
		`["m_certificate","m_influx","m_jwt"]`)
}
