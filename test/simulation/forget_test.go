package simulation

import (
	"errors"
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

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
				cl, a, b, c := w.threeZonesWithoutUploads()
				cl.missWrites(b)
				cl.remove(c)
				cl.forceForget(c, a)
				refill(cl, c)
				cl.requireZoneANeeded()
			})
		})
	}
}

// Zone d replaces zone c, so zones b and d form a majority without the only replica, which is in zone a.
func TestForcedForgetOfWholeZone(t *testing.T) {
	simulate(t, func(w *world) {
		cl, a, b, c := w.threeZonesWithoutUploads()
		cl.missWrites(b)
		cl.remove(c)
		cl.forceForget(c, a)
		cl.start(cl.add("d"))
		cl.awaitComplete()
		require.Error(w.t, cl.checkSpareZone())
		require.Error(w.t, cl.readWithout(a))
		cl.requireRecovery()
	})
}

// The uploads of zone a lack the samples that only the lost disks had, so queries must warn for good.
func TestLossOfAllReplicasAccepted(t *testing.T) {
	for _, lostZones := range []int{2, 3} {
		t.Run(fmt.Sprint(lostZones, " zones"), func(t *testing.T) {
			simulate(t, func(w *world) {
				cl, a, _, c := w.threeZones()
				cl.missWrites(a)
				lost := cl.members[3-lostZones:]
				for _, m := range lost {
					m.loseDisk()
				}
				cl.launch(lost...)
				time.Sleep(deadAfter)
				c.requireWaiting("data-loss=accept")
				require.ErrorContains(w.t, a.running().post("/ring/forget?instance="+c.id), "is also unreachable")

				for _, m := range lost {
					cl.forceForget(m, a)
				}
				cl.start(lost...)
				cl.await(cl.checkSpareZone)
				cl.awaitWrite()
				require.ErrorContains(w.t, cl.readAll(), "too many ingesters have lost data")
			})
		})
	}
}

// The operator knows that the lost disk had uploaded its samples.
func TestLostRangeCleared(t *testing.T) {
	simulate(t, func(w *world) {
		cl, _, _, c := w.threeZones(factor(1)...)
		querier := cl.addStateless("querier", "store-gateway")
		cl.start(querier)
		cl.sendTo(nil, cl.members)
		time.Sleep(5 * time.Second)
		require.NoError(w.t, cl.flush())
		cl.remove(c)
		cl.forceForget(c, querier)
		cl.await(cl.checkSettled)

		remove := func(query string) error {
			_, err := querier.running().call(http.MethodDelete, "/ring/lost-range"+query, nil)
			return err
		}
		for _, query := range []string{"", "?data-loss=accept&before=", "?data-loss=accept&before=2026;"} {
			require.ErrorContains(w.t, remove(query), "status 400")
		}
		require.NoError(w.t, remove("?data-loss=accept&before="+w.began.UTC().Format(time.RFC3339)))
		require.Equal(w.t, w.began.UnixMilli(), cl.record().Lost.Start)
		require.ErrorIs(w.t, cl.readAll(), errWarning)
		require.NoError(w.t, remove("?data-loss=accept"))
		cl.awaitComplete()
	})
}

func TestDeadIngesterIsReplacedAndReturns(t *testing.T) {
	simulate(t, func(w *world) {
		cl, a, b, c := w.threeZones()
		cl.missWrites(b)
		c.kill()
		cl.idle(58 * time.Minute)
		require.NotNil(w.t, cl.record().Holder(c.id))
		cl.idle(5 * time.Minute)
		require.Len(w.t, cl.record().Disks, 2)

		cl.start(c)
		cl.await(cl.checkSpareZone)
		require.NoError(w.t, cl.readWithout(a))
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
		cl.partition([]*member{forgotten, distributor}, gossipPort, grpcPort)
		forgotten.bucketDown.Store(true)
		cl.await(func() error { return a.running().post("/ring/forget?instance=" + forgotten.id) })
		cl.await(cl.checkSettled)

		b.kill() // Each write now needs zone c.
		// The write must begin before the partition ends, or the new record usually overtakes it.
		time.AfterFunc(time.Millisecond, func() { cl.partition([]*member{a, c}, grpcPort) })
		cl.await(func() error { return cl.write(distributor.running()) })
		cl.remove(forgotten)
		cl.healNetwork()
		cl.start(b)
		a.kill()
		cl.await(func() error {
			result, _, err := c.running().query("m", history)
			return errors.Join(err, cl.ledger.check(result, cl.ledger.Required(nil)))
		})
	})
}

func TestForgetSecondLostDiskOfInstance(t *testing.T) {
	simulate(t, func(w *world) {
		cl, a, b, c := w.threeZonesWithoutUploads()
		b.loseDisk()
		cl.start(b)
		second := cl.record().Holder(b.id).StorageID
		a.kill() // The third disk cannot join, so it does not retire the second.
		b.loseDisk()
		time.Sleep(deadAfter)
		cl.forceForget(b, c)
		cl.forceForget(b, c)
		require.Zero(w.t, cl.record().Find(second).Abandoned, "a retry must spare a disk that may be restarting")

		cl.launch(b)
		time.Sleep(deadAfter)
		cl.forceForget(b, c)
		require.NotZero(w.t, cl.record().Find(second).Abandoned)
	})
}
