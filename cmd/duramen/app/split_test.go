package app

import (
	"fmt"
	"net/http"
	"net/url"
	"testing"
	"time"

	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/tenant"
)

// writeNumbered writes one sample for each of count series. The value is the number of the series, from 1.
func (n *node) writeNumbered(name string, count int, at time.Time) {
	var request prompb.WriteRequest
	for i := 1; i <= count; i++ {
		request.Timeseries = append(request.Timeseries, prompb.TimeSeries{
			Labels:  []prompb.Label{{Name: "__name__", Value: name}, {Name: "i", Value: fmt.Sprint(i)}},
			Samples: []prompb.Sample{{Timestamp: at.UnixMilli(), Value: float64(i)}},
		})
	}
	n.write("a", &request)
}

func (n *node) queryWithStats(expr string, at time.Time) response {
	form := url.Values{"query": {expr}, "time": {unixText(at)}, "stats": {"storage"}}
	return n.do("GET", "/api/v1/query?"+form.Encode(), nil, tenant.HeaderName, "a")
}

func TestSeriesLimitAppliesToEachPiece(t *testing.T) {
	n := startNode(t, testConfig(t.TempDir(), "-querier.split-series=10", "-limits.max-fetched-series-per-query=20"))
	now := time.Now().Truncate(time.Second)
	old := now.Add(-13 * time.Hour)
	n.writeNumbered("in_blocks", 100, old)
	require.Equal(t, http.StatusOK, n.do("POST", "/ingester/flush?wait=true", nil).status)
	n.writeNumbered("in_head", 100, now)

	for name, at := range map[string]time.Time{"in_blocks": old, "in_head": now} {
		require.Equal(t, "5050", n.query("a", "sum("+name+")", at))
		require.Equal(t, "50.5", n.query("a", "avg("+name+")", at))
		// The second query starts with enough shards, so it reads each series once.
		require.Regexp(t, `"series":100,.*"pieces":(8|16)\b`, n.queryWithStats("sum("+name+")", at).body)

		for _, expr := range []string{name, "stddev(" + name + ")"} {
			res := n.queryWithStats(expr, at)
			require.Equal(t, http.StatusUnprocessableEntity, res.status, expr)
			require.Regexp(t, "max_fetched_series_per_query.*split into smaller pieces only if", res.body)
		}
	}

	n.writeNumbered("within_limit", 20, now)
	require.NotContains(t, n.queryWithStats("sum(within_limit)", now).body, "pieces", "one querier gains nothing")
	n.writeNumbered("beyond_all_shards", 64*20+1, now)
	require.Contains(t, n.queryWithStats("sum(beyond_all_shards)", now).body, "max_fetched_series_per_query")
}

func TestSeriesLimitAppliesToWholeQueryUnlessAboveThreshold(t *testing.T) {
	for _, flag := range []string{"-querier.split-series=0", "-querier.split-series=20"} {
		n := startNode(t, testConfig(t.TempDir(), "-limits.max-fetched-series-per-query=20", flag))
		now := time.Now().Truncate(time.Second)
		n.writeNumbered("m", 100, now)
		require.Contains(t, n.queryWithStats("sum(m)", now).body, "max_fetched_series_per_query", flag)
		n.stop()
	}
}

// A chunk with one sample has about 17 bytes.
func TestByteLimitAppliesToAllPiecesTogether(t *testing.T) {
	n := startNode(t, testConfig(t.TempDir(), "-querier.split-series=10", "-limits.max-fetched-series-per-query=60",
		"-limits.max-fetched-chunk-bytes-per-query=2200"))
	now := time.Now().Truncate(time.Second)
	old := now.Add(-13 * time.Hour)
	for _, at := range []time.Time{old, now} {
		n.writeNumbered("large", 100, at)
		n.writeNumbered("small", 60, at)
		require.Equal(t, http.StatusOK, n.do("POST", "/ingester/flush?wait=true", nil).status)
	}

	require.Equal(t, "5050", n.query("a", "sum(large)", old))
	require.Equal(t, "1830", n.query("a", "sum(small)", old))
	for _, expr := range []string{"sum(large) + sum(small)", "sum(small) + sum(large)"} {
		require.Contains(t, n.queryWithStats(expr, old).body, "max_fetched_chunk_bytes_per_query", expr)
		require.Equal(t, "6880", n.query("a", expr, now), "chunks from ingesters do not count")
	}
}

// The ruler has no querier role. One querier has another retention period.
func TestRulerSendsPiecesOnlyToQueriersWithItsRetention(t *testing.T) {
	c := newCluster(t)
	common := []string{"-ring.replication-factor=1", "-querier.split-series=1", "-limits.retention-period=30d"}
	all := c.start("node-a-0", "a", roleAll, common...)
	c.start("querier-0", "a", roleQuerier, append(common, "-limits.retention-period=1d")...)
	ruler := c.start("ruler-0", "a", roleRuler, common...)
	c.waitActive()
	now := time.Now()
	all.writeNumbered("m", 100, now)

	result, _, err := ruler.querier.QueryRule(t.Context(), "a", nil, "sum(m)", now)
	require.NoError(t, err)
	require.InDelta(t, 5050, result[0].F, 0)
	metrics := ruler.do("GET", "/metrics", nil).body
	require.Contains(t, metrics, `duramen_querier_pieces_total{outcome="failed"} 1`)
	require.Contains(t, metrics, `duramen_querier_pieces_total{outcome="remote"} 2`)
}
