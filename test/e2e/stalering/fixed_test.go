package stalering

import (
	"encoding/json"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/cluster"
)

// addPerZone adds one member with the given ordinal to each zone, on consecutive hosts starting at
// host.
func (f *fleet) three(ordinal, host int) []*cluster.Node {
	var nodes []*cluster.Node
	for i, zone := range zones {
		nodes = append(nodes, f.member(zone, ordinal, host+i))
	}
	return nodes
}

// TestAddressReusedByOtherCluster removes a member permanently and gives its address to a new
// member of another cluster with the same cluster label. The address is not in any join list.
// Neither cluster may return the other cluster's samples.
func TestTwoClusters(t *testing.T) {
	if !alone(t) {
		return
	}
	s := newStory(t, 7, *seedFlag)
	first, second := s.fleet("first"), s.fleet("second")
	lost := first.three(0, 0)
	first.start(lost...)
	second.start(second.three(0, 3)...)
	s.pass(time.Second)
	first.gone(lost[2])
	second.start(second.member("a", 1, 2))
	s.pass(8 * time.Second)
	first.start(first.moved(lost[2], s.net.Host(6)))
	first.whole()
	second.whole()
}

// TestAddressesExchanged swaps the addresses of two ingesters in different zones, as can happen to
// Kubernetes pods, while a distributor receives no gossip. One zone is then killed. The other two
// zones must have every sample that the distributor acknowledged.
func TestAddressesExchanged(t *testing.T) {
	if !alone(t) {
		return
	}
	s := newStory(t, 5, *seedFlag)
	f := s.fleet("first")
	three, fourth := f.three(0, 0), f.member("a", 1, 3)
	d := f.member("", 0, 4, "distributor")
	f.start(append(slices.Clone(three), fourth, d)...)
	a, b, c := three[0], three[1], three[2]
	f.whole()

	f.kill(c)
	s.say("gossip does not reach %s", d.Name)
	s.each(hosts(a, b, fourth), func(h *cluster.Host) error { return h.LoseGossip(d.Host) })
	f.gone(b, fourth)
	b, fourth = f.moved(b, fourth.Host), f.moved(fourth, b.Host)
	f.start(b, fourth)
	f.targets([]*cluster.Node{d}, f.having("querier"))
	s.pass(8 * time.Second)
	s.each(hosts(a, b, fourth), (*cluster.Host).LoseNothing)
	f.start(c)
	f.whole()
	f.without("a")
	f.whole()
}

// TestDuplicateInstanceName disconnects a host, replaces its ingester with one that has the same
// name and an empty disk, and then reconnects the host. Another zone is briefly down while the
// replacement receives samples.
func TestNameTwice(t *testing.T) {
	if !alone(t) {
		return
	}
	s := newStory(t, 4, *seedFlag)
	f := s.fleet("first")
	three := f.three(0, 0)
	f.start(three...)
	b, c := three[1], three[2]
	f.whole()

	s.say("%s is disconnected", c.Name)
	require.NoError(t, c.Host.Silence())
	s.pass(s.deadAfter)
	f.start(f.replaced(c, s.net.Host(3)))
	f.kill(b)
	s.pass(3 * time.Second)
	f.start(b)
	s.say("%s is reconnected", c.Name)
	require.NoError(t, c.Host.Reconnect())
	s.pass(s.deadAfter)
	f.gone(c)
	f.whole()
	f.without("a")
	f.whole()
}

// TestDiskRollback restores an ingester's disk to its state before the last start. Samples that the
// ingester received since then, while another zone was down, remain in only one zone. Queries must
// still return them.
func TestDiskSetBack(t *testing.T) {
	if !alone(t) {
		return
	}
	s := newStory(t, 3, *seedFlag)
	f := s.fleet("first")
	three := f.three(0, 0)
	f.start(three...)
	f.whole()
	f.setBack(three[0], func() {
		f.kill(three[1])
		s.pass(2 * time.Second)
		f.start(three[1])
	})
	s.pass(2 * time.Second)
	f.ready(three[0])
	f.whole()
}

