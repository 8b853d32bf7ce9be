package protocols

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/tenant/auth"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/cluster"
	"github.com/duramendb/duramen/test/e2e/clustertest"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
)

var full = flag.Bool("protocols.full", false, "Also run the tests that are slow or need large programs.")

// duramenBinary is the path of the server binary, which TestMain builds once for all tests.
var duramenBinary string

func TestMain(m *testing.M) {
	flag.Parse()
	processtest.SelectSmokeTests()
	var err error
	if duramenBinary, err = process.Build(context.Background(), false); err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	os.Exit(m.Run())
}

// startZones starts a cluster with one node in each of three zones. Each node has all roles.
func startZones(t *testing.T, args ...string) *cluster.Cluster {
	return startCluster(t, []cluster.Member{
		{Name: "a-0", Target: "all", Zone: "a"},
		{Name: "b-0", Target: "all", Zone: "b"},
		{Name: "c-0", Target: "all", Zone: "c"},
	}, args...)
}

// startCluster starts the members with the given flags, and waits until all are ready.
func startCluster(t *testing.T, members []cluster.Member, args ...string) *cluster.Cluster {
	return clustertest.Start(t, cluster.Config{
		Binary: duramenBinary, Dir: t.TempDir(), Members: members,
		Args: append(args, "-memberlist.encryption-keys="+strings.Repeat("A", 43)+"="), // Tokens require a key.
	})
}

// writeFile writes a temporary file and returns its path.
func writeFile(t *testing.T, name, content string) string {
	path := filepath.Join(t.TempDir(), name)
	require.NoError(t, os.WriteFile(path, []byte(content), 0o600))
	return path
}

// tokenOf returns the token that credentialsFlag creates for a tenant.
func tokenOf(tenantID string) string { return "token-of-" + tenantID }

// credentialsFlag returns the flag of a credentials file with one token for each tenant. The tokens
// have the permissions read, write and monitor.
func credentialsFlag(t *testing.T, tenants ...string) string {
	file := "credentials:\n"
	for _, id := range tenants {
		file += fmt.Sprintf("- {name: %s, tenants: [%[1]s], may: [read, write, monitor], "+
			"secrets: [{token_sha256: %s}]}\n", id, auth.HashToken(tokenOf(id)))
	}
	return "-auth.credentials-file=" + writeFile(t, "credentials.yaml", file)
}

// bearer is an http.RoundTripper that sends a token.
type bearer string

func (b bearer) RoundTrip(req *http.Request) (*http.Response, error) {
	req = req.Clone(req.Context())
	req.Header.Set("Authorization", "Bearer "+string(b))
	return http.DefaultTransport.RoundTrip(req)
}

// clientOf returns a client that sends the tenant's header and token.
func clientOf(baseURL, tenantID string) *client.Client {
	c := client.Duramen(baseURL, tenantID)
	c.HTTP = &http.Client{Transport: bearer(tokenOf(tenantID))}
	return c
}

// response is an HTTP response with its body.
type response struct {
	status int
	header http.Header
	body   string
}

// send sends a request. headers holds alternating names and values.
func send(t *testing.T, method, url string, body []byte, headers ...string) response {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), method, url, bytes.NewReader(body))
	require.NoError(t, err)
	for i := 0; i < len(headers); i += 2 {
		req.Header.Set(headers[i], headers[i+1])
	}
	res, err := http.DefaultClient.Do(req)
	require.NoError(t, err)
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	require.NoError(t, err)
	return response{res.StatusCode, res.Header, string(text)}
}
