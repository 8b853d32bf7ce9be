package app

import (
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/certtest"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/poll"
)

// freePort returns an unused loopback address. The kernel does not assign its port to listeners on
// port 0.
func freePort(t *testing.T) string {
	t.Helper()
	port, err := process.FreePort()
	require.NoError(t, err)
	return net.JoinHostPort("127.0.0.1", strconv.Itoa(port))
}

// cluster is a set of nodes in the test process that gossip over loopback and share a bucket.
type cluster struct {
	t     *testing.T
	dir   string
	seed  string
	nodes map[string]*node
}

func newCluster(t *testing.T) *cluster {
	return &cluster{t: t, dir: t.TempDir(), seed: freePort(t), nodes: map[string]*node{}}
}

// config returns the configuration of a member. The first member listens on the seed address, which
// the later members join.
func (c *cluster) config(name, zone, target string, args ...string) Config {
	gossip := "127.0.0.1:0"
	if len(c.nodes) == 0 {
		gossip = c.seed
	}
	cfg := testConfig(filepath.Join(c.dir, name), append([]string{
		"-target=" + target, "-ring.instance-id=" + name, "-ring.instance-zone=" + zone,
		"-server.grpc-listen-address=127.0.0.1:0", "-memberlist.bind-address=" + gossip, "-memberlist.join=" + c.seed,
		"-memberlist.rejoin-interval=100ms",
		"-bucket.filesystem.directory=" + filepath.Join(c.dir, "bucket"),
	}, args...)...)
	cfg.Memberlist.GossipInterval = 20 * time.Millisecond
	return cfg
}

func (c *cluster) start(name, zone, target string, args ...string) *node {
	c.t.Helper()
	n := startNode(c.t, c.config(name, zone, target, args...))
	c.nodes[name] = n
	return n
}

// waitActive waits until every node sees all nodes as ACTIVE.
func (c *cluster) waitActive() {
	c.t.Helper()
	for _, n := range c.nodes {
		poll.Until(c.t, func() bool {
			active := 0
			for _, m := range n.ring.Ring().All() {
				if m.State == ring.Active {
					active++
				}
			}
			return active >= len(c.nodes)
		}, 20*time.Second, 5*time.Millisecond, "%s does not see all members as ACTIVE", n.instanceID)
	}
}

// TestThreeNodeCluster checks that every node returns the samples written to one node. The cluster
// must tolerate the loss of one node, and must fail requests after the loss of two.
func TestThreeNodeCluster(t *testing.T) {
	c := newCluster(t)
	for _, zone := range []string{"a", "b", "c"} {
		c.start("node-"+zone+"-0", zone, roleAll)
	}
	c.waitActive()
	now := time.Now()
	first, last := c.nodes["node-a-0"], c.nodes["node-c-0"]
	require.Equal(t, http.StatusUnauthorized, first.push("/api/v1/push", "", "m", 1, now).status,
		"a cluster requires the tenant header")
	for i := range 50 {
		res := first.push("/api/v1/push", "team-a", fmt.Sprint("m", i), float64(i), now)
		require.Less(t, res.status, 300, res.body)
	}
	for name, n := range c.nodes {
		require.Equal(t, "50", n.query("team-a", `count({__name__=~"m.*"})`, now), name)
		require.Equal(t, "7", n.query("team-a", "m7", now), name)
		stats := n.do("GET", "/api/v1/user_stats", nil, tenant.HeaderName, "team-a")
		require.Contains(t, stats.body, `"numSeries":50`, "replicas count once")
		require.Contains(t, n.do("GET", "/ingester/tenants", nil).body, `"series":50`, "%s has a replica", name)
		require.Equal(t, http.StatusOK, n.do("GET", "/healthz", nil).status, name)
		require.Equal(t, "{\n  \"local\": true\n}\n", n.do("GET", "/store-gateway/status", nil).body)
	}
	require.EqualValues(t, 50, first.tenants("tenant=team-a").Tenants[0].Series)
	require.Equal(t, http.StatusOK, first.do("POST", "/ingester/flush?tenant=team-a&wait=true", nil).status)
	for name, n := range c.nodes {
		run := n.do("POST", "/compactor/run?tenant=team-a&wait=true", nil, "Origin", "http://"+n.http.Address())
		require.Equal(t, http.StatusOK, run.status,
			"%s must forward the request to the tenant's owner: %s", name, run.body)
		form := n.do("POST", "/compactor/run", strings.NewReader("tenant=team-a"), "Content-Type",
			"application/x-www-form-urlencoded")
		require.Equal(t, http.StatusAccepted, form.status, "%s: %s", name, form.body)
		require.Contains(t, n.do("GET", "/compactor?tenant=team-a", nil).body, `"blocks":1`, name)
	}

	last.stop()
	delete(c.nodes, "node-c-0")
	for i := range 50 {
		res := first.push("/api/v1/push", "team-a", fmt.Sprint("m", i), float64(i+1), now.Add(time.Second))
		require.Less(t, res.status, 300, res.body)
	}
	for name, n := range c.nodes {
		require.Equal(t, "8", n.query("team-a", "m7", now.Add(time.Second)), name)
		require.Equal(t, http.StatusOK, n.do("GET", "/ready", nil).status, "readiness depends only on local state")
	}

	c.nodes["node-b-0"].stop()
	delete(c.nodes, "node-b-0")
	res := first.push("/api/v1/push", "team-a", "m7", 9, now.Add(2*time.Second))
	require.Equal(t, http.StatusServiceUnavailable, res.status, res.body)
	require.NotEmpty(t, res.header.Get("Retry-After"))
	res = first.do("GET", "/prometheus/api/v1/query?query=m7", nil, tenant.HeaderName, "team-a")
	require.Equal(t, http.StatusServiceUnavailable, res.status, res.body)
}

