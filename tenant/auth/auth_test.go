package auth

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/tenant"
)

// entry returns one line of a credentials file. The token of the credential is its name.
func entry(name, tenants, may string) string {
	return fmt.Sprintf("- {name: %s, tenants: %s, may: %s, secrets: [{token_sha256: %s}]}\n",
		name, tenants, may, HashToken(name))
}

var testFile = "credentials:\n" +
	entry("one", "[a]", "[read, write]") +
	entry("two", "[a, b]", "[read]") +
	entry("prefix", "[team-*]", "[read]") +
	entry("all", "['*']", "[read, write, rules]") +
	entry("root", "['*']", "[rules, operate]") +
	entry("monitor", "[]", "[monitor]") +
	entry("part", "[a, b]", `[read], only: '{team="x"}'`)

// testGuard is a Guard with a replaceable credentials file and clock.
type testGuard struct {
	*Guard

	t        testing.TB
	logs     bytes.Buffer
	now      time.Time
	clockErr error
}

func newTestGuard(t testing.TB, file string) *testGuard {
	t.Helper()
	g := &testGuard{t: t, now: time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)}
	g.Guard = NewGuard(Config{CredentialsFile: filepath.Join(t.TempDir(), "credentials.yaml")}, Options{
		Now: func() time.Time { return g.now }, CheckClock: func(time.Time) error { return g.clockErr },
	}, slog.New(slog.NewTextHandler(&g.logs, nil)), nil)
	require.NoError(t, g.load(file))
	return g
}

func (g *testGuard) load(file string) error {
	require.NoError(g.t, os.WriteFile(g.cfg.CredentialsFile, []byte(file), 0o600))
	return g.Reload()
}

// serve sends a request through a policy. The body of a successful response is the tenant IDs,
// followed by the matchers of a restricted credential.
func (g *testGuard) serve(p Policy, r *http.Request) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	g.Enforce(p)(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		scope, _ := tenant.ScopeFromContext(r.Context())
		_, _ = io.WriteString(w, scope.Name())
		if scope.Restricted() {
			_, _ = fmt.Fprint(w, scope.Only)
		}
	})).ServeHTTP(w, r)
	return w
}

func bearer(method, target, token string, tenants ...string) *http.Request {
	r := httptest.NewRequest(method, target, nil)
	r.Header.Set("Authorization", "Bearer "+token)
	for _, id := range tenants {
		r.Header.Add(tenant.HeaderName, id)
	}
	return r
}

func basic(user, token string, tenants ...string) *http.Request {
	r := bearer(http.MethodGet, "/", "", tenants...)
	r.SetBasicAuth(user, token)
	return r
}

