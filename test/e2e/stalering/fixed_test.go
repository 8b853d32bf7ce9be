package stalering

import (
	"encoding/json"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/cluster"
	"github.com/duramendb/duramen/test/testseed"
)

// addPerZone adds one member with the given ordinal to each zone, on consecutive hosts starting at
// host.
func (f *testCluster) addPerZone(ordinal, host int) []*cluster.Node {
	var nodes []*cluster.Node
	for i, zone := range zones {
		nodes = append(nodes, f.addMember(zone, ordinal, host+i))
	}
	return nodes
}

// TestAddressReusedByOtherCluster removes a member permanently and gives its address to a new
// member of another cluster with the same cluster label. The address is not in any join list.
// Neither cluster may return the other cluster's samples.
func TestAddressReusedByOtherCluster(t *testing.T) {
	if !enterNamespace(t) {
		return
	}
	s := newScenario(t, 7, testseed.Value())
	first, second := s.addCluster("first"), s.addCluster("second")
	lost := first.addPerZone(0, 0)
	first.start(lost...)
	second.start(second.addPerZone(0, 3)...)
	s.sleep(time.Second)
	first.remove(lost[2])
	second.start(second.addMember("a", 1, 2))
	s.sleep(8 * time.Second)
	first.start(first.addMoved(lost[2], s.net.Host(6)))
	first.awaitComplete()
	second.awaitComplete()
}

// TestAddressesExchanged swaps the addresses of two ingesters in different zones, as can happen to
// Kubernetes pods, while a distributor receives no gossip. One zone is then killed. The other two
// zones must have every sample that the distributor acknowledged.
func TestAddressesExchanged(t *testing.T) {
	if !enterNamespace(t) {
		return
	}
	s := newScenario(t, 5, testseed.Value())
	f := s.addCluster("first")
	three, fourth := f.addPerZone(0, 0), f.addMember("a", 1, 3)
	d := f.addMember("", 0, 4, "distributor")
	f.start(append(slices.Clone(three), fourth, d)...)
	a, b, c := three[0], three[1], three[2]
	f.awaitComplete()

	f.kill(c)
	s.logf("gossip does not reach %s", d.Name)
	s.forEachHost(hosts(a, b, fourth), func(h *cluster.Host) error { return h.DropGossip(d.Host) })
	f.remove(b, fourth)
	b, fourth = f.addMoved(b, fourth.Host), f.addMoved(fourth, b.Host)
	f.start(b, fourth)
	f.setTargets([]*cluster.Node{d}, f.presentWithRole("querier"))
	s.sleep(8 * time.Second)
	s.forEachHost(hosts(a, b, fourth), (*cluster.Host).RestoreGossip)
	f.start(c)
	f.awaitComplete()
	f.queryWithoutZone("a")
	f.awaitComplete()
}

// TestDuplicateInstanceName disconnects a host, replaces its ingester with one that has the same
// name and an empty disk, and then reconnects the host. Another zone is briefly down while the
// replacement receives samples.
func TestDuplicateInstanceName(t *testing.T) {
	if !enterNamespace(t) {
		return
	}
	s := newScenario(t, 4, testseed.Value())
	f := s.addCluster("first")
	three := f.addPerZone(0, 0)
	f.start(three...)
	b, c := three[1], three[2]
	f.awaitComplete()

	s.logf("%s is disconnected", c.Name)
	require.NoError(t, c.Host.Disconnect())
	s.sleep(s.deadAfter)
	f.start(f.addReplacement(c, s.net.Host(3)))
	f.kill(b)
	f.writeFor(3 * time.Second)
	f.start(b)
	s.logf("%s is reconnected", c.Name)
	require.NoError(t, c.Host.Reconnect())
	s.sleep(s.deadAfter)
	f.remove(c)
	f.awaitComplete()
	f.queryWithoutZone("a")
	f.awaitComplete()
}

// TestDiskRollback restores an ingester's disk to its state before the last start. Samples that the
// ingester received since then, while another zone was down, remain in only one zone. Queries must
// still return them.
func TestDiskRollback(t *testing.T) {
	if !enterNamespace(t) {
		return
	}
	s := newScenario(t, 3, testseed.Value())
	f := s.addCluster("first")
	three := f.addPerZone(0, 0)
	f.start(three...)
	f.awaitComplete()
	f.rollBackDisk(three[0], func() {
		f.start(three[0])
		f.kill(three[1])
		f.writeFor(2 * time.Second)
		f.start(three[1])
	})
	s.sleep(2 * time.Second)
	f.awaitReady(three[0])
	f.awaitComplete()
}