// TestOneProcessPerRole runs each role in its own node. The nodes use mutual TLS.
func TestOneProcessPerRole(t *testing.T) {
	c := newCluster(t)
	authority := certtest.New(t)
	cert, key := authority.Issue(t, "member")
	common := []string{
		"-ring.replication-factor=1", "-grpc-client.tls.enabled", "-grpc-client.tls.ca-file=" + authority.File,
		"-grpc-client.tls.cert-file=" + cert, "-grpc-client.tls.key-file=" + key, "-server.grpc-tls.cert-file=" + cert,
		"-server.grpc-tls.key-file=" + key, "-server.grpc-tls.client-ca-file=" + authority.File,
	}
	roles := allRoles()
	for _, role := range roles {
		c.start(role+"-0", "", role, common...)
	}
	c.waitActive()
	old := time.Now().Add(-20 * time.Hour)
	ingester, querier := c.nodes["ingester-0"], c.nodes["querier-0"]
	res := c.nodes["distributor-0"].push("/api/v1/push", "team-a", "m", 7, old)
	require.Less(t, res.status, 300, res.body)
	require.Equal(t, "7", querier.query("team-a", "m", old))
	res = ingester.do("POST", "/ingester/flush?wait=true", nil)
	require.Equal(t, http.StatusOK, res.status, res.body)
	poll.Until(t, func() bool { // The manifest is refreshed every few seconds.
		return querier.query("team-a", "m", old) == "7" &&
			strings.Contains(c.nodes["store-gateway-0"].do("GET", "/metrics", nil).body,
				"duramen_storegateway_sent_series_total 1")
	}, 20*time.Second, 50*time.Millisecond)
	requireMissingRolesAreNamed(t, c)
	for _, role := range roles {
		n := c.nodes[role+"-0"]
		require.Equal(t, http.StatusOK, n.do("GET", "/ready", nil).status, role)
		require.Equal(t, http.StatusOK, n.do("GET", "/ready?for=eviction", nil).status, role)
		require.Equal(t, http.StatusOK, n.do("GET", "/ring", nil).status, role)
		require.Equal(t, http.StatusOK, n.do("GET", "/healthz", nil).status, role)
	}
}

// requireMissingRolesAreNamed sends a request for each route that only one role serves to the nodes
// of all other roles. Each node of c must run one role.
func requireMissingRolesAreNamed(t *testing.T, c *cluster) {
	t.Helper()
	servedBy, methods := map[string][]string{}, map[string]string{}
	for _, role := range allRoles() {
		for _, r := range c.nodes[role+"-0"].routeTable {
			servedBy[r.Path], methods[r.Path] = append(servedBy[r.Path], role), r.Methods[0]
		}
	}
	for _, page := range c.nodes["querier-0"].pageRoutes() {
		delete(servedBy, page.Path)
	}
	for path, owners := range servedBy {
		// A querier serves all of the Prometheus API, including the paths that a ruler serves.
		if len(owners) != 1 || owners[0] == roleRuler && strings.HasPrefix(path, apiPrefix) {
			continue
		}
		for _, role := range allRoles() {
			if role == owners[0] {
				continue
			}
			res := c.nodes[role+"-0"].do(methods[path], path, nil)
			require.Equal(t, http.StatusNotFound, res.status, "%s on %s: %s", path, role, res.body)
			require.Contains(t, res.body+res.header.Get("Grpc-Message"), "does not run the role "+owners[0],
				"%s on %s", path, role)
		}
	}
}
