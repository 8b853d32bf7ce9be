package isolation

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/cluster"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/hostileinput"
	"github.com/duramendb/duramen/test/issuertest"
)

type request = hostileinput.Request

// A token equals the name of its credential. The tokens of a tenant are its ID and one of these suffixes.
const (
	writer     = "-prometheus"
	team       = "-team"
	restricted = "-restricted"

	operatorToken = "platform"
)

// deployment is a single node or a cluster with the configuration of docs/how-to/host-teams.md.
type deployment struct {
	*cluster.Cluster

	dir      string
	peak     atomic.Int64 // largest resident set of any node, in bytes
	watchers sync.WaitGroup
}

// build provides the binary for deploy.
func build(t *testing.T) {
	t.Helper()
	var err error
	if *binary == "" {
		*binary, err = process.Build(t.Context(), false)
		require.NoError(t, err)
	}
}

func startIssuer(t *testing.T) *issuertest.Issuer {
	t.Helper()
	i := issuertest.Start(t)
	i.Key.ID = hostileinput.IssuerKeyID
	i.Publish(i.Key)
	return i
}

// deploy starts one process in each zone, and kills a process that exceeds memoryLimit. The caller must
// call stop.
func deploy(t *testing.T, issuer *issuertest.Issuer, zones int, memoryLimit int64, args ...string) *deployment {
	t.Helper()
	var err error
	d := &deployment{}
	d.dir, err = os.MkdirTemp("", "isolation") //nolint:usetesting // A deployment can outlive its subtest.
	require.NoError(t, err)

	cfg := cluster.Config{Binary: *binary, Dir: d.dir, Args: append([]string{
		"-config.file=duramen.yaml", fmt.Sprint("-memory.limit-bytes=", memoryLimit), "-server.enable-admin-api=auto",
		"-memberlist.encryption-keys=" + strings.Repeat("abcd", 8),
	}, args...)}
	for _, zone := range []string{"a", "b", "c"}[:zones] {
		cfg.Members = append(cfg.Members, cluster.Member{Name: zone + "-0", Target: "all", Zone: zone})
	}
	d.Cluster, err = cluster.New(cfg)
	require.NoError(t, err)
	for _, n := range d.Nodes {
		writeConfiguration(t, n.Dir(), issuer)
	}

	ctx, cancel := context.WithTimeout(t.Context(), processtest.StartTimeout)
	defer cancel()
	if err := d.Start(ctx, d.Nodes...); err != nil {
		d.stop(t)
		t.Fatal(err)
	}
	for _, n := range d.Nodes {
		d.watchers.Go(func() { d.killAbove(n, memoryLimit) })
	}
	return d
}

// writeConfiguration writes the configuration of the guide, and the credentials and limits that its
// commands create. It adds a label-restricted token and a login for each team.
func writeConfiguration(t *testing.T, dir string, issuer *issuertest.Issuer) {
	t.Helper()
	guide, err := os.ReadFile("../../../docs/how-to/host-teams.md")
	require.NoError(t, err)
	config := regexp.MustCompile(`(?s)cat > duramen.yaml <<END\n(.*?)END`).FindStringSubmatch(string(guide))
	require.NotNil(t, config)

	credentials := fmt.Sprintf("issuers: [%s, {name: %s, url: %q, audiences: [duramen], jwks_url: %q, "+
		"http_client_file: %q}]\ncredentials:\n", issuer.Entry(hostileinput.LoginIssuer), hostileinput.IssuerName,
		hostileinput.IssuerURL, issuer.URL+"/keys", issuer.ClientFile)
	add := func(name, tenant, rest string) {
		credentials += fmt.Sprintf("- {name: %s, tenants: [%q], secrets: [token_sha256: %x], %s}\n",
			name, tenant, sha256.Sum256([]byte(name)), rest)
	}
	add(operatorToken, "*", "may: [read, rules, silence, admin, operate]")
	for _, id := range []string{"shop", "search"} {
		add(id+writer, id, "may: [write]")
		add(id+team, id, "may: [read, rules, silence], "+
			"identities: [{issuer: "+hostileinput.LoginIssuer+", claims: {groups: "+id+"}}]")
		add(id+restricted, id, `may: [read], only: '{v="1"}'`)
	}

	require.NoError(t, os.MkdirAll(dir, 0o755))
	for name, text := range map[string]string{
		"duramen.yaml":     config[1],
		"credentials.yaml": credentials,
		"overrides.yaml":   "overrides: {shop: {max_global_series_per_user: 500000}}",
	} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
}

