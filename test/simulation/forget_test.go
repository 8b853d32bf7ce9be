package simulation

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// uploadLater lets enough time pass for a loss to end, and uploads all samples. The members are down
// meanwhile, which saves CPU time.
func (c *cluster) uploadLater() {
	c.t.Helper()
	for _, m := range c.members {
		m.stop()
	}
	time.Sleep(4 * time.Hour)
	c.start(c.members...)
	require.Error(c.t, c.checkSpareZone(), "time alone must not end a loss")
	for range 2 { // The rulers catch up meanwhile, and write old samples.
		c.await(c.flush)
		time.Sleep(time.Minute)
	}
}

// checkEvictions returns an error if a member blocks the drain of Kubernetes nodes.
func (c *cluster) checkEvictions() (all error) {
	for _, p := range processes(c.members, "ingester") {
		_, err := p.get("/ready?for=eviction")
		all = errors.Join(all, err)
	}
	return all
}

// Zone a has the only replica of some samples. They are not lost, so a result without them must warn.
func TestForcedForget(t *testing.T) {
	for name, refill := range map[string]func(cl *cluster, forgotten *member){
		"new member":  func(cl *cluster, _ *member) { cl.start(cl.add("c")) },
		"same member": func(cl *cluster, forgotten *member) { cl.start(cl.addTwin(forgotten)) },
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(w *world) {
				cl, a, b, c := w.threeZones()
				cl.missWrites(b)
				cl.remove(c)
				cl.forceForget(c, a)
				refill(cl, c)
				cl.awaitComplete()
				require.ErrorIs(w.t, cl.readWithout(a), errWarning)
				time.Sleep(10 * time.Second)
				require.Error(w.t, cl.checkEvictions())

				cl.uploadLater()
				cl.await(cl.checkSpareZone)
				cl.await(cl.checkEvictions)
				require.NoError(w.t, cl.readWithout(a))
			})
		})
	}
}

// Zone d replaces zone c, so zones b and d form a majority without the only replica, which is in zone a.
func TestForcedForgetOfWholeZone(t *testing.T) {
	simulate(t, func(w *world) {
		cl, a, b, c := w.threeZones()
		cl.missWrites(b)
		cl.remove(c)
		cl.forceForget(c, a)
		cl.start(cl.add("d"))
		cl.awaitComplete()
		require.Error(w.t, cl.checkSpareZone())
		require.Error(w.t, cl.readWithout(a))

		cl.uploadLater()
		cl.await(cl.checkSpareZone)
		require.NoError(w.t, cl.readWithout(a))
	})
}

// acceptLossInTwoZones destroys the disks of b and c, and follows the procedure for that loss. The procedure must
// end the failures. Later uploads must end the warnings.
func acceptLossInTwoZones(cl *cluster, a, b, c *member) {
	for _, m := range []*member{b, c} {
		m.loseDisk()
		cl.start(m)
	}
	require.Error(cl.t, cl.readAll())

	for _, m := range []*member{b, c} {
		m.stop()
		cl.forceForget(m, a)
		cl.start(m)
	}
	time.Sleep(10 * time.Second)
	require.ErrorIs(cl.t, cl.read(b.running(), (*process).query, history), errWarning)

	cl.uploadLater()
	cl.await(cl.checkSpareZone)
	cl.awaitComplete()
}

func TestLossInTwoZonesAccepted(t *testing.T) {
	simulate(t, func(w *world) {
		// Zone a must hold every sample, but a write during the start can reach its quorum without that zone.
		cl := w.newCluster()
		all := cl.addPerZone()
		cl.sendTo(nil, nil)
		cl.start(all...)
		time.Sleep(10 * time.Second)
		cl.sendTo(all, all)
		cl.awaitComplete()
		time.Sleep(time.Second)
		acceptLossInTwoZones(cl, all[0], all[1], all[2])
	})
}

// The uploads of zone a end the warnings, although they lack the samples that only the lost disks had.
func TestLossOfAllReplicasAccepted(t *testing.T) {
	simulate(t, func(w *world) {
		w.openFault = true
		cl, a, b, c := w.threeZones()
		cl.missWrites(a)
		time.Sleep(10 * time.Second)
		acceptLossInTwoZones(cl, a, b, c)
	})
}

// With factor 1, no upload ends the loss, so the operator must be able to accept it.
func TestLossOfDrainedIngesterAccepted(t *testing.T) {
	simulate(t, func(w *world) {
		cl, a, b, c := w.threeZones()
		c.loseDisk()
		cl.start(c)
		cl.drain(c, b, a)
		cl.remove(c)
		cl.flags = factor(1)
		cl.start(a, b)
		cl.forceForget(c, a)
		cl.awaitComplete()
	})
}

// The distributor must not count the forgotten ingester towards a quorum, because no query reads it.
func TestDistributorCutOffWithForgottenIngester(t *testing.T) {
	simulate(t, func(w *world) {
		cl, a, b, c := w.threeZones(unsharded)
		forgotten, distributor := cl.add("c"), cl.addStateless("distributor")
		cl.sendTo(nil, nil)
		cl.start(forgotten, distributor)
		time.Sleep(10 * time.Second)
		cl.partition([]*member{forgotten, distributor}, gossipPort)
		cl.forceForget(forgotten, a)
		time.Sleep(5 * time.Second)

		b.kill() // Each write now needs zone c.
		cl.await(func() error { return cl.write(distributor.running()) })
		cl.start(b)
		a.kill()
		cl.await(func() error {
			result, _, err := c.running().query("m", history)
			return errors.Join(err, cl.ledger.check(result, cl.ledger.acknowledged()))
		})
		time.Sleep(deadAfter)
		require.Error(w.t, forgotten.running().checkReady(), "the ingester cannot introduce itself")
	})
}