func TestTenantSelection(t *testing.T) {
	g := newTestGuard(t, testFile)
	get := func(token string, tenants ...string) *http.Request { return bearer("GET", "/", token, tenants...) }
	read, list := Policy{Needs: Read}, Policy{Needs: Read, AllTenants: ListTenants}
	query := Policy{Needs: Read, Supports: tenant.AnyScope()}
	write := Policy{Needs: Write, Supports: tenant.AnyScope()}
	for name, tc := range map[string]struct {
		policy  Policy
		request *http.Request
		status  int
		want    string // the tenant, or a part of the error
	}{
		"only tenant":              {read, get("one"), 200, "a"},
		"covered header":           {read, get("two", "b"), 200, "b"},
		"several without a header": {read, get("two"), 400, "covers several tenants"},
		"prefix without a header":  {read, get("prefix"), 400, "covers several tenants"},
		"prefix":                   {read, get("prefix", "team-x"), 200, "team-x"},
		"outside of the prefix":    {read, get("prefix", "tea"), 403, `does not cover tenant "tea"`},
		"ID is not a prefix":       {read, get("one", "ab"), 403, "does not cover"},
		"header is not a pattern":  {read, get("one", "*"), 403, "does not cover"},
		"repeated header":          {read, get("two", "a", "b"), 400, "more than once"},
		"invalid ID":               {read, get("all", "../a"), 400, "tenant ID"},
		"user name":                {read, basic("b", "two"), 200, "b"},
		"user name and header":     {read, basic("b", "two", "b"), 200, "b"},
		"conflicting user name":    {read, basic("b", "two", "a"), 403, "user name"},
		"ignored user name":        {read, basic("prometheus", "one"), 200, "a"},
		"invalid user name":        {read, basic("x@y.example", "all", "a"), 200, "a"},
		"token as the user name":   {read, basic("one", ""), 401, "missing token"},
		"unknown token":            {read, get("three", "a"), 401, "unknown token"},
		"hash as the token":        {read, get(HashToken("one").String()), 401, "unknown token"},
		"missing permission":       {Policy{Needs: Admin}, get("one"), 403, `lacks the permission "admin"`},
		"ignored parameter":        {read, bearer("GET", "/?tenant=b", "one"), 200, "a"},

		"list of the own tenant":   {list, get("one"), 200, "a"},
		"list by parameter":        {list, bearer("GET", "/?tenant=b", "two"), 200, "b"},
		"list of another tenant":   {list, bearer("GET", "/?tenant=b", "one"), 403, "does not cover"},
		"parameter against header": {list, bearer("GET", "/?tenant=b", "two", "a"), 403, "parameter tenant"},
		"* does not list all":      {list, get("all"), 400, "covers several tenants"},
		"monitor lists all":        {list, get("monitor", "a"), 200, ""},
		"monitor lists one":        {list, bearer("GET", "/?tenant=b", "monitor"), 200, "b"},

		"several tenants":           {query, get("two", "b|a|b"), 200, "a|b"},
		"duplicates of one tenant":  {read, get("one", "a|a"), 200, "a"},
		"several in the user name":  {query, basic("a|b", "two"), 200, "a|b"},
		"one of several uncovered":  {query, get("two", "a|c|b"), 403, `does not cover tenant "c"`},
		"prefix covers each ID":     {query, get("prefix", "team-x|z"), 403, `does not cover tenant "z"`},
		"empty ID among several":    {query, get("all", "a|"), 400, "empty tenant ID"},
		"invalid ID among several":  {query, get("all", "a|.."), 400, "must not start with a dot"},
		"several without an opt-in": {read, get("two", "a|b"), 400, "does not support several tenants"},
		"several in the parameter":  {list, bearer("GET", "/?tenant=a|b", "two"), 400, "does not support several"},
		"write cannot opt in":       {write, get("all", "a|b"), 400, "does not support several tenants"},
		"restricted":                {query, get("part", "a"), 200, `a[team="x"]`},
		"restricted and several":    {query, get("part", "a|b"), 200, `a|b[team="x"]`},
		"restricted without opt-in": {read, get("part", "a"), 403, "restricted to some series"},
		"restricted, zero policy":   {Policy{}, get("part"), 403, "restricted to some series"},

		"read the system tenant":     {read, get("all", tenant.System), 200, tenant.System},
		"write to the system tenant": {Policy{Needs: Write}, get("all", tenant.System), 403, "reserved"},
		"rule in the system tenant":  {Policy{Needs: Rules}, get("all", tenant.System), 403, `"operate"`},
		"operator's system rule":     {Policy{Needs: Rules}, get("root", tenant.System), 200, tenant.System},
	} {
		t.Run(name, func(t *testing.T) {
			w := g.serve(tc.policy, tc.request)
			require.Equal(t, tc.status, w.Code, w.Body.String())
			if tc.status == http.StatusOK {
				require.Equal(t, tc.want, w.Body.String())
			}
			require.Contains(t, w.Body.String(), tc.want)
			require.Equal(t, tc.status == 401, w.Header().Get("WWW-Authenticate") == "Bearer")
		})
	}
}

func TestTenantSelectionWithoutCredentials(t *testing.T) {
	for name, tc := range map[string]struct {
		defaultTenant string
		headers       []string
		status        int
		want          string
	}{
		"header":            {"", []string{"team-1"}, 200, "team-1"},
		"default":           {"fake", nil, 200, "fake"},
		"header required":   {"", nil, 401, tenant.HeaderName},
		"path":              {"fake", []string{"a/../../etc"}, 400, "allowed"},
		"joined by a proxy": {"fake", []string{"a, b"}, 400, `several tenants: "a, b"`},
		"repeated":          {"fake", []string{"a", "b"}, 400, "set more than once"},
		"system tenant":     {"fake", []string{tenant.System}, 403, "reserved"},
	} {
		opts := Options{DefaultTenant: tc.defaultTenant, AdminAPI: true}
		g := &testGuard{Guard: NewGuard(Config{}, opts, slog.New(slog.DiscardHandler), nil)}
		w := g.serve(Policy{Needs: Write}, bearer("POST", "/", "ignored", tc.headers...))
		require.Equal(t, tc.status, w.Code, name)
		require.Contains(t, w.Body.String(), tc.want, name)
		require.Empty(t, w.Header().Get("WWW-Authenticate"), name)
	}
}