// TestDiskLostBeforeHeartbeat deletes an ingester's disk after it has stored its first samples, but
// before a heartbeat has announced them to the ring. Another zone was down when the samples were
// written.
func TestDiskLostBeforeHeartbeat(t *testing.T) {
	if !enterNamespace(t) {
		return
	}
	s := newScenario(t, 3, testseed.Value())
	f := s.addCluster("first", "-memberlist.heartbeat-interval=5s", "-ring.heartbeat-timeout=20s")
	three := f.addPerZone(0, 0)
	f.launch(three...)
	f.setTargets(nil, three)
	f.awaitReady(three...)
	f.kill(three[1])
	f.setTargets(three[2:], three)
	s.waitFor("samples are acknowledged", startTimeout, func() bool { return f.ledger.Acknowledged() > 0 })
	f.setTargets(nil, three)
	f.kill(three[0])
	require.DirExists(t, three[0].Data())
	require.NoError(t, os.RemoveAll(three[0].Data()))
	f.start(three[0], three[1])
	s.sleep(2 * time.Second)
	f.awaitComplete()
}

// TestQuerierWithoutGossip blocks gossip to a querier while one ingester is added to each zone.
func TestQuerierWithoutGossip(t *testing.T) {
	if !enterNamespace(t) {
		return
	}
	s := newScenario(t, 7, testseed.Value())
	f := s.addCluster("first")
	three, q := f.addPerZone(0, 0), f.addMember("", 0, 6, "querier", "store-gateway")
	f.start(append(slices.Clone(three), q)...)
	f.awaitComplete()

	s.logf("gossip does not reach %s", q.Name)
	otherHosts := []*cluster.Host{}
	for i := range 6 {
		otherHosts = append(otherHosts, s.net.Host(i))
	}
	s.forEachHost(otherHosts, func(h *cluster.Host) error { return h.DropGossip(q.Host) })
	f.start(f.addPerZone(1, 3)...)
	s.sleep(2 * s.deadAfter)
	s.logf("gossip is restored")
	s.forEachHost(otherHosts, (*cluster.Host).RestoreGossip)
	f.awaitComplete()
}

// TestZoneReturnsAfterLongPartition partitions an ingester and a querier from the cluster until the
// other members stop gossiping with them. Each of the other two zones then gains an ingester. The
// querier is queried immediately after the partition heals.
func TestZoneReturnsAfterLongPartition(t *testing.T) {
	if *scenarioCount == 0 {
		t.Skip("slow; requires -e2e.stories, run it with make suites ONLY=membership")
	}
	if !enterNamespace(t) {
		return
	}
	s := newScenario(t, 6, testseed.Value())
	f := s.addCluster("first", "-memberlist.rejoin-interval=20s")
	three, q := f.addPerZone(0, 0), f.addMember("", 0, 3, "querier", "store-gateway")
	f.start(append(slices.Clone(three), q)...)
	f.awaitComplete()
	s.logf("zone c is partitioned")
	s.forEachHost(hosts(three[2], q), (*cluster.Host).Partition)
	s.sleep(gossipToTheDead)
	f.start(f.addMember("a", 1, 4), f.addMember("b", 1, 5))
	s.sleep(2 * time.Second)
	f.setTargets(f.presentWithRole("distributor"), []*cluster.Node{q})
	s.logf("zone c is reconnected")
	s.forEachHost(hosts(three[2], q), (*cluster.Host).Reconnect)
	s.sleep(5 * time.Second)
	f.awaitComplete()
}

// gossipToTheDead is longer than the time for which memberlist keeps gossiping to dead members.
const gossipToTheDead = 32 * time.Second

// TestPartitionedStartupMerges starts six new ingesters in two groups that cannot reach each other,
// and then connects the groups. They must merge into one cluster.
func TestPartitionedStartupMerges(t *testing.T) {
	if !enterNamespace(t) {
		return
	}
	s := newScenario(t, 6, testseed.Value())
	f := s.addCluster("first")
	var near, far []*cluster.Node
	for i, zone := range zones {
		near, far = append(near, f.addMember(zone, 0, 2*i)), append(far, f.addMember(zone, 1, 2*i+1))
	}
	s.forEachHost(hosts(far...), (*cluster.Host).Partition)
	f.launch(append(slices.Clone(near), far...)...)
	s.sleep(s.deadAfter)
	s.logf("the two groups are connected")
	s.forEachHost(hosts(far...), (*cluster.Host).Reconnect)
	s.waitFor("every member sees six ACTIVE members", healTimeout, func() bool {
		return !slices.ContainsFunc(f.present, func(n *cluster.Node) bool { return f.activeMembers(n) != 6 })
	})
	f.awaitComplete()
}

// activeMembers returns the number of ACTIVE members in n's view of the ring, or 0 if the request
// fails.
func (f *testCluster) activeMembers(n *cluster.Node) int {
	a, err := f.client(n).Get(f.s.t.Context(), "/ring")
	var ring struct {
		Members []struct{ State string }
	}
	if err != nil || json.Unmarshal([]byte(a.Body), &ring) != nil {
		return 0
	}
	count := 0
	for _, m := range ring.Members {
		if m.State == "ACTIVE" {
			count++
		}
	}
	return count
}
