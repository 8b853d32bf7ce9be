package auth

import (
	"crypto/tls"
	"crypto/x509"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/issuertest"
)

const identityFile = `credentials:
- {name: part, tenants: [a], may: [read], only: up, identities: [{issuer: i, claims: {groups: part}}]}
- {name: read-a, tenants: [a], may: [read], identities: [{issuer: i, claims: {groups: read-a}}]}
- {name: own-b, tenants: [b], may: [read, rules, write], identities: [{issuer: i, claims: {groups: own-b}}]}
- {name: monitor, may: [monitor], identities: [{issuer: i, claims: {groups: monitor}}]}
- name: claims
  tenants: [c]
  may: [read]
  identities:
  - {issuer: i, claims: {email: a@example.com}}
  - {issuer: i, claims: {/email: b@example.com}}
  - {issuer: i, claims: {/a~1b/0: 12345678901234567890, staff: true}}
- {name: agents, tenant_from: /k8s/ns, may: [write], identities: [{issuer: i, claims: {sub: agent}}]}
- {name: some, tenant_from: /k8s/ns, tenants: [t-*], may: [write], identities: [{issuer: i, claims: {sub: some}}]}
- name: mesh
  tenants: [m]
  may: [write]
  identities: [certificate: {uri: 'spiffe://example.com/agent'}, certificate: {dns: Agent.example.com}]
`

type claims = issuertest.Claims

func groups(names ...string) claims { return claims{"groups": names} }

func workload(subject string, namespace any) claims {
	return claims{"sub": subject, "k8s": claims{"ns": namespace}}
}

func TestOneCredentialMustAuthorizeRequest(t *testing.T) {
	i := issuertest.Start(t)
	g := startGuard(t, t.TempDir(), i)
	get := func(c claims, tenants ...string) *http.Request { return bearer("GET", "/", i.Token(c), tenants...) }
	read, write, rules := Policy{Needs: Read, Supports: tenant.AnyScope()}, Policy{Needs: Write}, Policy{Needs: Rules}
	list, both := Policy{Needs: Read, AllTenants: ListTenants}, groups("own-b", "read-a")
	for name, tc := range map[string]struct {
		policy  Policy
		request *http.Request
		status  int
		want    string
	}{
		"single value":        {read, get(claims{"groups": "read-a"}), 200, "a"},
		"no match":            {Policy{}, get(groups("read")), 403, "matches no credential"},
		"first credential":    {read, get(both, "a"), 200, "a"},
		"second credential":   {rules, get(both, "b"), 200, "b"},
		"mixed permission":    {rules, get(both, "a"), 403, `"own-b" does not cover tenant "a"`},
		"mixed tenants":       {read, get(both, "a|b"), 403, "none of the 2 credentials"},
		"ambiguous query":     {read, get(both), 400, "missing tenant ID"},
		"ambiguous change":    {rules, get(both), 400, "missing tenant ID"},
		"one writable tenant": {write, get(both), 200, "b"},
		"user name":           {read, basic("b", i.Token(both)), 200, "b"},
		"read-only user name": {write, basic("a", i.Token(both)), 403, "does not cover"},
		"unrestricted first":  {read, get(groups("part", "read-a")), 200, "a"},
		"restriction stays":   {read, get(groups("part", "own-b"), "a"), 200, `a[__name__="up"]`},
		"list of all tenants": {list, get(groups("read-a", "monitor")), 200, ""},

		"verified email":    {read, get(claims{"email": "a@example.com", "email_verified": true}), 200, "c"},
		"unverified email":  {read, get(claims{"email": "a@example.com", "email_verified": false}), 403, ""},
		"pointer to email":  {read, get(claims{"email": "b@example.com"}), 403, ""},
		"all claims":        {read, get(claims{"a/b": []uint64{12345678901234567890}, "staff": true}), 200, "c"},
		"one of two claims": {read, get(claims{"a/b": []uint64{12345678901234567890}}), 403, ""},

		"namespace":       {write, get(workload("agent", "shop")), 200, "shop"},
		"other namespace": {write, get(workload("agent", "shop"), "b"), 403, "does not cover"},
		"pattern":         {write, get(workload("agent", "*"), "b"), 403, "matches no credential"},
		"list":            {write, get(workload("agent", []string{"b"})), 403, "matches no credential"},
		"joined IDs":      {write, get(workload("agent", "a|b")), 403, "matches no credential"},
		"system tenant":   {write, get(workload("agent", tenant.System)), 403, "matches no credential"},
		"within tenants":  {write, get(workload("some", "t-1")), 200, "t-1"},
		"sibling tenant":  {write, get(workload("some", "t-1"), "t-2"), 403, "does not cover"},
		"outside tenants": {write, get(workload("some", "b")), 403, "matches no credential"},
	} {
		t.Run(name, func(t *testing.T) {
			w := g.serve(tc.policy, tc.request)
			require.Equal(t, tc.status, w.Code, w.Body.String())
			require.Contains(t, w.Body.String(), tc.want)
			if tc.status == http.StatusOK {
				require.Equal(t, tc.want, w.Body.String())
			}
		})
	}
}

