package web

import (
	"testing"
	"time"

	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/processtest"
)

func TestStoragePageListsRetentionRules(t *testing.T) {
	origin := processtest.Duramen(t, duramenBinary, t.TempDir(), "-limits.retention-period=5d",
		`-limits.retention-by-selector=[{match: '{env="slo"}', keep: 0s}, {match: '{env="dev"}', keep: 3d}]`).URL
	raw, err := (&prompb.WriteRequest{Timeseries: []prompb.TimeSeries{{
		Labels:  []prompb.Label{{Name: "__name__", Value: "up"}},
		Samples: []prompb.Sample{{Timestamp: time.Now().Add(-time.Minute).UnixMilli(), Value: 1}},
	}}}).Marshal()
	require.NoError(t, err)
	c := client.Duramen(origin, "a")
	defer c.CloseIdle()
	require.NoError(t, send(t.Context(), c, raw))
	res, err := c.Post(t.Context(), "/ingester/flush?wait=true")
	require.NoError(t, err)
	require.True(t, res.OK(), res.Body)

	p := open(t, origin, "/storage?tenant=a", desktop)
	p.awaitText("The first matching rule applies")
	require.Equal(t, []string{`{env="slo"}: forever`, `{env="dev"}: 3d`, "All other series: 5d"},
		eval[[]string](p, `all("ol li").map(li => li.textContent)`))
}
