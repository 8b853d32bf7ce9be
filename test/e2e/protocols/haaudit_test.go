package protocols

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/collector/pdata/pmetric"

	"github.com/duramendb/duramen/distributor/hapair"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/otlptest"
	"github.com/duramendb/duramen/test/poll"
)

// The leaders, the standbys and the reader each use their own node.
func TestHAShardsAreReportedAcrossDistributors(t *testing.T) {
	t.Parallel()
	var nodes []*client.Client
	for _, n := range startZones(t).Nodes {
		nodes = append(nodes, client.Duramen(n.URL(), "a"))
	}

	poll.Until(t, func() bool {
		for i, replica := range []string{"one", "two"} {
			metrics := pmetric.NewMetrics()
			for name, target := range map[string]string{"pair": "shared", "shards": replica} {
				resource := []string{"cluster", name, "__replica__", replica, "service.instance.id", target}
				otlptest.AddGauge(otlptest.AddResource(metrics, resource...), "up", time.Now(), 1)
			}
			exportOTLP(t, nodes[i], metrics)
		}
		_, noSuccess := nodes[1].Metric(t.Context(), "duramen_ha_audits_total", `"ok"`)
		_, noLoss := nodes[1].Metric(t.Context(), "duramen_ha_standbys_losing_series")
		return noSuccess == nil && noLoss == nil
	}, time.Minute, time.Second)

	res, err := nodes[2].Get(t.Context(), "/api/v1/ha_pairs")
	require.NoError(t, err)
	var status hapair.Status
	require.NoError(t, json.Unmarshal([]byte(res.Body), &status))
	require.Empty(t, status.Missing)
	require.Empty(t, status.Pairs[0].Losses)
	require.Len(t, status.Pairs[1].Losses, 1)
	require.Contains(t, status.Pairs[1].Losses[0].Example, `instance="two"`)
}
