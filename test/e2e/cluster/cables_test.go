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
func TestCables(t *testing.T) {
	if !inNamespace(t) {
		return
	}
	members := append(append(ingesters(1), fronts(2)...), back())
	w, err := NewNetwork(len(members))
	require.NoError(t, err)
	t.Cleanup(w.Close)
	for i := range members {
		members[i].Host = w.Host(i)
	}
	s := newStory(t, nil, members...)
	s.begin(live)
	s.phase("warm-up", nil, 40, 20)
	before := s.flawless("baseline", nil, 80, 40)

	silent := s.flawless("one host is disconnected", func() { require.NoError(t, s.Node("ingester-b-0").Host.Silence()) }, 100, 50)
	s.requireGap(silentBar, before, silent)
	s.flawless("the host is reconnected", func() { require.NoError(t, s.Node("ingester-b-0").Host.Reconnect()) }, connected, 20)

	far := []*Node{s.Node("ingester-c-0"), s.Node("front-1")}
	parted := time.Now()
	parts := s.phase("the network is partitioned", func() {
		for _, n := range far {
			require.NoError(t, n.Host.Apart())
		}
		s.until("the minority side rejects requests", func() bool {
			return refusals(s.load.Writes.Since(parted)) > 2 && refusals(s.load.Queries.Since(parted)) > 2
		})
	}, 10, 5)
	for _, failed := range append(parts.writes.Failed, parts.queries.Failed...) {
		require.Equal(t, far[1].URL(), failed.Target, "only the minority side may fail: %s", failed)
		require.Equal(t, http.StatusServiceUnavailable, failed.Status, failed)
	}
	s.phase("the partition heals", func() {
		for _, n := range far {
			require.NoError(t, n.Host.Reconnect())
		}
		joined := time.Now()
		s.until("the minority side serves requests", func() bool {
			return s.load.Writes.Of(far[1].URL()).Since(joined).OK > 10 && s.load.Queries.Of(far[1].URL()).Since(joined).OK > 10
		})
	}, 1, 1)
	s.flawless("recovered", nil, 40, 20)
	s.end()
}

// countUnavailable returns the number of attempts in s that failed with 503.
func refusals(s Summary) int {
	n := 0
	for _, a := range s.Failed {
		if a.Status == http.StatusServiceUnavailable {
			n++
		}
	}
	return n
}