func TestAuthorizationSchemes(t *testing.T) {
	g := newTestGuard(t, testFile)
	for header, status := range map[string]int{
		"Bearer one": 200, "bearer  one": 200, "Token one": 200, "Basic eDpvbmU=": 200,
		"one": 401, "Digest one": 401, "Bearer": 401, "Basic one": 401, "": 401,
	} {
		r := bearer("GET", "/", "")
		r.Header.Set("Authorization", header)
		require.Equal(t, status, g.serve(Policy{Needs: Read}, r).Code, header)
	}
}

func TestExpiredTokenIsRejectedUnlessClockIsWrong(t *testing.T) {
	g := newTestGuard(t, strings.Replace(testFile, "}]}", ", until: 2030-01-01T00:00:01Z}]}", 1))
	status := func() int { return g.serve(Policy{Needs: Write}, bearer("POST", "/", "one")).Code }
	require.Equal(t, http.StatusOK, status())

	g.now = g.now.Add(time.Second)
	require.Equal(t, http.StatusUnauthorized, status())
	require.InDelta(t, 1, testutil.ToFloat64(g.rejected.WithLabelValues(reasonExpiredToken)), 0)

	g.clockErr = errors.New("clock skew detected")
	require.Equal(t, http.StatusServiceUnavailable, status(), "Prometheus must retry")
}

func TestGuardDoesNotReadBody(t *testing.T) {
	g := newTestGuard(t, testFile)
	for _, token := range []string{"", "one", "monitor"} {
		r := bearer("POST", "/", token)
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		body := strings.NewReader("tenant=b")
		r.Body = io.NopCloser(body)
		g.serve(Policy{Needs: Read, AllTenants: Operate}, r)
		require.Equal(t, len("tenant=b"), body.Len())
	}
}

func TestPreflightCarriesNoInput(t *testing.T) {
	called := false
	r := httptest.NewRequest(http.MethodOptions, "/?query=up", iotest.ErrReader(io.ErrClosedPipe))
	r.Header.Set(tenant.HeaderName, "a")
	g := newTestGuard(t, testFile)
	g.Enforce(Policy{Needs: Read})(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		_, err := tenant.FromContext(r.Context())
		require.Error(t, err)
		require.Empty(t, r.URL.RawQuery)
		require.Equal(t, http.NoBody, r.Body)
		called = true
	})).ServeHTTP(httptest.NewRecorder(), r)
	require.True(t, called)
}

