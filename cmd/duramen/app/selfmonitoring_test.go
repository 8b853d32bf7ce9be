package app

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/admin/selfmonitoring"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/poll"
)

// TestSelfMonitoring checks that a single node serves its own metrics and their metadata right
// after startup, and again after a restart.
func TestSelfMonitoring(t *testing.T) {
	dir := t.TempDir()
	get := func(n *node, path string, response any) {
		res := n.do("GET", "/prometheus/api/v1/"+path, nil, tenant.HeaderName, selfmonitoring.Tenant)
		require.Equal(t, http.StatusOK, res.status, res.body)
		require.NoError(t, json.Unmarshal([]byte(res.body), response))
	}
	address := "127.0.0.1:0"
	for range 2 {
		n := startNode(t, testConfig(dir, "-own-metrics.enabled", "-server.http-listen-address="+address))
		address = strings.TrimPrefix(n.url, "http://")
		var found struct {
			Data struct {
				Result []struct{ Metric map[string]string }
			}
		}
		poll.Until(t, func() bool {
			get(n, "query?query=up", &found)
			return len(found.Data.Result) == 1
		}, 10*time.Second, time.Millisecond)
		require.Equal(t, map[string]string{"__name__": "up", "job": "duramen", "instance": address},
			found.Data.Result[0].Metric)

		var metadata struct {
			Data map[string][]struct{ Type, Help string }
		}
		get(n, "metadata?metric=duramen_distributor_push_duration_seconds", &metadata)
		described := metadata.Data["duramen_distributor_push_duration_seconds"]
		require.Len(t, described, 1)
		require.Equal(t, "histogram", described[0].Type)
		require.Contains(t, described[0].Help, "Time to process a write request")
		n.stop()
		require.NotContains(t, n.log.String(), "self-monitoring write failed")
	}
}
