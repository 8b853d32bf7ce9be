package app

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/admin"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/memberrpc"
	"github.com/duramendb/duramen/test/certtest"
	"github.com/duramendb/duramen/test/poll"
	"github.com/duramendb/duramen/web"
)

// TestMemberCalls checks that a member of any role can call the other members, and that the result
// lists the members that failed.
func TestMemberCalls(t *testing.T) {
	c := newCluster(t)
	for _, role := range []string{roleCompactor, roleDistributor, roleQuerier} {
		c.start(role, "", role)
	}
	second := c.start("second", "", roleCompactor)
	c.waitActive()
	const compactorStatus memberrpc.HTTPMethod = "compactor status"
	callAll := func(caller *node, roles ...ring.Role) (responded []string, missing []memberrpc.Unreachable) {
		responses, missing := compactorStatus.CallAll(t.Context(), caller.members,
			url.Values{"format": {"json"}}, roles...)
		for _, response := range responses {
			require.Contains(t, response.Value.Body, `"tenants":[]`)
			responded = append(responded, response.Member)
		}
		return responded, missing
	}
	const unsupported = "this instance does not serve compactor status requests"
	for _, n := range c.nodes {
		responded, missing := callAll(n)
		require.Equal(t, []string{"compactor", "second"}, responded, n.instanceID)
		require.Equal(t, []memberrpc.Unreachable{
			{Member: "distributor", Reason: unsupported}, {Member: "querier", Reason: unsupported},
		}, missing, n.instanceID)
		responded, missing = callAll(n, ring.RoleCompactor)
		require.Len(t, responded, 2)
		require.Empty(t, missing)
	}

	querier := c.nodes[roleQuerier]
	other, ok := querier.ring.Ring().Get("second")
	require.True(t, ok)
	other.ID = "third"
	_, err := compactorStatus.Call(t.Context(), querier.members, other, nil)
	require.EqualError(t, err, "the address now belongs to member second")

	second.stop()
	poll.Until(t, func() bool {
		responded, missing := callAll(querier, ring.RoleCompactor)
		return len(responded) == 1 && len(missing) == 0
	}, 20*time.Second, 5*time.Millisecond, "a member that has left is not reported as missing")
}

// TestCompactorForwardingWithBasicAuth checks that a member forwards a request to the tenant's
// compactor without the client's credentials.
func TestCompactorForwardingWithBasicAuth(t *testing.T) {
	c := newCluster(t)
	owner := c.start("a", "", roleCompactor)
	authority := certtest.New(t)
	cert, key := authority.Issue(t, "server")
	file := writeFile(t,
		"tls_server_config: {cert_file: "+cert+", key_file: "+key+"}\nbasic_auth_users: {prom: "+hashOfSecret+"}\n")
	b := runProtected(t, c.config("b", "", roleCompactor, "-server.web-config-file="+file))
	// Member a owns every tenant until b is ACTIVE, so the tenant must be selected afterwards.
	poll.Until(t, b.started.Load, 30*time.Second, 5*time.Millisecond)
	require.Equal(t, ring.Active, b.ring.Self().State)
	var tenantID string
	poll.Until(t, func() bool {
		for i := range 100 {
			tenantID = fmt.Sprint("tenant-", i)
			m, ok := b.ring.Ring().Owner(ring.RoleCompactor, tenantID)
			if ok && m.ID == owner.instanceID {
				return true
			}
		}
		return false
	}, 30*time.Second, 5*time.Millisecond)

	transport := &http.Transport{DisableKeepAlives: true, TLSClientConfig: authority.ClientConfig(t)}
	run := func() (status int, body string) {
		address := "https://" + b.http.Address() + "/compactor/run?wait=true&tenant=" + tenantID
		req, err := http.NewRequestWithContext(context.WithoutCancel(t.Context()), http.MethodPost, address, nil)
		require.NoError(t, err)
		req.SetBasicAuth("prom", "secret")
		res, err := (&http.Client{Transport: transport}).Do(req)
		require.NoError(t, err)
		text, err := io.ReadAll(res.Body)
		require.NoError(t, err)
		require.NoError(t, res.Body.Close())
		return res.StatusCode, string(text)
	}
	status, body := run()
	require.Equal(t, http.StatusNotFound, status, body)
	require.Contains(t, body, "no blocks in the bucket", "only the owner returns this error")

	owner.ring.Update(func(m *ring.Member) { m.Address = freePort(t) })
	poll.Until(t, func() bool {
		status, body = run()
		return status == http.StatusServiceUnavailable
	}, 30*time.Second, 5*time.Millisecond)
	require.Contains(t, body, "owned by compactor a, which is unreachable")
}