func TestInvalidFileKeepsPreviousCredentials(t *testing.T) {
	g, token := newTestGuard(t, testFile), NewToken()
	withSecret := func(secret string) string { return "- {name: x, may: [monitor], secrets: [" + secret + "]}\n" }
	withHashOf := func(s string) string { return withSecret("{token_sha256: " + HashToken(s).String() + "}") }
	valid := "token_sha256: " + HashToken("x").String()
	for file, want := range map[string]string{
		"":                                      "file is empty",
		"# comment":                             `"credentials" is missing`,
		"credentials:":                          `"credentials" is missing`,
		"credentials: [":                        "parse YAML",
		"- {name: x, tenant: [a]}":              "field tenant not found",
		entry("x", "[a]", "[reed]"):             `unknown permission "reed"`,
		entry("x", "[a]", "[]"):                 "may is empty",
		entry("x", "[]", "[read]"):              "tenants is empty",
		entry("x", "['*-prod']", "[read]"):      `invalid entry "*-prod"`,
		entry("x", "['a|b']", "[read]"):         `invalid entry "a|b"`,
		entry("x", "[*]", "[read]"):             "must be quoted",
		entry("x y", "[a]", "[read]"):           "name must have",
		withSecret(""):                          "secrets is empty",
		withSecret("{token_sha256: abcd}"):      "64 hexadecimal digits",
		withSecret("{" + valid + ", until: 5}"): `until is "5"`,

		entry("x", "[a]", "[read], only: "):                      "only must be a quoted selector",
		entry("x", "[a]", "[read], only: ''"):                    "only must be a quoted selector",
		entry("x", "[a]", "[read], only: '{}'"):                  "only must be a quoted selector",
		entry("x", "[a]", `[read], only: {a="b"}`):               "only must be a quoted selector",
		entry("x", "[a]", "[read], only: 'a or b'"):              "only is not a valid series selector",
		entry("x", "[a]", `[read], only: '{__tenant_id__="a"}'`): "only must not match the label __tenant_id__",
		entry("x", "[a]", "[read, rules], only: up"):             "only requires that may is [read]",
		entry("x", "[a]", "[read, monitor], only: up"):           "only requires that may is [read]",

		withHashOf(""):                                "empty token",
		withSecret("{" + token + ": 1}"):              "line 2 contains a token",
		withHashOf("x") + entry("x", "[a]", "[read]"): "already used",
		withHashOf("y") + entry("x", "[a]", "[read]"): "name is used",
	} {
		if strings.HasPrefix(file, "- ") {
			file = "credentials:\n" + file
		}
		err := g.load(file)
		require.ErrorContains(t, err, want, file)
		require.NotContains(t, err.Error(), token)
		require.Equal(t, err, g.Check(t.Context()))
		require.Equal(t, http.StatusOK, g.serve(Policy{}, bearer("GET", "/", "one")).Code)
		require.Equal(t, http.StatusUnauthorized, g.serve(Policy{}, bearer("GET", "/", "x")).Code)
	}

	require.NoError(t, g.load("credentials: []"))
	require.NoError(t, g.Check(t.Context()))
	require.Equal(t, http.StatusUnauthorized, g.serve(Policy{}, bearer("GET", "/", "one")).Code)
}

// TestRotationUnderLoadLosesNoRequest adds a token, switches the clients to it and removes the old
// token, 50 times, while the clients send requests.
func TestRotationUnderLoadLosesNoRequest(t *testing.T) {
	file := func(generations ...int) string {
		text := "credentials:\n- name: agents\n  tenants: [a]\n  may: [write]\n  secrets:\n"
		for _, n := range generations {
			text += fmt.Sprintf("  - token_sha256: %s\n", HashToken(fmt.Sprint("token", n)))
		}
		return text
	}
	g := newTestGuard(t, file(0))

	var (
		switching        sync.RWMutex // A switch waits for the requests with the old token.
		current          int
		served, rejected atomic.Int64
		done             atomic.Bool
		clients          sync.WaitGroup
	)
	for range 4 {
		clients.Go(func() {
			for !done.Load() {
				switching.RLock()
				r := bearer("POST", "/", fmt.Sprint("token", current))
				if g.serve(Policy{Needs: Write}, r).Code != http.StatusOK {
					rejected.Add(1)
				}
				switching.RUnlock()
				served.Add(1)
			}
		})
	}
	for n := 1; n <= 50 || served.Load() < 1000; n++ {
		require.NoError(t, g.load(file(n-1, n)))
		switching.Lock()
		current = n
		switching.Unlock()
		require.NoError(t, g.load(file(n)))
	}
	done.Store(true)
	clients.Wait()
	require.Zero(t, rejected.Load())
	require.Equal(t, http.StatusUnauthorized, g.serve(Policy{}, bearer("GET", "/", "token0")).Code)
}

func TestLogsAreBoundedAndContainNoToken(t *testing.T) {
	g, token := newTestGuard(t, testFile), NewToken()
	g.serve(Policy{Needs: Read}, bearer("GET", "/", "one", token))
	g.serve(Policy{Needs: Rules}, bearer("POST", "/rules?token="+token, "all", "a"))
	for range 1000 {
		g.serve(Policy{Needs: Read}, bearer("GET", "/"+token, token))
	}

	logs := g.logs.String()
	require.NotContains(t, logs, token)
	require.Contains(t, logs, "client=192.0.2.1:1234 reason=unknown_token")
	require.Regexp(t, `msg="change authorized" method=POST path=/rules .* credential=all permission=rules tenant=a`, logs)
	require.Less(t, strings.Count(logs, "\n"), 30)
	require.InDelta(t, 1000, testutil.ToFloat64(g.rejected.WithLabelValues(reasonUnknownToken)), 0)
}

