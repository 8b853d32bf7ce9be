package protocols

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/collector/pdata/pcommon"
	"go.opentelemetry.io/collector/pdata/pmetric"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/otlptest"
)

// exportOTLP sends the metrics as the client's tenant, and returns the response as JSON.
func exportOTLP(t *testing.T, c *client.Client, metrics pmetric.Metrics) string {
	t.Helper()
	res := send(t, http.MethodPost, c.BaseURL+"/v1/metrics", otlptest.Encode(t, metrics, true),
		"Content-Type", "application/json", "X-Scope-OrgID", c.Tenant)
	require.Equal(t, http.StatusOK, res.status, res.body)
	return res.body
}

func TestOTLPStoresOrReportsEveryStream(t *testing.T) {
	t.Parallel()
	server := processtest.Duramen(t, duramenBinary, t.TempDir(), "-limits.overrides-file="+
		writeFile(t, "overrides.yaml",
			"overrides: {a: {otlp_promote_scope_metadata: false}}"))
	plain, tuned := client.Duramen(server.URL, "a"), client.Duramen(server.URL, "b")
	now := time.Now()
	ago := func(seconds int) time.Time { return now.Add(-time.Duration(seconds) * time.Second) }
	delta := func(t *testing.T, name string, start, end time.Time) string {
		metrics := pmetric.NewMetrics()
		otlptest.AddDelta(otlptest.AddResource(metrics), name, start, end, 5)
		return exportOTLP(t, tuned, metrics)
	}

	t.Run("HA labels in the resource", func(t *testing.T) {
		for i := range 6 {
			for lag, replica := range []string{"one", "two"} {
				metrics := pmetric.NewMetrics()
				list := otlptest.AddResource(metrics, "cluster", "prod", "__replica__", replica)
				otlptest.AddGauge(list, "reads", ago(20-2*i-lag), float64(100+i-lag))
				require.NotContains(t, exportOTLP(t, plain, metrics), "errorMessage")
			}
		}
		require.Equal(t, 6.0, scalarOf(t, plain, "count_over_time(reads[5m])"))
		require.Zero(t, scalarOf(t, plain, "resets(reads[5m])"))
	})

	t.Run("two scopes", func(t *testing.T) {
		metrics := pmetric.NewMetrics()
		for i := range 2 {
			otlptest.AddGauge(otlptest.AddResource(metrics), "requests", now, 7)
			metrics.ResourceMetrics().At(i).ScopeMetrics().At(0).Scope().SetName(fmt.Sprint("library", i))
		}
		require.Regexp(t, `"rejectedDataPoints":"1".*merged_streams`, exportOTLP(t, plain, metrics))
		warnings, err := plain.Metric(t.Context(), "duramen_distributor_write_warnings_total", "merged_streams")
		require.NoError(t, err)
		require.Equal(t, 1.0, warnings)
		require.NotContains(t, exportOTLP(t, tuned, metrics), "errorMessage")
		require.Equal(t, 14.0, scalarOf(t, tuned, "sum(requests)"))
	})

	t.Run("large resources", func(t *testing.T) {
		many := func(n, bytes int) func(pcommon.Map) {
			return func(m pcommon.Map) {
				for i := range n {
					m.PutStr(fmt.Sprint("attribute", i), strings.Repeat("x", bytes))
				}
			}
		}
		for name, fill := range map[string]func(pcommon.Map){
			"long": many(1, 6000), "huge": many(1, 300_000), "total": many(20, 4000), "count": many(200, 1),
			"key":  func(m pcommon.Map) { m.PutStr(strings.Repeat("k", 2000), "v") },
			"list": func(m pcommon.Map) { m.PutEmptySlice("args").AppendEmpty().SetStr(strings.Repeat("x", 6000)) },
		} {
			metrics := pmetric.NewMetrics()
			otlptest.AddGauge(otlptest.AddResource(metrics, "service.name", name, "ns", "web"), "classes", now, 7)
			fill(metrics.ResourceMetrics().At(0).Resource().Attributes())
			response := exportOTLP(t, plain, metrics)
			require.Contains(t, response, "otlp_drop_resource_attributes", name)
			require.NotContains(t, response, "rejectedDataPoints", name)
			require.Equal(t, 7.0, scalarOf(t, plain, `classes * on (job) target_info{ns="web", job="`+name+`"}`))
		}
	})

	t.Run("rejected points", func(t *testing.T) {
		metrics := pmetric.NewMetrics()
		list := otlptest.AddResource(metrics)
		for i := range 9 {
			otlptest.AddGauge(list, fmt.Sprint("valid", i), now, 1)
		}
		m := list.AppendEmpty()
		m.SetName("summary")
		points := m.SetEmptySummary().DataPoints()
		points.AppendEmpty().SetTimestamp(pcommon.NewTimestampFromTime(now))
		points.At(0).Attributes().PutStr("k", strings.Repeat("x", 5000))
		points.AppendEmpty().SetTimestamp(pcommon.NewTimestampFromTime(ago(20 * 3600)))
		require.Contains(t, exportOTLP(t, plain, metrics), `"rejectedDataPoints":"2"`)
	})

	t.Run("deltas without a start", func(t *testing.T) {
		for age := 280; age >= 0; age -= 10 {
			require.NotContains(t, delta(t, "orders", time.Unix(0, 0), ago(age)), "errorMessage")
		}
		require.Equal(t, 145.0, scalarOf(t, tuned, "sum_over_time(orders_total[10m])"))
		require.InDelta(t, 0.5, scalarOf(t, tuned, fmt.Sprintf("rate(orders_total[4m] @ %d)", now.Unix())), 0.03)
	})

	t.Run("overlapping deltas", func(t *testing.T) {
		for _, age := range []int{50, 30, 40, 10, 20, 30, 10} { // with late requests and retries
			require.NotContains(t, delta(t, "jobs.processed", ago(age+60), ago(age)), "errorMessage")
		}
		for _, age := range []int{10, 30, 40} { // Another job ends in the same millisecond, with the same value.
			require.Contains(t, delta(t, "jobs.processed", ago(age+1), ago(age)), `"rejectedDataPoints":"1"`)
		}
		require.Equal(t, 25.0, scalarOf(t, tuned, otlpExample(t, "promql", "")))
	})

	t.Run("replicas without an instance", func(t *testing.T) {
		for i := range 8 {
			metrics := pmetric.NewMetrics()
			list := otlptest.AddResource(metrics, "service.name", "shop")
			otlptest.AddDelta(list, "sales", ago(100+i%2), ago(10-i), float64(i%2))
			list.At(0).Sum().SetAggregationTemporality(pmetric.AggregationTemporalityCumulative)
			exportOTLP(t, plain, metrics)
		}
		series, err := plain.Metric(t.Context(), "duramen_ingester_series_with_several_writers")
		require.NoError(t, err)
		require.Equal(t, 1.0, series)
	})

	t.Run("features", func(t *testing.T) {
		for _, c := range []*client.Client{plain, tuned} {
			var features map[string]map[string]bool
			require.NoError(t, c.GetAPI(t.Context(), "/api/v1/features", &features))
			require.True(t, features["api"]["otlp_write_receiver"])
			require.Equal(t, map[string]bool{"delta_conversion": false, "native_delta_ingestion": true},
				features["otlp_receiver"])
		}
	})
}
