package simulation

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// In these scenarios, members disagree about the ring.

func TestAddressReusedByOtherCluster(t *testing.T) {
	simulate(t, func(w *world) {
		first, _, _, moved := w.threeZones()
		second, _, _, _ := w.threeZones(unsharded)
		moved.kill()
		added := second.add("a")
		added.ip, moved.ip = moved.ip, added.ip
		first.publishAddresses()
		second.start(added)
		time.Sleep(deadAfter)
		first.start(moved)
		first.awaitComplete()
		second.awaitComplete()
	})
}

// The distributor must not count two ingesters of zone a as a quorum.
func TestAddressesExchanged(t *testing.T) {
	simulate(t, func(w *world) {
		cl, a, b, c := w.threeZones(unsharded)
		a1, distributor := cl.add("a"), cl.addStateless("distributor")
		cl.start(a1, distributor)
		cl.awaitComplete()

		cl.sendTo([]*member{distributor}, cl.members)
		cl.partition([]*member{distributor}, gossipPort)
		c.kill()
		b.kill()
		a1.kill()
		a1.ip, b.ip = b.ip, a1.ip
		cl.start(a1, b)
		time.Sleep(20 * time.Second)

		cl.healNetwork()
		cl.start(c)
		cl.awaitComplete()
		require.NoError(w.t, cl.readWithout(a, a1))
	})
}

func TestDuplicateInstanceID(t *testing.T) {
	simulate(t, func(w *world) {
		cl, a, b, c := w.threeZones()
		cl.partition([]*member{c}, gossipPort, grpcPort)
		time.Sleep(deadAfter)
		twin := cl.addTwin(c)
		cl.start(twin)
		b.kill()
		cl.await(func() error { return cl.write(a.running()) })
		cl.start(b)

		cl.healNetwork()
		time.Sleep(deadAfter)
		cl.remove(c)
		cl.start(twin)
		cl.awaitComplete()
		cl.requireRecovery()
	})
}

func TestQuerierWithoutGossip(t *testing.T) {
	simulate(t, func(w *world) {
		cl, _, _, _ := w.threeZones(unsharded)
		querier := cl.addStateless("querier", "store-gateway")
		cl.start(querier)
		cl.awaitComplete()

		cl.partition([]*member{querier}, gossipPort)
		added := cl.addPerZone()
		cl.sendTo(cl.members, []*member{querier})
		cl.start(added...)
		time.Sleep(deadAfter)
		cl.healNetwork()
		cl.awaitComplete()
	})
}

// The partition lasts until memberlist no longer gossips with the other side.
func TestZoneReturnsAfterLongPartition(t *testing.T) {
	simulate(t, func(w *world) {
		cl, a, _, c := w.threeZones(unsharded)
		querier := cl.addStateless("querier", "store-gateway")
		cl.start(querier)
		cl.partition([]*member{c, querier}, gossipPort, grpcPort)
		time.Sleep(2 * deadAfter)
		cl.start(cl.add("a"), cl.add("b"))
		cl.sendTo([]*member{a}, []*member{querier})
		time.Sleep(10 * time.Second)

		cl.healNetwork()
		cl.await(cl.readAll)
	})
}

func TestPartitionedStartupMerges(t *testing.T) {
	simulate(t, func(w *world) {
		cl := w.newCluster(unsharded)
		cl.addPerZone()
		cl.partition(cl.addPerZone(), gossipPort, grpcPort)
		cl.launch(cl.members...)
		time.Sleep(deadAfter)
		cl.healNetwork()
		cl.start(cl.members...)
		cl.awaitComplete()
		cl.await(cl.checkSpareZone)
	})
}

// The old pods wait for their volumes and have no address, so DNS lists only new pods.
func TestSecondRing(t *testing.T) {
	simulate(t, func(w *world) {
		cl, _, _, _ := w.threeZones()
		old := cl.members
		for _, m := range old {
			m.stop()
			cl.remove(m)
		}
		cl.launch(cl.addPerZone()...)
		time.Sleep(deadAfter)

		cl.setMembers(append(cl.members, old...))
		cl.start(cl.members...)
		cl.awaitComplete()
	})
}

// The old ingesters learn nothing of the new ones, so the new ones must not acknowledge writes.
func TestNewIngestersReachOnlyTheBucket(t *testing.T) {
	simulate(t, func(w *world) {
		cl, _, _, _ := w.threeZones(unsharded)
		added := cl.addPerZone()
		cl.partition(added, gossipPort, grpcPort)
		cl.launch(added...)
		time.Sleep(deadAfter)
		cl.healNetwork()
		cl.start(added...)
		cl.awaitHealthy()
	})
}

// A member of another cluster has the address and the instance ID of b. It must not serve the calls for b, such as
// the votes on an HA pair.
func TestMemberOfOtherClusterRejectsCalls(t *testing.T) {
	simulate(t, func(w *world) {
		cl, a, b, _ := w.threeZones()
		cl.remove(b)
		other := w.newCluster(factor(1)...)
		stranger := other.add(b.zone)
		stranger.ip = b.ip
		other.start(stranger)
		time.Sleep(10 * time.Second)
		body, err := a.running().get("/api/v1/ha_pairs")
		require.NoError(w.t, err)
		require.Contains(w.t, string(body), "belongs to another cluster")
	})
}
