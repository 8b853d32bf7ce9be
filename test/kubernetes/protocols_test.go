package kubernetes

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/exporters/otlp/otlpmetric/otlpmetricgrpc"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"
	"go.opentelemetry.io/otel/sdk/resource"
)

// checkProtocols writes one metric with each protocol, to the Service that the chart documents, and
// queries it. "duramenctl load" covers both versions of remote write.
func (r *release) checkProtocols(t *testing.T) {
	now := time.Now()
	otlp := fmt.Sprintf(`{"resourceMetrics": [{"scopeMetrics": [{"metrics": [{"name": "via_otlp_http",
		"gauge": {"dataPoints": [{"asDouble": 1, "timeUnixNano": "%d"}]}}]}]}]}`, now.UnixNano())
	for url, body := range map[string]string{
		r.url("write") + "/v1/metrics":               otlp,
		r.url("write") + "/write":                    "via influx1=1",
		r.url("write") + "/api/v2/write":             "via influx2=1",
		r.url("write") + "/api/v1/import/prometheus": "via_text 1\n",
		r.url("ruler") + "/metrics/job/test":         "via_pushgateway 1\n",
	} {
		_, err := r.request(t.Context(), "POST", url, body)
		require.NoError(t, err)
	}

	exporter, err := otlpmetricgrpc.New(t.Context(),
		otlpmetricgrpc.WithEndpointURL(strings.Replace(r.url("write"), ":9009", ":4317", 1)),
		otlpmetricgrpc.WithHeaders(map[string]string{"X-Scope-OrgID": "test", "Authorization": "Bearer " + r.token}))
	require.NoError(t, err)
	require.NoError(t, exporter.Export(t.Context(), &metricdata.ResourceMetrics{
		Resource: resource.Empty(),
		ScopeMetrics: []metricdata.ScopeMetrics{{Metrics: []metricdata.Metrics{{
			Name: "via_otlp_grpc",
			Data: metricdata.Gauge[float64]{DataPoints: []metricdata.DataPoint[float64]{{Time: now, Value: 1}}},
		}}}},
	}))
	require.NoError(t, exporter.Shutdown(t.Context()))

	names, err := r.request(t.Context(), "GET", r.url("read")+"/prometheus/api/v1/label/__name__/values", "")
	require.NoError(t, err)
	for _, protocol := range []string{"otlp_http", "otlp_grpc", "influx1", "influx2", "text", "pushgateway"} {
		require.Contains(t, names, `"via_`+protocol+`"`)
	}
}
