package cluster

import (
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestNetworkPartition runs every process on a separate simulated host. First one ingester is
// disconnected, so that its packets are dropped. No write or query may fail. Then the network is
// partitioned. The side with two zones must keep working, and the other side must return 503. After
// the partition heals, both sides must work and all acknowledged samples must be present.
func TestNetworkPartition(t *testing.T) {
	if !enterNamespace(t) {
		return
	}
	members := append(append(ingesters(1), frontends(2)...), backend())
	w, err := NewNetwork(len(members))
	require.NoError(t, err)
	t.Cleanup(w.Close)
	for i := range members {
		members[i].Host = w.Host(i)
	}
	s := newScenario(t, nil, members...)
	s.startLoad(defaultLoad)
	s.lenientPhase("warm-up", nil, 40, 20)
	before := s.strictPhase("baseline", nil, 80, 40)

	disconnected := s.strictPhase("one host is disconnected", func() {
		require.NoError(t, s.Node("ingester-b-0").Host.Disconnect())
	}, 100, 50)
	s.requireGap(maxGapOnHang, before, disconnected)
	s.strictPhase("the host is reconnected", func() {
		require.NoError(t, s.Node("ingester-b-0").Host.Reconnect())
	}, reconnectWrites, 20)

	minority := []*Node{s.Node("ingester-c-0"), s.Node("front-1")}
	partitionStart := time.Now()
	partitioned := s.lenientPhase("the network is partitioned", func() {
		for _, n := range minority {
			require.NoError(t, n.Host.Partition())
		}
		s.waitFor("the minority side rejects requests", func() bool {
			return countUnavailable(s.load.Writes.Since(partitionStart)) > 2 &&
				countUnavailable(s.load.Queries.Since(partitionStart)) > 2
		})
	}, 10, 5)
	for _, failed := range append(partitioned.writes.Failed, partitioned.queries.Failed...) {
		require.Equal(t, minority[1].URL(), failed.Target, "only the minority side may fail: %s", failed)
		require.Equal(t, http.StatusServiceUnavailable, failed.Status, failed)
	}
	s.lenientPhase("the partition heals", func() {
		for _, n := range minority {
			require.NoError(t, n.Host.Reconnect())
		}
		joined := time.Now()
		s.waitFor("the minority side serves requests", func() bool {
			return s.load.Writes.ForTarget(minority[1].URL()).Since(joined).OK > 10 &&
				s.load.Queries.ForTarget(minority[1].URL()).Since(joined).OK > 10
		})
	}, 1, 1)
	s.strictPhase("recovered", nil, 40, 20)
	s.stopAndVerify()
}

// countUnavailable returns the number of attempts in s that failed with 503.
func countUnavailable(s Summary) int {
	n := 0
	for _, a := range s.Failed {
		if a.Status == http.StatusServiceUnavailable {
			n++
		}
	}
	return n
}
