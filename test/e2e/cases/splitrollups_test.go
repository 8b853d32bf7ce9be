package cases

import (
	"fmt"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/poll"
)

// startSplitNodes starts a node that splits all queries, and a second querier with the given target.
func startSplitNodes(t *testing.T, target string, flags ...string) (rollupNode, *client.Client) {
	port, err := process.FreePort()
	require.NoError(t, err)
	seed := fmt.Sprint("127.0.0.1:", port)
	member := func(id, gossip string, flags ...string) []string {
		return append(flags, "-ring.instance-id="+id, "-ring.instance-zone=a", "-ring.replication-factor=1",
			"-server.grpc-listen-address=127.0.0.1:0", "-memberlist.bind-address="+gossip, "-memberlist.join="+seed,
			"-memberlist.encryption-keys="+strings.Repeat("A", 43)+"=")
	}
	n := startRollupNode(t, false, member("node-0", seed, append(flags, "-querier.split-series=1")...)...)
	second := start(t, t.TempDir(),
		member("read-0", "127.0.0.1:0", "-target="+target, "-bucket.filesystem.directory="+n.bucket)...)
	return n, newClient(t, second, "")
}

// awaitPieces calls meanwhile until the query is split into the wanted number of pieces.
func (n rollupNode) awaitPieces(query string, want int, meanwhile func()) {
	path := "/api/v1/query_range?step=1h&stats=storage&" + n.times() + "&query=" + url.QueryEscape(query)
	poll.Until(n.t, func() error {
		_, got, _ := strings.Cut(string(n.do("GET", path, "")), `"pieces":`)
		if !strings.HasPrefix(got, fmt.Sprint(want, "}")) {
			meanwhile()
			return fmt.Errorf("want %d pieces, got %.100s", want, got)
		}
		return nil
	}, time.Minute, 0)
}

func TestSplitQueriesReadRollupsByWeek(t *testing.T) {
	t.Parallel()
	n, second := startSplitNodes(t, "read")
	const rate = `sum by (team) (rate(requests_total[61m]))`
	n.awaitPieces(rate, 14, func() {})
	require.Equal(t, "no rollup", n.compare(rate))

	n.awaitPieces(rate, 2, n.compact)
	for query, want := range map[string]string{
		rate: "rollup",
		"histogram_quantile(0.9, rate(latency[1h]))":     "rollup",
		"max_over_time(rate(requests_total[1h])[1d:1h])": "rollup",
		"requests_total / avg_over_time(load[1h])":       "rollup,values",
	} {
		require.Equal(t, want, n.compare(query), query)
	}
	require.Equal(t, "rollup", n.as("full", "a|b").compare(rate))
	n.as("part", "a").compare(rate)

	served, err := second.Metric(t.Context(), "duramen_grpc_requests_total", "Evaluate", `"OK"`)
	require.NoError(t, err)
	require.Positive(t, served)
}

// TestSplitQueriesReadShards splits two days of the first week into 8 shards, some of which are empty. The other
// days keep one block, the week gets 8 rollups, and queries use 2 shards.
func TestSplitQueriesReadShards(t *testing.T) {
	t.Parallel()
	for mode, target := range map[string]string{"direct": "read", "store-gateway": "querier"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			n, second := startSplitNodes(t, target, "-compactor.shard-series=1")
			replicas := t.TempDir()
			for _, from := range []int64{n.begin, n.begin + 3*rollup.Day} {
				writeMinutes(t, replicas, from, from+rollup.Day)
			}
			uploadBlocks(t, n.bucket, "a", replicas)

			const rate = `sum by (team) (rate(requests_total[61m]))`
			before, sources := map[string]string{}, map[string]string{
				rate:                      "rollup",
				`count({__name__=~".+"})`: "rollup",
				"max by (team) (quantile_over_time(0.5, load[1h]))": "function",
			}
			for query := range sources {
				before[query] = string(n.query(query, "true").Result)
			}
			n.awaitPieces(rate, 2+1, n.compact)
			require.Regexp(t, `"rollups": ?9,`, string(n.do("GET", "/compactor?tenant=a", "")))
			for query, want := range sources {
				n.awaitPieces(query, 2+1, func() {})
				require.Equal(t, want, n.compare(query), query)
				require.Equal(t, before[query], string(n.query(query, "storage").Result), query)
			}
			n.as("full", "a|b").compare(rate)
			n.as("part", "a").compare(rate)

			n.do("POST", fmt.Sprintf("/api/v1/admin/tsdb/delete_series?match[]=%s&start=%d&end=%d",
				url.QueryEscape(`{team="hr"}`), n.begin/1000+40_000, n.begin/1000+400_000), "")
			require.Equal(t, "deletion,rollup", n.compare(rate))

			served, err := second.Metric(t.Context(), "duramen_grpc_requests_total", "Evaluate", `"OK"`)
			require.NoError(t, err)
			require.Positive(t, served)
			unused := strings.Contains(string(n.do("GET", "/metrics", "")), "duramen_storegateway_sent_series_total 0")
			require.Equal(t, mode == "direct", unused)
		})
	}
}
