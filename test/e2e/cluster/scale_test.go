package cluster

import (
	"context"
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestScaleIngestersUpAndDown scales from three ingesters to six and back under load. No request
// may fail. Each ingester that leaves uploads its samples and reports that it is ready to shut
// down. Its disk is then deleted.
func TestThreeSixThree(t *testing.T) {
	s := newStory(t, nil, append(append(ingesters(1), fronts(2)...), back())...)
	s.begin(live)
	s.phase("warm-up", nil, 40, 20)
	s.flawless("three ingesters", nil, 40, 20)

	var more []*Node
	for _, m := range ingesters(2)[len(zones):] {
		n, err := s.Add(m)
		require.NoError(t, err)
		more = append(more, n)
	}
	s.flawless("scale up to six ingesters", func() {
		s.start(more...)
		s.until("all new ingesters receive samples", func() bool {
			for _, n := range more {
				if taken, err := s.client(n).Metric(t.Context(), "duramen_ingester_samples_total"); err != nil || taken == 0 {
					return false
				}
			}
			return true
		})
	}, 80, 40)

	for _, n := range more {
		s.flawless(n.Name+" leaves", func() { s.leave(n) }, 40, 20)
	}
	s.flawless("three ingesters again", nil, 40, 20)
	s.end()
}

// decommission removes an ingester permanently. It waits until the ingester has uploaded its
// samples, stops it, and deletes its data directory.
func (s *story) leave(n *Node) {
	s.t.Helper()
	c := s.client(n)
	a, err := c.Post(s.t.Context(), "/ingester/prepare-shutdown")
	require.NoError(s.t, err)
	require.Equal(s.t, 2, a.Status/100, a.Body)
	s.until(n.Name+" is ready to shut down", func() bool {
		a, err := c.Get(s.t.Context(), "/ingester/prepare-shutdown")
		return err == nil && a.Status == http.StatusOK
	})
	require.NoError(s.t, n.Terminate(startTimeout))
	s.wipe(n)
}

// flush makes an ingester upload the samples of the load's tenant. It reports whether the upload
// succeeded.
func (s *story) flush(n *Node) bool {
	ctx, cancel := context.WithTimeout(s.t.Context(), awaitTimeout)
	defer cancel()
	a, err := s.client(n).Post(ctx, "/ingester/flush?wait=true&tenant="+s.load.cfg.Tenant)
	if err != nil || a.Status != http.StatusOK {
		s.t.Logf("flush of %s failed: %d %s %v", n.Name, a.Status, a.Body, err)
		return false
	}
	return true
}
