package cases

import (
	"strconv"
	"testing"
	"time"

	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
)

// TestCardinalityOfExplodedLabel checks that the cardinality API reports a label whose number of
// values exceeds the limit on series fetched per query.
func TestCardinalityOfExplodedLabel(t *testing.T) {
	t.Parallel()
	c := newClient(t, start(t, t.TempDir(), "-limits.max-fetched-series-per-query=100"), "")
	var request prompb.WriteRequest
	for i := range 150 {
		request.Timeseries = append(request.Timeseries, prompb.TimeSeries{
			Labels:  []prompb.Label{{Name: "__name__", Value: "requests"}, {Name: "session", Value: strconv.Itoa(i)}},
			Samples: []prompb.Sample{{Timestamp: time.Now().UnixMilli(), Value: 1}},
		})
	}
	raw, err := request.Marshal()
	require.NoError(t, err)
	response, err := c.Push(t.Context(), client.V1, raw)
	require.NoError(t, err)
	require.True(t, response.OK(), response.Body)

	for _, path := range []string{
		"label_names?limit=1", "label_names?selector=requests", "label_values?label_names[]=session&selector=requests",
	} {
		response, err := c.Get(t.Context(), "/prometheus/api/v1/cardinality/"+path)
		require.NoError(t, err)
		require.Contains(t, response.Body, `"label_name":"session","label_values_count":150`, path)
	}
}
