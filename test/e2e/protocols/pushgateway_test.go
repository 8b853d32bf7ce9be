package protocols

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/push"
	"github.com/prometheus/common/expfmt"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/cluster"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/poll"
)

// pushgatewayCluster starts three zones of ingesters, and every other role in its own processes.
func pushgatewayCluster(t *testing.T, tenants ...string) *cluster.Cluster {
	return startCluster(t, []cluster.Member{
		{Name: "ingester-a-0", Target: "ingester", Zone: "a"},
		{Name: "ingester-b-0", Target: "ingester", Zone: "b"},
		{Name: "ingester-c-0", Target: "ingester", Zone: "c"},
		{Name: "distributor", Target: "distributor", Zone: "a"},
		{Name: "querier", Target: "querier", Zone: "b"},
		{Name: "store-gateway", Target: "store-gateway", Zone: "c"},
		{Name: "ruler-a", Target: "ruler", Zone: "a"},
		{Name: "ruler-b", Target: "ruler", Zone: "b"},
	}, credentialsFlag(t, tenants...))
}

// pushgatewayClient returns a client that pushes one gauge, configured as in docs/how-to/pushgateway.md.
func pushgatewayClient(n *cluster.Node, tenantID, job, metric string, value float64) *push.Pusher {
	gauge := prometheus.NewGauge(prometheus.GaugeOpts{Name: metric, Help: "A value."})
	gauge.Set(value)
	return push.New(n.URL(), job).Grouping("instance", "db/1").BasicAuth(tenantID, tokenOf(tenantID)).Collector(gauge)
}

// pushgatewayValues returns the current values of an expression.
func pushgatewayValues(t *testing.T, c *client.Client, expr string) (values []float64) {
	t.Helper()
	var result []struct{ Value client.Point }
	// A push may be a few milliseconds ahead of the clock, if it directly follows another push.
	require.NoError(t, c.Query(t.Context(), expr, client.Now()+100, &result))
	for _, s := range result {
		values = append(values, s.Value.V)
	}
	return values
}

func TestPushgatewayInClusterWithSeparateRoles(t *testing.T) {
	t.Parallel()
	c := pushgatewayCluster(t, "team-a", "team-b")
	rulers, distributor := c.With("ruler"), c.With("distributor")[0]
	reader := clientOf(c.With("querier")[0].URL(), "team-a")

	// These samples are what a push left behind 8 minutes ago. Only a repetition makes them visible.
	old := client.Now() - 8*60_000
	body := fmt.Sprintf("old{push_group=\"job/old\"} 7 %d\npush_time_seconds{push_group=\"job/old\"} %d %[1]d",
		old, old/1000)
	res := send(t, http.MethodPost, distributor.URL()+"/api/v1/import/prometheus", []byte(body),
		"Authorization", "Bearer "+tokenOf("team-a"))
	require.Equal(t, http.StatusNoContent, res.status, res.body)

	require.NoError(t, pushgatewayClient(rulers[0], "team-a", "backup", "x", 1).Push())
	text := expfmt.NewFormat(expfmt.TypeTextPlain)
	require.NoError(t, pushgatewayClient(rulers[1], "team-a", "backup", "y", 2).Format(text).Add())
	require.NoError(t, pushgatewayClient(rulers[1], "team-b", "backup", "x", 9).Push())
	require.Equal(t, []float64{3}, pushgatewayValues(t, reader, `x{job="backup", instance="db/1"} + y`))

	require.ErrorContains(t, pushgatewayClient(rulers[0], "unknown", "backup", "x", 9).Push(), "status code 401")
	require.ErrorContains(t, pushgatewayClient(distributor, "team-a", "backup", "x", 9).Push(), "role ruler")

	c.With("ingester")[0].Kill()
	require.NoError(t, pushgatewayClient(rulers[0], "team-a", "backup", "x", 4).Push())
	require.Equal(t, []float64{4}, pushgatewayValues(t, reader, `{__name__=~"x|y"}`))
	require.NoError(t, pushgatewayClient(rulers[1], "team-a", "backup", "x", 0).Delete())
	require.Empty(t, pushgatewayValues(t, reader, `{job="backup"}`))
	require.Equal(t, []float64{9}, pushgatewayValues(t, clientOf(c.With("querier")[0].URL(), "team-b"), "x"))

	poll.Until(t, func() bool {
		series, err := reader.Samples(t.Context(), "old", client.Now(), 3*60_000)
		return err == nil && len(series) == 1 && series[0].Values[0].V == 7
	}, 90*time.Second, 200*time.Millisecond, "no ruler has repeated the old value")

	c.With("ingester")[1].Kill()
	require.ErrorContains(t, pushgatewayClient(rulers[0], "team-a", "backup", "x", 5).Push(), "status code 503")
}

