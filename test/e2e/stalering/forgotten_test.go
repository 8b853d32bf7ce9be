package stalering

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/duramendb/duramen/test/e2e/cluster"
	"github.com/duramendb/duramen/test/testseed"
)

// TestDistributorCutOffWithForgottenIngester cuts a distributor and an ingester off from gossip, and
// then makes the cluster forget the ingester. The distributor must not count that ingester towards
// a quorum, because queries no longer read from it.
func TestDistributorCutOffWithForgottenIngester(t *testing.T) {
	if !enterNamespace(t) {
		return
	}
	s := newScenario(t, 5, testseed.Value())
	f := s.addCluster("first")
	three := f.addPerZone(0, 0)
	a, b, c := three[0], three[1], three[2]
	forgotten, distributor := f.addMember("c", 1, 3), f.addMember("", 0, 4, "distributor")
	all := append(slices.Clone(three), forgotten, distributor)
	f.launch(all...)

	// Nothing is written until the ingester is forgotten, because data-loss=accept abandons its
	// replicas.
	f.setTargets(nil, three)
	for _, n := range all {
		s.waitFor(n.Name+" sees all members as ACTIVE", startTimeout, func() bool {
			response, err := f.client(n).Get(t.Context(), "/ring")
			return err == nil && strings.Count(response.Body, `"ACTIVE"`) >= len(all)
		})
	}
	s.logf("gossip does not reach %s and %s", forgotten.Name, distributor.Name)
	s.forEachHost(hosts(three...), func(h *cluster.Host) error {
		return h.DropGossip(forgotten.Host, distributor.Host)
	})
	s.forEachHost(hosts(forgotten, distributor),
		func(h *cluster.Host) error { return h.DropGossip(hosts(three...)...) })
	for _, n := range three {
		s.waitFor(n.Name+" has forgotten the ingester", startTimeout, func() bool {
			response, err := f.client(n).Post(t.Context(), "/ring/forget?data-loss=accept&instance="+forgotten.Name)
			return err == nil && (response.OK() || strings.Contains(response.Body, "not found in the ring"))
		})
	}

	// Without zone b, each write needs zone c for its quorum.
	f.kill(b)
	f.setTargets([]*cluster.Node{distributor}, []*cluster.Node{c})
	s.sleep(2 * time.Second)

	// Without zone a, queries depend on the replicas in zone c.
	f.setTargets(nil, []*cluster.Node{c})
	f.start(b)
	f.setTargets(nil, []*cluster.Node{b, c})
	f.kill(a)
	s.waitFor("zones b and c return all samples", healTimeout, func() bool { return f.checkComplete(c) == "" })

	// The forgotten ingester cannot introduce itself again, so it must not accept writes.
	s.waitFor("the forgotten ingester is JOINING", healTimeout, func() bool { return !f.isReady(forgotten) })
}
