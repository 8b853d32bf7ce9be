package cluster

import "testing"

// TestOneNode runs the load of the cluster tests against a single node, without faults. Every write
// and query must succeed.
func TestOneNode(t *testing.T) {
	s := newStory(t, nil, Member{Name: "node-0", Target: "all"})
	s.begin(live)
	s.flawless("single node", nil, 40, 20)
	s.end()
}