// killAbove replaces a cgroup, which would need root. The kernel records the peak, so no excess is missed.
func (d *deployment) killAbove(n *cluster.Node, limit int64) {
	for tick := time.Tick(20 * time.Millisecond); n.Running(); <-tick {
		usage, _ := n.Usage() // An error means that the process has exited.
		if peak := d.peak.Load(); usage.Peak > peak {
			d.peak.CompareAndSwap(peak, usage.Peak) // The next tick repeats a lost update.
		}
		if usage.Peak > limit {
			n.Kill()
		}
	}
}

func (d *deployment) requireAlive(t *testing.T) {
	t.Helper()
	for _, n := range d.Nodes {
		if !n.Running() {
			t.Fatalf("%s has died; the peak memory was %d MiB", n.Name, d.peak.Load()>>20)
		}
	}
}

func (d *deployment) stop(t *testing.T) {
	t.Helper()
	d.Close()
	d.watchers.Wait()
	for _, fault := range d.FaultsInLogs() {
		t.Error(fault)
	}
	require.NoError(t, os.RemoveAll(d.dir))
}

// response has the status 0 and the error text if no complete response has arrived.
type response struct {
	status int
	body   string // at most 1 MiB
}

func (r response) ok() bool { return r.status/100 == 2 }

func (r response) String() string { return fmt.Sprintf("%d %.300q", r.status, r.body) }

// caller sends requests to one node with one token.
type caller struct{ url, tenant, token string }

func as(n *cluster.Node, tenant, role string) caller { return caller{n.URL(), tenant, tenant + role} }

func callerFor(n *cluster.Node, tenant string, route hostileinput.Route) caller {
	switch {
	case route.Privileged:
		return caller{n.URL(), tenant, operatorToken}
	case route.Writes:
		return as(n, tenant, writer)
	}
	return as(n, tenant, team)
}

func (c caller) newRequest(ctx context.Context, r request) (*http.Request, error) {
	req, err := http.NewRequestWithContext(ctx, r.Method, c.url+r.Target(), bytes.NewReader(r.Body))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Authorization", "Bearer "+c.token)
	req.Header.Set("X-Scope-OrgID", c.tenant)
	maps.Copy(req.Header, r.Header)
	return req, nil
}

// send uses a new connection, and closes it when ctx ends.
func (c caller) send(ctx context.Context, r request) response {
	req, err := c.newRequest(ctx, r)
	if err != nil {
		return response{body: err.Error()}
	}
	transport := &http.Transport{DisableKeepAlives: true, DisableCompression: true}
	defer transport.CloseIdleConnections()
	if r.Header.Get("Content-Type") == hostileinput.GRPCType {
		transport.Protocols = new(http.Protocols)
		transport.Protocols.SetUnencryptedHTTP2(true)
	}

	res, err := transport.RoundTrip(req)
	if err != nil {
		return response{body: err.Error()}
	}
	defer res.Body.Close()
	body, err := io.ReadAll(io.LimitReader(res.Body, 1<<20))
	if err == nil {
		_, err = io.Copy(io.Discard, res.Body)
	}
	if err != nil {
		return response{body: err.Error()}
	}

	switch res.Header.Get("Grpc-Status") + res.Trailer.Get("Grpc-Status") {
	case "", "0":
		return response{res.StatusCode, string(body)}
	case "2", "13": // Unknown and Internal
		return response{status: http.StatusInternalServerError}
	case "14": // Unavailable
		return response{status: http.StatusServiceUnavailable}
	}
	return response{status: http.StatusBadRequest}
}

// mustSend requires that the requests succeed, and returns the last body.
func (c caller) mustSend(t *testing.T, requests ...request) (body string) {
	t.Helper()
	for _, r := range requests {
		res := c.send(t.Context(), r)
		require.True(t, res.ok(), "%s: %s", r.Path, res)
		body = res.body
	}
	return body
}

// get returns a GET request with the given pairs of parameter names and values.
func get(path string, pairs ...string) request {
	r := request{Method: http.MethodGet, Path: path, Query: url.Values{}}
	for pair := range slices.Chunk(pairs, 2) {
		r.Query.Add(pair[0], pair[1])
	}
	return r
}

func storeGroup(group string) request {
	return request{Method: http.MethodPost, Path: "/prometheus/config/v1/rules/stored", Body: []byte(group)}
}
