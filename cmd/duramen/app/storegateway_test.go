package app

import (
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/poll"
)

// TestQuerierReadsBlocksThroughStoreGateway checks that a querier without the store-gateway role never
// reads blocks itself.
func TestQuerierReadsBlocksThroughStoreGateway(t *testing.T) {
	const unreplicated = "-ring.replication-factor=1"
	c, old := newCluster(t), time.Now().Add(-20*time.Hour)
	n := c.start("node-0", "a", "write,querier", unreplicated)
	gateway := c.start("gateway", "a", roleStoreGateway, unreplicated)
	c.waitActive()
	require.Less(t, n.push("/api/v1/push", "team-a", "up", 7, old).status, 300)
	require.Equal(t, http.StatusOK, n.do("POST", "/ingester/flush?wait=true", nil).status)
	require.Equal(t, "7", n.query("team-a", "up", old))
	require.Empty(t, n.query("team-b", "up", old))
	require.Equal(t, http.StatusOK, n.do("GET", "/healthz", nil).status)

	poll.Until(t, func() bool { // The querier can respond before the store-gateway's handler has returned.
		return strings.Contains(gateway.do("GET", "/metrics", nil).body, `duramen_grpc_requests_total{code="`)
	}, 10*time.Second, 10*time.Millisecond, "the store-gateway has counted the call")
	metrics := gateway.do("GET", "/metrics", nil).body
	require.Contains(t, metrics, `duramen_storegateway_sent_series_total 1`)
	require.Contains(t, metrics, "duramen_chunk_pool_")
	require.NotContains(t, n.do("GET", "/metrics", nil).body, "duramen_chunk_pool_",
		"the querier must not read blocks itself")
	require.Contains(t, n.do("GET", "/store-gateway/status", nil).body, `"connection": "ready"`)
	require.Equal(t, "{}\n", gateway.do("GET", "/store-gateway/status", nil).body)

	gateway.stop()
	res := n.do("GET", "/prometheus/api/v1/query?query=up&time="+old.Add(time.Second).UTC().Format(time.RFC3339), nil,
		"X-Scope-OrgID", "team-a")
	require.Equal(t, http.StatusServiceUnavailable, res.status, res.body)
	require.Contains(t, res.body, "store-gateway")
	require.Equal(t, http.StatusOK, n.do("GET", "/ready", nil).status, "readiness depends only on local state")
	c.start("gateway", "a", roleStoreGateway, unreplicated)
	poll.Until(t, func() bool {
		res := n.do("GET", "/prometheus/api/v1/query?query=up&time="+old.Add(time.Second).UTC().Format(time.RFC3339),
			nil, "X-Scope-OrgID", "team-a")
		return res.status == http.StatusOK
	}, 10*time.Second, 10*time.Millisecond)
}

// TestStoreGatewayIsReadyWithoutBucket also checks that a store-gateway does not serve the routes
// of other roles.
func TestStoreGatewayIsReadyWithoutBucket(t *testing.T) {
	n := startNode(t, testConfig(t.TempDir(), "-target=store-gateway", "-server.grpc-listen-address=127.0.0.1:0",
		"-memberlist.bind-address=127.0.0.1:0",
		"-bucket.filesystem.directory=",
		"-bucket.backend=s3", "-bucket.s3.bucket-name=b", "-bucket.s3.endpoint=127.0.0.1:1", "-bucket.s3.region=x",
		"-bucket.s3.access-key-id=a", "-bucket.s3.secret-access-key=b"))
	require.NotContains(t, n.do("GET", "/metrics", nil).body, "duramen_bucket_operations_total{")
	require.Equal(t, http.StatusServiceUnavailable, n.do("GET", "/healthz", nil).status)
	for _, path := range []string{"/api/v1/push", "/prometheus/api/v1/query", "/ingester/flush", "/federate"} {
		require.Equal(t, http.StatusNotFound, n.do("POST", path, nil).status, path)
	}
	index := n.do("GET", "/", nil).body
	require.Contains(t, index, "store-gateway")
	require.NotContains(t, index, "remote_write")
}

func TestStoreGatewayAddressesAreRejected(t *testing.T) {
	file := filepath.Join(t.TempDir(), "config.yaml")
	require.NoError(t, os.WriteFile(file, []byte("querier:\n  store_gateway_addresses: [a:1]\n"), 0o600))
	for _, c := range []struct{ args, environ []string }{
		{args: []string{"-config.file=" + file}},
		{args: []string{"-querier.store-gateway-addresses", "a:1"}},
		{environ: []string{"DURAMEN_QUERIER_STORE_GATEWAY_ADDRESSES=a:1"}},
	} {
		_, err := Parse(c.args, c.environ)
		require.ErrorContains(t, err, "this setting was removed; queriers find store-gateways in the ring")
	}
}

func TestComponentOrderOfEachTarget(t *testing.T) {
	names := func(args ...string) string {
		var list []string
		for _, p := range newRoles(&processCore{cfg: testConfig(t.TempDir(), args...)}).wiring() {
			list = append(list, p.name)
		}
		rest, ok := strings.CutPrefix(strings.Join(list, ", "),
			"data directory, memory, clock, credentials, limits, tenant memory, http server, health, tracing, ")
		require.True(t, ok, rest)
		return rest
	}
	require.Equal(t,
		"bucket, manifests, single node, format level, reconciler, ingester, ha voter, "+
			"compactor, store, metric usage, querier, ha pairs, distributor, "+
			"rules, built-in alertmanager, notifier, recent metrics, ruler, pushgateway, usage series, own metrics",
		names("-own-metrics.enabled"))
	require.Equal(t, "bucket, manifests, ring, format level, peers, shared bucket, "+
		"store, store gateway, grpc server, membership",
		names("-target=store-gateway"))
	require.Equal(t,
		"bucket, manifests, disk, ring, format level, peers, shared bucket, reconciler, ingester, ha voter, "+
			"compactor, store, fan-out, metric usage, querier, replicator, ha pairs, "+
			"distributor, rules, built-in alertmanager, notifier, recent metrics, "+
			"ruler, pushgateway, store gateway, grpc server, membership, ingester membership, "+
			"notification drain, peer manifests, usage series",
		names("-memberlist.join=localhost:1", "-own-metrics.enabled"))
	require.Equal(t, "ring, format level, peers, replicator, ha pairs, distributor, grpc server, membership",
		names("-target=distributor"))
	require.Equal(t, "bucket, manifests, ring, format level, peers, shared bucket, "+
		"store-gateways, fan-out, metric usage, querier, rules, notifier, grpc server, membership, peer manifests",
		names("-target=querier"))
	require.Equal(t, "bucket, manifests, ring, format level, peers, shared bucket, "+
		"reconciler, compactor, grpc server, membership, peer manifests", names("-target=compactor"))
	require.Equal(t,
		"bucket, manifests, ring, format level, peers, shared bucket, "+
			"store-gateways, fan-out, metric usage, querier, replicator, ha pairs, "+
			"distributor, rules, built-in alertmanager, notifier, ruler, "+
			"pushgateway, grpc server, membership, notification drain, peer manifests",
		names("-target=ruler"))
	require.Equal(t,
		"bucket, manifests, ring, format level, peers, shared bucket, reconciler, "+
			"compactor, store, fan-out, metric usage, querier, replicator, ha pairs, "+
			"distributor, rules, built-in alertmanager, notifier, ruler, "+
			"pushgateway, store gateway, grpc server, membership, notification drain, peer manifests",
		names("-target=backend"))
}