// TestDiskLostBeforeHeartbeat deletes an ingester's disk after it has stored its first samples, but
// before a heartbeat has announced them to the ring. Another zone was down when the samples were
// written.
func TestDiskLostAtOnce(t *testing.T) {
	if !alone(t) {
		return
	}
	s := newStory(t, 3, *seedFlag)
	f := s.fleet("first", "-memberlist.heartbeat-interval=5s", "-ring.heartbeat-timeout=20s")
	three := f.three(0, 0)
	f.launch(three...)
	f.targets(nil, three)
	f.ready(three...)
	f.kill(three[1])
	f.targets(three[2:], three)
	s.until("samples are acknowledged", startTime, func() bool { return f.acknowledged() > 0 })
	f.targets(nil, three)
	f.kill(three[0])
	require.NoError(t, os.RemoveAll(three[0].Data()))
	f.start(three[0], three[1])
	s.pass(2 * time.Second)
	f.whole()
}

// TestQuerierWithoutGossip blocks gossip to a querier while one ingester is added to each zone.
func TestQuerierWithoutGossip(t *testing.T) {
	if !alone(t) {
		return
	}
	s := newStory(t, 7, *seedFlag)
	f := s.fleet("first")
	three, q := f.three(0, 0), f.member("", 0, 6, "querier", "store-gateway")
	f.start(append(slices.Clone(three), q)...)
	f.whole()

	s.say("gossip does not reach %s", q.Name)
	others := []*cluster.Host{}
	for i := range 6 {
		others = append(others, s.net.Host(i))
	}
	s.each(others, func(h *cluster.Host) error { return h.LoseGossip(q.Host) })
	f.start(f.three(1, 3)...)
	s.pass(2 * s.deadAfter)
	s.say("gossip is restored")
	s.each(others, (*cluster.Host).LoseNothing)
	f.whole()
}

// TestZoneReturnsAfterLongPartition partitions an ingester and a querier from the cluster until the
// other members stop gossiping with them. Each of the other two zones then gains an ingester. The
// querier is queried immediately after the partition heals.
func TestZoneBack(t *testing.T) {
	if *stories == 0 {
		t.Skip("slow; requires -e2e.stories, run it with make chaos")
	}
	if !alone(t) {
		return
	}
	s := newStory(t, 6, *seedFlag)
	f := s.fleet("first", "-memberlist.rejoin-interval=20s")
	three, q := f.three(0, 0), f.member("", 0, 3, "querier", "store-gateway")
	f.start(append(slices.Clone(three), q)...)
	f.whole()
	s.say("zone c is partitioned")
	s.each(hosts(three[2], q), (*cluster.Host).Apart)
	s.pass(gossipToTheDead)
	f.start(f.member("a", 1, 4), f.member("b", 1, 5))
	s.pass(2 * time.Second)
	f.targets(f.having("distributor"), []*cluster.Node{q})
	s.say("zone c is reconnected")
	s.each(hosts(three[2], q), (*cluster.Host).Reconnect)
	s.pass(5 * time.Second)
	f.whole()
}

// gossipToTheDead is longer than the time for which memberlist keeps gossiping to dead members.
const gossipToTheDead = 32 * time.Second

// TestPartitionedStartupMerges starts six new ingesters in two groups that cannot reach each other,
// and then connects the groups. They must merge into one cluster.
func TestTwoHalves(t *testing.T) {
	if !alone(t) {
		return
	}
	s := newStory(t, 6, *seedFlag)
	f := s.fleet("first")
	var near, far []*cluster.Node
	for i, zone := range zones {
		near, far = append(near, f.member(zone, 0, 2*i)), append(far, f.member(zone, 1, 2*i+1))
	}
	s.each(hosts(far...), (*cluster.Host).Apart)
	f.launch(append(slices.Clone(near), far...)...)
	s.pass(s.deadAfter)
	s.say("the two groups are connected")
	s.each(hosts(far...), (*cluster.Host).Reconnect)
	s.until("every member sees six ACTIVE members", healTime, func() bool {
		return !slices.ContainsFunc(f.present, func(n *cluster.Node) bool { return f.active(n) != 6 })
	})
	f.whole()
}

// activeMembers returns the number of ACTIVE members in n's view of the ring, or 0 if the request
// fails.
func (f *fleet) active(n *cluster.Node) int {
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