func FuzzCredentialsFile(f *testing.F) {
	f.Add([]byte(testFile))
	f.Add([]byte("issuers: [{name: i, url: 'https://i', audiences: [a]}]\n" + identityFile))
	f.Add([]byte("credentials: [&a {name: x, secrets: [{until: 2030-01-01T00:00:00Z}]}, *a, ~]"))
	f.Add([]byte("credentials:\n" + entry("x", "[a]", `[read], only: 'up{a=~"b|c", "d.e"!=""}'`)))
	f.Fuzz(func(t *testing.T, data []byte) {
		parsed, err := parseFile(data)
		if err != nil {
			return
		}
		require.NotContains(t, parsed.secrets, HashToken(""))
		for _, s := range parsed.secrets {
			require.NotEmpty(t, s.credential.Name)
			require.NotZero(t, s.credential.May)
			require.Equal(t, s.credential.Only == "", len(s.credential.only) == 0)
			require.True(t, s.credential.Only == "" || s.credential.May == Read)
		}
	})
}

// FuzzHeaders checks that no combination of headers gives the credential "two" access to a tenant
// other than a and b, or removes the restriction of the credential "part".
func FuzzHeaders(f *testing.F) {
	g := newTestGuard(f, "credentials:\n"+entry("two", "[a, b]", "[read]")+entry("part", "[p, q]", "[read], only: up"))
	f.Add("Bearer two", "b|a|b", "", "")
	f.Add("Bearer part", "p|q", "", "")
	f.Add("Basic cHxxOnBhcnQ=", "", "", "")
	f.Add("Bearer two", "a", "b", "")
	f.Add("Basic YTp0d28=", "", "", "tenant=b")
	f.Add("Token two", "a|c", "", "tenant=a&tenant=c")
	f.Fuzz(func(t *testing.T, authorization, first, second, query string) {
		r := bearer("GET", "/", "", first)
		if second != "" {
			r.Header.Add(tenant.HeaderName, second)
		}
		r.Header.Set("Authorization", authorization)
		r.URL.RawQuery = query
		w := g.serve(Policy{Needs: Read, AllTenants: ListTenants}, r)
		require.Less(t, w.Code, http.StatusInternalServerError)
		if w.Code == http.StatusOK {
			require.Contains(t, []string{"a", "b"}, w.Body.String())
		}

		w = g.serve(Policy{Needs: Read, Supports: tenant.AnyScope()}, r)
		require.Less(t, w.Code, http.StatusInternalServerError)
		if w.Code == http.StatusOK {
			require.Regexp(t, `^(a|b|a\|b|(p|q|p\|q)\[__name__="up"\])$`, w.Body.String())
		}
	})
}

// BenchmarkAuthorize measures the complete access check of a push, with 10,000 credentials.
func BenchmarkAuthorize(b *testing.B) {
	var file strings.Builder
	file.WriteString("credentials:\n")
	token := NewToken()
	fmt.Fprintf(&file, "- {name: x, tenants: [a], may: [write], secrets: [{token_sha256: %s}]}\n", HashToken(token))
	for i := range 10_000 {
		file.WriteString(entry(fmt.Sprint("team-", i), fmt.Sprintf("[team-%d]", i), "[write]"))
	}
	g, r := newTestGuard(b, file.String()), bearer("POST", "/api/v1/push", token, "a")

	b.ReportAllocs()
	for b.Loop() {
		c, err := g.authenticate(r, Policy{Needs: Write})
		if err == nil {
			_, err = g.authorize(r, c, Policy{Needs: Write})
		}
		if err != nil {
			b.Fatal(err)
		}
	}
}

func TestOpenRequestHasNoClientKey(t *testing.T) {
	require.Empty(t, ClientKey(httptest.NewRequest(http.MethodGet, "/ready", nil)))
}
