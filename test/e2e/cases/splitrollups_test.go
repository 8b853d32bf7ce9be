package cases

import (
	"fmt"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/process"
)

func TestSplitQueriesReadRollupsByWeek(t *testing.T) {
	t.Parallel()
	port, err := process.FreePort()
	require.NoError(t, err)
	seed := fmt.Sprint("127.0.0.1:", port)
	member := func(id, gossip string, flags ...string) []string {
		return append(flags, "-ring.instance-id="+id, "-ring.instance-zone=a", "-ring.replication-factor=1",
			"-server.grpc-listen-address=127.0.0.1:0", "-memberlist.bind-address="+gossip, "-memberlist.join="+seed,
			"-memberlist.encryption-keys="+strings.Repeat("A", 43)+"=")
	}
	n := startRollupNode(t, false, member("node-0", seed, "-querier.split-series=1")...)
	second := start(t, t.TempDir(),
		member("read-0", "127.0.0.1:0", "-target=read", "-bucket.filesystem.directory="+n.bucket)...)

	const rate = `sum by (team) (rate(requests_total[61m]))`
	awaitPieces := func(want int, meanwhile func()) {
		path := "/api/v1/query_range?step=1h&stats=storage&" + n.times() + "&query=" + url.QueryEscape(rate)
		deadline := time.Now().Add(time.Minute)
		for ; !strings.Contains(string(n.do("GET", path, "")), fmt.Sprintf(`"pieces":%d}`, want)); meanwhile() {
			require.True(t, time.Now().Before(deadline), "the query does not have %d pieces", want)
		}
	}
	awaitPieces(14, func() {})
	require.Equal(t, "no rollup", n.compare(rate))

	awaitPieces(2, n.compact)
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

	served, err := newClient(t, second, "").Metric(t.Context(), "duramen_grpc_requests_total", "Evaluate", `"OK"`)
	require.NoError(t, err)
	require.Positive(t, served)
}
