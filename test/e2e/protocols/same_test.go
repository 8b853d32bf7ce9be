package protocols

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/golang/snappy"
	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/collector/pdata/pmetric"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/otlptest"
	"github.com/duramendb/duramen/test/poll"
)

// TestAllProtocolsStoreTheSameSamples writes the same values in each protocol, each to its own tenant
// of a cluster with tokens. The tenants' samples and usage must be equal.
func TestAllProtocolsStoreTheSameSamples(t *testing.T) {
	t.Parallel()
	at := time.Now().Add(-time.Second)
	values := map[string]float64{"/": 0.1, `a "b",c=d`: -1.5e300, "größe": 1 << 53, "zero": 0}

	var (
		remoteWrite          prompb.WriteRequest
		text, pushed, influx []byte
		metrics              = pmetric.NewMetrics()
		list                 = otlptest.AddResource(metrics, "service.name", "backup")
	)
	for path, v := range values {
		remoteWrite.Timeseries = append(remoteWrite.Timeseries, prompb.TimeSeries{
			Labels: []prompb.Label{
				{Name: "__name__", Value: "disk_used"},
				{Name: "job", Value: "backup"},
				{Name: "mount_path", Value: path},
			},
			Samples: []prompb.Sample{{Timestamp: at.UnixMilli(), Value: v}},
		})
		otlptest.AddGauge(list, "disk.used", at, v).Attributes().PutStr("mount.path", path)
		text = fmt.Appendf(text, "disk_used{mount_path=%q} %v %d\n", path, v, at.UnixMilli())
		pushed = fmt.Appendf(pushed, "disk_used{mount_path=%q} %v\n", path, v)
		escaped := regexp.MustCompile(`[ ,=]`).ReplaceAllString(path, `\$0`)
		influx = fmt.Appendf(influx, "disk,job=backup,mount.path=%s used=%s %d\n",
			escaped, strconv.FormatFloat(v, 'f', -1, 64), at.UnixNano())
	}
	raw, err := remoteWrite.Marshal()
	require.NoError(t, err)

	const protobuf = "application/x-protobuf"
	requests := map[string]struct {
		path, contentType string
		body              []byte
	}{
		"remote-write": {"/api/v1/push", protobuf, snappy.Encode(nil, raw)},
		"otlp":         {"/v1/metrics", protobuf, otlptest.Encode(t, metrics, false)},
		"otlp-json":    {"/v1/metrics", "application/json", otlptest.Encode(t, metrics, true)},
		"text":         {"/api/v1/import/prometheus?extra_label=job=backup", "text/plain", text},
		"influx-1":     {"/write", "text/plain", influx},
		"influx-2":     {"/api/v2/write", "text/plain", influx},
		"pushgateway":  {"/metrics/job/backup", "text/plain", pushed},
	}
	c := startZones(t, credentialsFlag(t, slices.Collect(maps.Keys(requests))...))

	var want []client.Series
	for path, v := range values {
		want = append(want, client.Series{
			Metric: map[string]string{"__name__": "disk_used", "job": "backup", "mount_path": path},
			Values: []client.Point{{T: at.UnixMilli(), V: v}},
		})
	}
	client.Sort(want)

	for id, r := range requests {
		url := c.Nodes[0].URL() + r.path
		res := send(t, http.MethodPost, url, r.body, "Content-Type", r.contentType, "X-Scope-OrgID", id)
		require.Equal(t, http.StatusUnauthorized, res.status, id)
		res = send(t, http.MethodPost, url, r.body, "Content-Type", r.contentType,
			"Authorization", "Bearer "+tokenOf(id))
		require.Less(t, res.status, 300, "%s: %s", id, res.body)

		reader, series := clientOf(c.Nodes[1].URL(), id), len(values)
		got, err := reader.Samples(t.Context(), "disk_used", client.Now(), 600_000)
		require.NoError(t, err)
		if id == "pushgateway" { // The server sets the timestamp, and adds a label and the push time.
			series++
			for _, s := range got {
				delete(s.Metric, "push_group")
				s.Values[0].T = at.UnixMilli()
			}
		}
		require.Empty(t, client.Difference(want, got), id)

		// The usage counts all replicas. A write skips the third replica until gossip has reported it as ACTIVE.
		poll.Until(t, func() bool {
			send(t, http.MethodPost, url, r.body, "Content-Type", r.contentType, "Authorization", "Bearer "+tokenOf(id))
			var stats struct{ NumSeries int }
			usage, err := reader.Get(t.Context(), "/api/v1/user_stats")
			return err == nil && json.Unmarshal([]byte(usage.Body), &stats) == nil && stats.NumSeries >= series
		}, time.Minute, 20*time.Millisecond, "usage of %s", id)
		received, err := clientOf(c.Nodes[0].URL(), id).Metric(t.Context(),
			"duramen_distributor_received_samples_total", `tenant="`+id+`"`)
		require.NoError(t, err)
		require.GreaterOrEqual(t, received, float64(series), id)
	}
}
