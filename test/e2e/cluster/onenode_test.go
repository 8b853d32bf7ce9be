package cluster

import "testing"

// TestOneNode runs the load of the cluster tests against a single node, without faults. Every write
// and query must succeed.
func TestOneNode(t *testing.T) {
	s := newScenario(t, nil, Member{Name: "node-0", Target: "all"})
	s.startLoad(defaultLoad)
	s.strictPhase("single node", nil, 40, 20)
	s.stopAndVerify()
}