func TestBudgetsApplyPerCredentialAndTenant(t *testing.T) {
	i := issuertest.Start(t)
	g := startGuard(t, t.TempDir(), i)
	key := func(c claims) (key string) {
		record := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { key = ClientKey(r) })
		g.Enforce(Policy{Needs: Write})(record).ServeHTTP(httptest.NewRecorder(), bearer("POST", "/", i.Token(c)))
		require.NotEmpty(t, key)
		return key
	}
	require.Equal(t, key(groups("own-b")), key(claims{"groups": "own-b", "sub": "bob"}))
	require.NotEqual(t, key(workload("agent", "a")), key(workload("agent", "b")))
}

func TestClientCertificates(t *testing.T) {
	g := startGuard(t, t.TempDir(), issuertest.Start(t))
	cert := &x509.Certificate{DNSNames: []string{"x", "agent.Example.com"}, NotAfter: time.Now().Add(time.Hour)}
	state := &tls.ConnectionState{PeerCertificates: []*x509.Certificate{cert}}
	send := func(needs Permission, token string) *httptest.ResponseRecorder {
		r := bearer("POST", "/", token)
		r.TLS = state
		return g.serve(Policy{Needs: needs}, r)
	}
	require.Equal(t, 401, send(Write, "").Code, "the chain is not verified")

	state.VerifiedChains = [][]*x509.Certificate{{cert}}
	require.Equal(t, "m", send(Write, "").Body.String())
	require.Equal(t, "a", send(Write, "static").Body.String())
	require.Equal(t, 401, send(Write, "unknown").Code)
	require.Equal(t, 401, send(0, "").Code)

	cert.DNSNames = []string{"*.example.com", "spiffe://example.com/agent"}
	require.Equal(t, 401, send(Write, "").Code)
	cert.URIs = []*url.URL{{Scheme: "spiffe", Host: "example.com", Path: "/agent"}}
	require.Equal(t, "m", send(Write, "").Body.String())

	cert.NotAfter = time.Now().Add(-time.Second)
	require.Equal(t, 503, send(Write, "").Code)
	require.Equal(t, "close", send(Write, "").Header().Get("Connection"))
}

func TestInvalidIdentitiesAreRejected(t *testing.T) {
	const valid = "issuers: [{name: i, url: 'https://i', audiences: [x]}]\n" + identityFile
	for _, tc := range [][3]string{
		{"https://i", "http://i", "url must be an https URL"},
		{"[x]", "[]", "audiences must list"},
		{"[x]", "['']", "audiences must list"},
		{"[x]", "[x], jwks_url: 'http://i'", "jwks_url must be"},
		{"[x]", "[x], jwks_url: 'https://i', jwks_file: f", "only one of"},
		{"[x]", "[x], login: {client_id: y}", "one of the audiences"},
		{"[x]", "[x], login: {client_id: x}, jwks_file: f", "needs OpenID discovery"},
		{"[x]", "[x]}, {name: i", "name is used"},
		{"[x]", "[x]}, {name: j, url: 'https://i', audiences: [y, x]", "audiences must differ"},
		{"issuer: i", "issuer: j", `issuer is "j"`},
		{"{groups: part}", "{}", "claims is empty"},
		{"staff: true", "staff: ", "must have a name and a value"},
		{"/k8s/ns, tenants", ", tenants", "tenant_from must be"},
		{"name: agents", "name: agents, secrets: [{}]", "cannot be combined with secrets"},
		{"tenants: [m]", "tenant_from: sub", "certificate cannot be combined"},
		{"  may: [write]", "  may: [write, read]", "certificate requires that may is [write]"},
		{"{dns: Agent.example.com}", "{}", "either uri or dns"},
	} {
		_, err := parseFile([]byte(strings.Replace(valid, tc[0], tc[1], 1)))
		require.ErrorContains(t, err, tc[2], tc[1])
	}
}