// TestClusterHealthReportsZoneFailures checks the summary and the member details while three zones
// fail one by one.
func TestClusterHealthReportsZoneFailures(t *testing.T) {
	c := newCluster(t)
	for _, zone := range []string{"a", "b", "c"} {
		c.start(zone+"-0", zone, roleAll)
	}
	c.waitActive()
	getHealth := func(n *node) (page admin.ClusterHealth) {
		res := n.do(http.MethodGet, "/api/v1/cluster", nil)
		require.Equal(t, http.StatusOK, res.status, res.body)
		require.NoError(t, json.Unmarshal([]byte(res.body), &page))
		return page
	}
	for name, n := range c.nodes {
		var page admin.ClusterHealth
		// A member that was called before it listened becomes reachable after a backoff.
		poll.Until(t, func() bool {
			page = getHealth(n)
			return page.Level == ring.LevelOK
		}, 20*time.Second, 5*time.Millisecond, "%s: %s", name, page.Reasons)
		require.Equal(t, "Zones a, b and c are available. Any one zone can fail or be restarted.", page.Summary)
		require.Equal(t, name, page.Self)
		require.Empty(t, page.Missing)
		require.Len(t, page.Members, 3)
		for _, m := range page.Members {
			require.Positive(t, m.Health.DiskFree)
			require.Less(t, time.Duration(m.Health.ClockAhead)*time.Millisecond, 10*time.Second)
			require.InDelta(t, 1, m.Ownership, 1e-9)
			require.NotEmpty(t, m.Health.Checks)
		}
	}
	c.nodes["c-0"].stop()
	page := getHealth(c.nodes["a-0"])
	require.Equal(t, ring.LevelWarn, page.Level)
	require.Equal(t, "Degraded: only zones a and b are fully available. Do not restart another zone: c-0 is "+
		"unreachable.", page.Summary)
	require.Len(t, page.Missing, 1)
	require.NotEmpty(t, page.Members[2].CallError)
	c.nodes["b-0"].stop()
	page = getHealth(c.nodes["a-0"])
	require.Equal(t, ring.LevelBad, page.Level, page.Summary)
	require.Contains(t, page.Summary, "Instance a-0 cannot reach any other instance")
}

// TestClusterHealthRefreshesStaleRing checks that the endpoint fetches ring changes that gossip has
// not delivered yet, such as a lost disk.
func TestClusterHealthRefreshesStaleRing(t *testing.T) {
	c := newCluster(t)
	for _, zone := range []string{"a", "b"} {
		cfg := c.config(zone, zone, roleAll)
		cfg.Memberlist.GossipInterval = 300 * time.Millisecond
		c.nodes[zone] = startNode(t, cfg)
	}
	c.waitActive()
	next := c.nodes["b"].ring.Ring().Record().Next()
	next.RaiseFloor(123)
	c.nodes["b"].ring.SetRecord(next)
	require.Equal(t, http.StatusOK, c.nodes["a"].do(http.MethodGet, "/api/v1/cluster", nil).status)
	require.EqualValues(t, 123, c.nodes["a"].ring.Ring().Floor())
}

func TestSingleNodeHealth(t *testing.T) {
	var page admin.ClusterHealth
	getHealth := func(args ...string) {
		n := startNode(t, testConfig(t.TempDir(), args...))
		page = admin.ClusterHealth{}
		require.NoError(t, json.Unmarshal([]byte(n.do(http.MethodGet, "/api/v1/cluster", nil).body), &page))
	}
	getHealth()
	require.Equal(t, ring.LevelOK, page.Level, page.Reasons)
	require.Contains(t, page.Summary, "Single node")
	require.Len(t, page.Members, 1)
	require.NotEmpty(t, page.Members[0].Health.Checks)
	getHealth("-ingester.min-free-bytes=1000000000000000000")
	require.Equal(t, ring.LevelBad, page.Level)
	require.Contains(t, page.Summary, "Writes are failing.")
	require.Contains(t, page.Reasons[0], "disk space: volume of")
}

func TestWhoami(t *testing.T) {
	n := startNode(t, testConfig(t.TempDir(), "-web.trace-url=https://traces/TRACE_ID"))
	body := n.do(http.MethodGet, "/api/v1/whoami", nil).body
	require.Contains(t, body, `"tenant":"anonymous","tenant_required":false,"admin_api_enabled":true`)
	require.Contains(t, body, `"trace_url":"https://traces/TRACE_ID"`)
	n = startNode(t, testConfig(t.TempDir(), "-tenancy.header-required", "-server.enable-admin-api=false"))
	require.Contains(t, n.do(http.MethodGet, "/api/v1/whoami", nil).body,
		`"tenant":"","tenant_required":true,"admin_api_enabled":false`)
	for _, wrong := range []string{
		"https://traces/", "javascript:alert(TRACE_ID)", "traces/TRACE_ID", "https:///TRACE_ID",
	} {
		require.ErrorContains(t, (&web.Config{TraceURL: wrong}).Validate(), "trace_url", wrong)
	}
}
