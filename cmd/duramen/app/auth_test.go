package app

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/grafana/regexp"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/httpserver"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/auth"
)

var permissions = []string{"write", "read", "rules", "silence", "admin", "monitor", "operate"}

// writeCredentials writes a credentials file with one credential per permission, for the tenant a.
// The name of the permission is also the token. The credentials "both" and "part" may read the
// tenants a and b, and "part" is restricted to some series. writeCredentials returns the flag that selects the file.
func writeCredentials(t *testing.T) string {
	t.Helper()
	file := "credentials:\n"
	for _, p := range permissions {
		file += fmt.Sprintf("- {name: %s, tenants: [a], may: [%[1]s], secrets: [{token_sha256: %s}]}\n",
			p, auth.HashToken(p))
	}
	const reader = "- {name: %s, tenants: [a, b], may: [read], secrets: [{token_sha256: %s}]%s}\n"
	file += fmt.Sprintf(reader, "both", auth.HashToken("both"), "")
	file += fmt.Sprintf(reader, "part", auth.HashToken("part"), `, only: '{team="x"}'`)
	path := filepath.Join(t.TempDir(), "credentials.yaml")
	require.NoError(t, os.WriteFile(path, []byte(file), 0o600))
	return "-auth.credentials-file=" + path
}

// accessOnly returns the router of a, with handlers that only return the tenants of the request.
func accessOnly(t *testing.T, a *App) http.Handler {
	t.Helper()
	table := slices.Clone(a.routeTable)
	for i := range table {
		table[i].DuringStartup = true
		table[i].Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			scope, _ := tenant.ScopeFromContext(r.Context())
			_, _ = io.WriteString(w, scope.Name())
		})
	}
	h, err := httpserver.NewRouter(table, httpserver.RouterOptions{NotFound: http.NotFound}, a.log, nil)
	require.NoError(t, err)
	return h
}

// documentedPermissions returns the Permission column of the API reference, by path.
func documentedPermissions(t *testing.T) map[string]string {
	t.Helper()
	doc, err := os.ReadFile("../../../docs/reference/http-api.md")
	require.NoError(t, err)
	_, table, _ := strings.Cut(string(doc), "| Path | Methods | Role | Permission | Purpose |")
	table, _, _ = strings.Cut(table, "\n\n")

	// These routes serve several documented paths below them.
	documented := map[string]string{
		"/prometheus/api/v1/admin/tsdb/": "`read`, and `admin` to change",
		"/api/v1/admin/tsdb/":            "`read`, and `admin` to change",
	}
	for line := range strings.Lines(table) {
		if cells := strings.Split(line, " | "); len(cells) == 5 {
			for path := range strings.FieldsSeq(cells[0]) {
				documented[strings.Trim(path, "`,")] = cells[3]
			}
		}
	}
	return documented
}

// accessRule is the meaning of a cell in the Permission column, for one method.
type accessRule struct {
	open       bool
	needs      string // empty if any token is enough
	allTenants string // the permission that gives access to all tenants instead
}

func parseAccessRule(cell, method string) accessRule {
	names := regexp.MustCompile("`([a-z]+)`").FindAllStringSubmatch(cell, -1)
	switch {
	case cell == "none" || method == http.MethodOptions,
		strings.HasSuffix(cell, "for POST") && method != http.MethodPost:
		return accessRule{open: true}
	case cell == "any token":
		return accessRule{}
	case strings.HasSuffix(cell, "for all tenants"):
		return accessRule{needs: names[0][1], allTenants: names[1][1]}
	case strings.HasSuffix(cell, "to change") && method != http.MethodGet && method != http.MethodHead:
		return accessRule{needs: names[1][1]}
	default:
		return accessRule{needs: names[0][1]}
	}
}

// scopedRoutes are the only routes that pass several tenants or a restricted credential to their
// handler. TestAPIPathsOptInToScopes checks the paths below them.
var scopedRoutes = []string{"/prometheus/api/v1/", "/api/v1/", "/prometheus/federate", "/federate"}

// expect returns the status and, for status 200, the tenant of a request with a token of
// writeCredentials.
func (r accessRule) expect(path, token, header string) (int, string) {
	readsBoth, scoped := token == "both" || token == "part", slices.Contains(scopedRoutes, path)
	has := func(p string) bool {
		return token == p || token == "operate" && p == "monitor" || readsBoth && p == "read"
	}
	switch {
	case r.open:
		return http.StatusOK, ""
	case !slices.Contains(permissions, token) && !readsBoth:
		return http.StatusUnauthorized, ""
	case r.needs == "" || has(r.allTenants):
		return http.StatusOK, ""
	case !has(r.needs), token == "part" && !scoped:
		return http.StatusForbidden, ""
	case r.needs == "monitor" || r.needs == "operate":
		return http.StatusOK, ""
	case header == "a|b" && !scoped, header == "" && readsBoth:
		return http.StatusBadRequest, ""
	case readsBoth:
		return http.StatusOK, header
	case header == "b", header == "a|b":
		return http.StatusForbidden, ""
	default:
		return http.StatusOK, "a"
	}
}