// TestPushgatewayReplaysFlink sends the first two PUT requests and the final DELETE request of Flink
// 2.2.0's PrometheusPushGatewayReporter. A proxy recorded them while a job ran in a local Flink cluster
// with the settings of docs/how-to/pushgateway.md, a shorter interval and the grouping key
// cluster=test;path=/data/in.
func TestPushgatewayReplaysFlink(t *testing.T) {
	t.Parallel()
	compressed, err := os.ReadFile("testdata/flink-pushgateway.http.gz")
	require.NoError(t, err)
	recording, err := gzip.NewReader(bytes.NewReader(compressed))
	require.NoError(t, err)
	server := processtest.Duramen(t, duramenBinary, t.TempDir())

	requests := bufio.NewReader(recording)
	for _, method := range []string{http.MethodPut, http.MethodPut, http.MethodDelete} {
		req, err := http.ReadRequest(requests)
		require.NoError(t, err)
		require.Equal(t, method, req.Method)
		body, err := io.ReadAll(req.Body)
		require.NoError(t, err)
		res := send(t, method, server.URL+req.RequestURI, body, "Content-Type", req.Header.Get("Content-Type"))
		require.Equal(t, http.StatusAccepted, res.status, res.body)

		want := strings.Count(string(body), "\nflink_")
		if method == http.MethodPut {
			require.Greater(t, want, 50)
			want++ // push_time_seconds
			// The summaries of Flink lack _sum, which the Pushgateway also adds.
			want += strings.Count(string(body), `quantile="0.5"`)
		}
		require.Len(t, pushgatewayValues(t, client.Duramen(server.URL, ""),
			`{job=~"flink.+", cluster="test", path="/data/in"}`), want)
	}
}

// TestPushgatewaySurvivesKilledRulers kills one of two rulers each minute. The ruler stays down for
// longer than the heartbeat timeout, so that the other ruler takes over its tenants.
func TestPushgatewaySurvivesKilledRulers(t *testing.T) {
	if !*full {
		t.Skip("takes more than 5 minutes; run `make suites ONLY=protocols`")
	}
	t.Parallel()
	tenants := []string{"team-a", "team-b", "team-c", "team-d"}
	c := pushgatewayCluster(t, tenants...)
	rulers, querier := c.With("ruler"), c.With("querier")[0].URL()
	for _, id := range tenants {
		for _, ruler := range rulers {
			require.NoError(t, pushgatewayClient(ruler, id, "once", "once", 1).Push())
		}
		require.NoError(t, pushgatewayClient(rulers[0], id, "deleted", "deleted", 1).Push())
	}

	const step, stepsPerMinute, steps = 5 * time.Second, 12, 64
	tick := time.NewTicker(step)
	defer tick.Stop()
	latest := map[string]float64{}
	for i := range steps {
		victim, survivor := rulers[i/stepsPerMinute%2], rulers[(i/stepsPerMinute+1)%2]
		switch i % stepsPerMinute {
		case 0:
			victim.Kill()
		case 9:
			require.NoError(t, c.Start(t.Context(), victim))
		}

		for j, id := range tenants {
			// The tenants push every 35 to 140 seconds, so pushes fall before, between and after repetitions.
			if i%(7*(j+1)) == 0 {
				latest[id]++
				require.NoError(t, pushgatewayClient(survivor, id, "changing", "changing", latest[id]).Push())
			}
			if i == steps/2 {
				require.NoError(t, pushgatewayClient(survivor, id, "deleted", "deleted", 0).Delete())
			}
			reader := clientOf(querier, id)
			require.Equal(t, []float64{latest[id]}, pushgatewayValues(t, reader, "changing"))
			require.Equal(t, []float64{1}, pushgatewayValues(t, reader, "once"))
			require.Equal(t, i < steps/2, len(pushgatewayValues(t, reader, "deleted")) == 1)
		}
		<-tick.C
	}

	for _, id := range tenants {
		reader := clientOf(querier, id)
		require.Equal(t, []float64{0}, pushgatewayValues(t, reader, "resets(changing[10m])"),
			"an old value followed a push")
		series, err := reader.Samples(t.Context(), "once", client.Now(), 10*60_000)
		require.NoError(t, err)
		points := series[0].Values
		for i := 1; i < len(points); i++ {
			require.LessOrEqual(t, points[i].T-points[i-1].T, int64(60_000), "tenant %s missed a repetition", id)
		}
		require.Less(t, client.Now()-points[len(points)-1].T, int64(3*60_000))
		t.Logf("tenant %s: %d pushes of new values, %d repetitions of the value that was pushed once",
			id, int(latest[id]), len(points)-len(rulers))
	}
}
