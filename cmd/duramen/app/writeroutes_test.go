package app

import (
	"bytes"
	"net/http"
	"testing"
	"time"

	"github.com/golang/snappy"
	"github.com/prometheus/prometheus/prompb"
	writev2 "github.com/prometheus/prometheus/prompb/io/prometheus/write/v2"
	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/collector/pdata/pmetric"

	"github.com/duramendb/duramen/test/otlptest"
)

func TestWriteToWrongEndpointNamesRightEndpoint(t *testing.T) {
	n := startNode(t, testConfig(t.TempDir()))
	now := time.Now()
	v1, err := (&prompb.WriteRequest{Timeseries: []prompb.TimeSeries{{
		Labels: []prompb.Label{{Name: "__name__", Value: "a"}}, Samples: []prompb.Sample{{Timestamp: now.UnixMilli()}},
	}}}).Marshal()
	require.NoError(t, err)
	v2, err := (&writev2.Request{Symbols: []string{"", "__name__", "b"}, Timeseries: []writev2.TimeSeries{{
		LabelsRefs: []uint32{1, 2}, Samples: []writev2.Sample{{Timestamp: now.UnixMilli()}},
	}}}).Marshal()
	require.NoError(t, err)
	metrics := pmetric.NewMetrics()
	otlptest.AddGauge(otlptest.AddResource(metrics, "service.name", "s"), "c", now, 1)

	const protobuf = "application/x-protobuf"
	protocols := []struct {
		path, media, encoding string
		body                  []byte
	}{
		{"/api/v1/push", protobuf, "snappy", snappy.Encode(nil, v1)},
		{"/api/v1/push", protobuf + ";proto=io.prometheus.write.v2.Request", "snappy", snappy.Encode(nil, v2)},
		{"/otlp/v1/metrics", protobuf, "", otlptest.Encode(t, metrics, false)},
		{"/otlp/v1/metrics", "application/json", "", otlptest.Encode(t, metrics, true)},
		{"/api/v1/import/prometheus", "text/plain", "", []byte("d 1\n")},
		{"/write", "text/plain", "", []byte("e value=1\n")},
	}
	for _, p := range protocols {
		for _, to := range protocols {
			res := n.do("POST", to.path, bytes.NewReader(p.body),
				"Content-Type", p.media, "Content-Encoding", p.encoding)
			require.Equal(t, p.path == to.path, res.status < http.StatusBadRequest, "%s to %s", p.media, to.path)
			if p.path != to.path {
				require.Contains(t, res.body, p.path, "%s to %s", p.media, to.path)
			}
		}
	}
}