// forEachRequest calls check for each method of each route of every kind of process.
func forEachRequest(t *testing.T, args []string, check func(h http.Handler, method, path, cell string)) {
	t.Helper()
	documented := documentedPermissions(t)
	for _, target := range []string{"all", "ruler", "store-gateway"} {
		a, err := New(testConfig(t.TempDir(), append([]string{
			"-target=" + target, "-memberlist.join=127.0.0.1:1",
			"-memberlist.encryption-keys=" + strings.Repeat("A", 43) + "=",
		}, args...)...), io.Discard)
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, a.close()) })
		guard := a.guard.Service()
		require.NoError(t, guard.Start(t.Context()))
		t.Cleanup(func() { require.NoError(t, guard.Stop()) })

		h := accessOnly(t, a)
		for _, route := range a.routeTable {
			path := strings.TrimSuffix(route.Path, "{$}")
			cell, ok := documented[path]
			if !ok {
				cell, ok = documented[strings.TrimSuffix(path, "/")]
			}
			require.True(t, ok, "docs/reference/http-api.md lists no permission for %s", path)
			methods := route.Methods
			if slices.Contains(methods, http.MethodGet) {
				methods = append([]string{http.MethodHead}, methods...)
			}
			for _, method := range methods {
				check(h, method, path, cell)
			}
		}
	}
}

// TestEveryRouteRequiresDocumentedPermission checks each combination of route, method, token and
// tenant header against the API reference. The admin API is enabled and must have no effect.
func TestEveryRouteRequiresDocumentedPermission(t *testing.T) {
	checked := 0
	args := []string{writeCredentials(t), "-server.enable-admin-api=true"}
	forEachRequest(t, args, func(h http.Handler, method, path, cell string) {
		for _, token := range append([]string{"", "unknown", "both", "part"}, permissions...) {
			for _, header := range []string{"", "a", "b", "a|b"} {
				w, r := httptest.NewRecorder(), httptest.NewRequest(method, path, nil)
				r.Header.Set("Authorization", "Bearer "+token)
				r.Header.Set(tenant.HeaderName, header)
				h.ServeHTTP(w, r)

				name := fmt.Sprintf("%s %s, token %q, tenant %q: %s", method, path, token, header, w.Body)
				status, tenantID := parseAccessRule(cell, method).expect(path, token, header)
				require.Equal(t, status, w.Code, name)
				if status == http.StatusOK {
					require.Equal(t, tenantID, w.Body.String(), name)
				}
				checked++
			}
		}
	})
	t.Logf("checked %d requests", checked)
	require.Greater(t, checked, 5000)
}

// TestRoutesWithoutCredentials checks which routes need the admin API. The requests look local, like
// those of a plain reverse proxy.
func TestRoutesWithoutCredentials(t *testing.T) {
	for _, setting := range []string{"auto", "false", "true"} {
		args := []string{"-server.enable-admin-api=" + setting}
		forEachRequest(t, args, func(h http.Handler, method, path, cell string) {
			rule := parseAccessRule(cell, method)
			restricted := rule.needs == "admin" || rule.needs == "operate" || cell == "`monitor` (all tenants)"
			w, r := httptest.NewRecorder(), httptest.NewRequest(method, "http://localhost"+path, nil)
			r.Header.Set(tenant.HeaderName, "a")
			h.ServeHTTP(w, r)

			name := fmt.Sprintf("%s %s with %s: %s", method, path, setting, w.Body)
			if restricted && setting != "true" {
				require.Equal(t, http.StatusForbidden, w.Code, name)
				require.Contains(t, w.Body.String(), "server.enable_admin_api", name)
				return
			}
			require.Equal(t, http.StatusOK, w.Code, name)
			if rule.allTenants != "" && setting != "true" {
				require.Equal(t, "a", w.Body.String(), name)
			}
		})
	}
}

func TestCredentialsAreCheckedAtStartup(t *testing.T) {
	dir := t.TempDir()
	invalid, webConfig := filepath.Join(dir, "invalid.yaml"), filepath.Join(dir, "web.yaml")
	require.NoError(t, os.WriteFile(invalid, []byte("credentials: [{name: x}]"), 0o600))
	require.NoError(t, os.WriteFile(webConfig,
		[]byte("basic_auth_users: {prom: $2a$10$6f/d4WL21XgOSpjIrpW9fuXw8LphzIs2xncVK7ueQ8fzuMPzE8P6.}"), 0o600))

	for want, args := range map[string][]string{
		"may is empty":                        {"-auth.credentials-file=" + invalid},
		"no such file":                        {"-auth.credentials-file=" + filepath.Join(dir, "missing.yaml")},
		"basic_auth_users cannot be combined": {writeCredentials(t), "-server.web-config-file=" + webConfig},
	} {
		cfg := testConfig(t.TempDir(), args...)
		require.ErrorContains(t, checkConfig(cfg, io.Discard), want)
		a, err := New(cfg, io.Discard)
		if err == nil {
			err = a.Run(t.Context())
		}
		require.ErrorContains(t, err, want)
	}
}

func TestCredentialsRequireClusterKey(t *testing.T) {
	for _, arg := range []string{"-memberlist.join=localhost:1", "-target=store-gateway"} {
		_, err := Parse([]string{arg, "-bucket.filesystem.directory=b", writeCredentials(t)}, nil)
		require.ErrorContains(t, err, "set memberlist.encryption_keys")
	}
}

func TestWhoamiDescribesCredential(t *testing.T) {
	n := startNode(t, testConfig(t.TempDir(), writeCredentials(t)))
	res := n.do("GET", "/api/v1/whoami", nil, "Authorization", "Bearer operate")
	require.Contains(t, res.body, `{"name":"operate","tenants":["a"],"may":["monitor","operate"],"tenant":"a",`)
	res = n.do("GET", "/api/v1/whoami", nil, "Authorization", "Bearer part", tenant.HeaderName, "a|b")
	require.Contains(t, res.body, `"may":["read"],"only":"{team=\"x\"}",`)
	require.Contains(t, n.log.String(), "no default series limit")
}
