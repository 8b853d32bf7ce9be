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
func TestScaleIngestersUpAndDown(t *testing.T) {
	s := newScenario(t, nil, append(append(ingesters(1), frontends(2)...), backend())...)
	s.startLoad(defaultLoad)
	s.lenientPhase("warm-up", nil, 40, 20)
	s.strictPhase("three ingesters", nil, 40, 20)

	for _, n := range s.scaleUp(2) {
		s.strictPhase(n.Name+" leaves", func() { s.decommission(n) }, 40, 20)
	}
	s.strictPhase("three ingesters again", nil, 40, 20)
	s.stopAndVerify()
}

// TestManyIngestersJoinAtOnce checks that a query succeeds although several joins outdate its plan in turn.
func TestManyIngestersJoinAtOnce(t *testing.T) {
	s := newScenario(t, nil, append(append(ingesters(1), frontends(2)...), backend())...)
	s.startLoad(defaultLoad)
	s.lenientPhase("warm-up", nil, 40, 20)
	s.scaleUp(4)
	s.stopAndVerify()
}

// scaleUp grows each zone from one ingester to perZone, and returns the new nodes. No request may fail.
func (s *scenario) scaleUp(perZone int) (more []*Node) {
	s.t.Helper()
	for _, m := range ingesters(perZone)[len(zones):] {
		n, err := s.Add(m)
		require.NoError(s.t, err)
		more = append(more, n)
	}
	s.strictPhase("scale up", func() {
		s.start(more...)
		s.waitFor("all new ingesters receive samples", func() bool {
			for _, n := range more {
				if ingested, err := s.client(n).Metric(s.t.Context(),
					"duramen_ingester_ingested_samples_total"); err != nil || ingested == 0 {
					return false
				}
			}
			return true
		})
	}, 80, 40)
	return more
}

// decommission removes an ingester permanently. It waits until the ingester has uploaded its
// samples, stops it, and deletes its data directory.
func (s *scenario) decommission(n *Node) {
	s.t.Helper()
	c := s.client(n)
	a, err := c.Post(s.t.Context(), "/ingester/prepare-shutdown")
	require.NoError(s.t, err)
	require.Equal(s.t, 2, a.Status/100, a.Body)
	s.waitFor(n.Name+" is ready to shut down", func() bool {
		a, err := c.Get(s.t.Context(), "/ingester/prepare-shutdown")
		return err == nil && a.Status == http.StatusOK
	})
	require.NoError(s.t, n.Terminate(startTimeout))
	s.wipe(n)
}

// flush makes an ingester upload the samples of the load's tenant. It reports whether the upload
// succeeded.
func (s *scenario) flush(n *Node) bool {
	ctx, cancel := context.WithTimeout(s.t.Context(), awaitTimeout)
	defer cancel()
	a, err := s.client(n).Post(ctx, "/ingester/flush?wait=true&tenant="+s.load.cfg.Tenant)
	if err != nil || a.Status != http.StatusOK {
		s.t.Logf("flush of %s failed: %d %s %v", n.Name, a.Status, a.Body, err)
		return false
	}
	return true
}
