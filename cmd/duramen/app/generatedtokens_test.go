package app

import (
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/auth"
	"github.com/duramendb/duramen/test/certtest"
)

// allInterfaces is never bound: the tests build their apps, but do not run them.
const allInterfaces = "-server.http-listen-address=:0"

func readToken(t *testing.T, dir, name string) string {
	t.Helper()
	path := filepath.Join(dir, name+"-token")
	info, err := os.Stat(path)
	require.NoError(t, err)
	require.Equal(t, os.FileMode(0o600), info.Mode())
	token, err := auth.ReadToken(path)
	require.NoError(t, err)
	return token
}

// statusOf returns the status of the access check of a request without a tenant header.
func statusOf(t *testing.T, cfg Config, method, path, token string) int {
	t.Helper()
	a, err := New(cfg, io.Discard)
	require.NoError(t, err)
	defer func() { require.NoError(t, a.close()) }()
	require.NoError(t, a.guard.Reload())

	w, r := httptest.NewRecorder(), httptest.NewRequest(method, path, nil)
	r.Header.Set("Authorization", "Bearer "+token)
	accessOnly(t, a).ServeHTTP(w, r)
	return w.Code
}

func TestNewInstallationGeneratesTokens(t *testing.T) {
	dir := t.TempDir()
	cfg := testConfig(dir, allInterfaces)
	require.NoError(t, checkConfig(cfg, io.Discard))
	require.Equal(t, http.StatusUnauthorized, statusOf(t, cfg, "POST", "/api/v1/push", ""))

	write := readToken(t, dir, "write")
	require.Equal(t, http.StatusOK, statusOf(t, cfg, "POST", "/api/v1/push", write))
	require.Equal(t, http.StatusForbidden, statusOf(t, cfg, "GET", "/prometheus/api/v1/labels", write))
	require.Equal(t, http.StatusOK, statusOf(t, cfg, "GET", "/prometheus/api/v1/labels", readToken(t, dir, "read")))
	require.Equal(t, http.StatusOK, statusOf(t, cfg, "GET", "/metrics", readToken(t, dir, "monitor")))
	for _, name := range []string{"admin", "operator"} {
		require.Equal(t, http.StatusOK, statusOf(t, cfg, "POST", "/compactor/delete_tenant", readToken(t, dir, name)))
	}

	require.Equal(t, http.StatusUnauthorized, statusOf(t, testConfig(dir), "POST", "/api/v1/push", ""), "on loopback")

	// A node with a replaced disk accepts the tokens that the clients have.
	replaced := testConfig(t.TempDir(), allInterfaces, "-bucket.filesystem.directory="+cfg.bucketDir())
	require.Equal(t, http.StatusOK, statusOf(t, replaced, "POST", "/api/v1/push", write))
}

func TestMembersGenerateOneSetOfTokens(t *testing.T) {
	shared := "-bucket.filesystem.directory=" + t.TempDir()
	var members []*Config
	var group errgroup.Group
	for _, target := range []string{"distributor", "ingester", "querier", "all"} {
		cfg := testConfig(t.TempDir(), allInterfaces, "-target="+target, "-memberlist.join=localhost:1", shared)
		members = append(members, &cfg)
		group.Go(func() error { return cfg.requireAuthentication(Host{}, slog.New(slog.DiscardHandler)) })
	}
	require.NoError(t, group.Wait())

	var tokens []string
	for _, cfg := range members {
		if token, err := auth.ReadToken(filepath.Join(cfg.DataDir, "write-token")); err == nil {
			tokens = append(tokens, token)
		}
	}
	require.Len(t, tokens, 1)
	for _, cfg := range members {
		file, err := os.ReadFile(cfg.Auth.CredentialsFile)
		require.NoError(t, err)
		require.Contains(t, string(file), auth.HashToken(tokens[0]).String())
	}
}

func TestExistingInstallationWithoutAuthenticationRefusesToStart(t *testing.T) {
	dir := t.TempDir()
	startNode(t, testConfig(dir)).stop()
	newDisk := testConfig(t.TempDir(), allInterfaces, "-bucket.filesystem.directory="+filepath.Join(dir, "bucket"))
	for _, cfg := range []Config{testConfig(dir, allInterfaces), newDisk, newDisk} {
		_, err := New(cfg, io.Discard)
		require.ErrorContains(t, err, "set auth.external")
		require.NoFileExists(t, filepath.Join(cfg.DataDir, "write-token"))
	}
	require.ErrorContains(t, checkConfig(testConfig(dir, allInterfaces), io.Discard), "set auth.external")

	authority := certtest.New(t)
	cert, key := authority.Issue(t, "duramen")
	tls := "tls_server_config: {cert_file: " + cert + ", key_file: " + key
	clientCA := tls + ", client_ca_file: " + authority.File + ", client_auth_type: "
	webConfig := func(text string) string { return "-server.web-config-file=" + writeFile(t, text) }
	for arg, starts := range map[string]bool{
		"-auth.external":    true,
		writeCredentials(t): true,
		webConfig(clientCA + "RequireAndVerifyClientCert}"): true,
		webConfig(clientCA + "VerifyClientCertIfGiven}"):    false,
		webConfig(tls + "}"):                                false,

		webConfig("basic_auth_users: {prom: $2a$10$6f/d4WL21XgOSpjIrpW9fuXw8LphzIs2xncVK7ueQ8fzuMPzE8P6.}"): true,
	} {
		a, err := New(testConfig(dir, allInterfaces, arg), io.Discard)
		require.Equal(t, starts, err == nil, "%s: %v", arg, err)
		if starts {
			require.NoError(t, a.close())
		}
	}
}

func TestOperatorTokenPermitsDeletionOnLoopback(t *testing.T) {
	const path = "/prometheus/api/v1/admin/tsdb/delete_series?match[]=up"
	dir := t.TempDir()
	cfg := testConfig(dir, "-server.enable-admin-api=auto")
	require.Equal(t, http.StatusForbidden, statusOf(t, cfg, "POST", path, ""))
	require.Equal(t, http.StatusForbidden, statusOf(t, cfg, "POST", path, auth.NewToken()))
	require.Equal(t, http.StatusOK, statusOf(t, cfg, "POST", path, readToken(t, dir, "operator")))
	require.NoFileExists(t, filepath.Join(dir, "write-token"))
}

func TestAlertsOfAllButTheDefaultTenantAreLabeled(t *testing.T) {
	for args, unlabeled := range map[string]string{
		"":                          tenant.Anonymous,
		"-tenancy.default-tenant=a": "a",
		"-tenancy.header-required":  "",
		"-ruler.alertmanager-tenant-label=tenant": "",
	} {
		a, err := New(testConfig(t.TempDir(), strings.Fields(args)...), io.Discard)
		require.NoError(t, err)
		for _, id := range []string{tenant.Anonymous, "a"} {
			got := a.notifier.WithTenantLabel(id, labels.EmptyLabels())
			require.Equal(t, id == unlabeled, got.IsEmpty(), "%s with %q", id, args)
		}
		require.NoError(t, a.close())
	}
}
