package simulation

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// These scenarios follow docs/how-to/change-replication.md.

func TestReplicationFactorChanges(t *testing.T) {
	for _, change := range [][2]int{{1, 3}, {3, 1}, {2, 3}} {
		t.Run(fmt.Sprint(change[0], " to ", change[1]), func(t *testing.T) {
			simulate(t, func(w *world) {
				cl, a, _, _ := w.threeZones(factor(change[0])...)
				path := fmt.Sprint("/ring/replication-factor?factor=", change[1])
				require.ErrorContains(w.t, a.running().post("/ring/replication-factor?factor=5"), "only 3 zones")
				if change[1] < change[0] {
					require.ErrorContains(w.t, a.running().post(path), "first restart")
				}
				cl.flags = factor(change[1])
				for _, m := range cl.members {
					m.stop()
					cl.start(m)
					cl.awaitComplete()
				}
				time.Sleep(time.Minute)
				page, err := a.running().clusterPage()
				require.NoError(w.t, err)
				require.Contains(w.t, fmt.Sprint(page.Reasons), path)

				cl.strict.Store(true)
				cl.setUploadsDown(true)
				require.NoError(w.t, a.running().post(path))
				time.Sleep(20 * time.Second)
				cl.setUploadsDown(false)
				cl.awaitHealthy()
				require.Equal(w.t, change[1], cl.record().WriteFactor())
				if change[1] == 3 {
					require.NoError(w.t, cl.readWithout(a))
				}
			})
		})
	}
}

// The ingester that is down has the only replica of its series.
func TestReplicationFactorRaisedWithoutOneIngester(t *testing.T) {
	simulate(t, func(w *world) {
		cl, a, b, _ := w.threeZones(factor(1)...)
		a.stop()
		require.NoError(w.t, b.running().post("/ring/replication-factor?factor=3"))
		time.Sleep(2 * deadAfter)
		require.Error(w.t, cl.readAll())
		cl.start(a)
		cl.requireRecovery()
	})
}

func TestSingleNodeGrowsIntoCluster(t *testing.T) {
	for name, zones := range map[string][]string{"zones": zones, "no zones": {"", "", ""}} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(w *world) {
				cl := w.newCluster()
				a := cl.add(zones[0])
				a.standalone = true
				cl.setBucketDown(true)
				cl.start(a)
				cl.awaitWrite()
				cl.setBucketDown(false)
				for _, standalone := range []bool{false, true} { // The first step can be undone.
					a.stop()
					a.standalone = standalone
					cl.start(a)
					time.Sleep(10 * time.Second)
				}
				cl.awaitComplete()

				b, c := cl.add(zones[1]), cl.add(zones[2])
				cl.launch(b, c)
				time.Sleep(deadAfter)
				b.requireWaiting("waiting for single-node")

				cl.setUploadsDown(true)
				a.stop()
				a.standalone = false
				cl.start(a, b, c)
				cl.awaitWrite()
				require.Error(w.t, cl.readWithout(a))
				cl.requireRecovery()
			})
		})
	}
}

func TestSingleNodeReportsClusterInItsBucket(t *testing.T) {
	simulate(t, func(w *world) {
		cl, _, _, _ := w.threeZones()
		before, single := cl.record(), cl.add("d")
		single.standalone = true
		cl.sendTo(nil, nil)
		cl.start(single)
		time.Sleep(time.Minute)
		page, err := single.running().clusterPage()
		require.NoError(w.t, err)
		require.Regexp(w.t, "a cluster uses this bucket", page.Reasons)
		require.ErrorContains(w.t, cl.read(single.running(), (*process).query, history), "a cluster uses this bucket")
		require.Equal(w.t, before, cl.record())
	})
}

// The operator has removed memberlist.join, but the member has missed samples.
func TestMemberDoesNotStartAsSingleNode(t *testing.T) {
	simulate(t, func(w *world) {
		cl, a, _, _ := w.threeZones()
		cl.missWrites(a)
		a.stop()
		a.standalone = true
		require.ErrorContains(w.t, a.launch(), "cannot start as a single node")
	})
}

func TestClusterShrinksToSingleNode(t *testing.T) {
	simulate(t, func(w *world) {
		cl, a, _, _ := w.threeZones(factor(1)...)
		cl.drain(cl.members...)
		a.standalone = true
		require.ErrorContains(w.t, a.launch(), "empty directory")
		a.loseDisk()
		cl.start(a)
		cl.awaitComplete()
	})
}

// The record shows that queries must read the drained samples from the bucket.
func TestRingRemovedAfterDrain(t *testing.T) {
	simulate(t, func(w *world) { raiseFactorWithout(w, "ring").requireRecovery() })
}

func TestDrainedSamplesMayBeRemoved(t *testing.T) {
	simulate(t, func(w *world) { raiseFactorWithout(w, "ingester", "inventory").awaitComplete() })
}

func raiseFactorWithout(w *world, files ...string) *cluster {
	cl, _, _, _ := w.threeZones(factor(1)...)
	cl.drain(cl.members...)
	for _, m := range cl.members {
		require.True(w.t, m.removeFiles(files...))
	}
	cl.flags = factor(3)
	cl.start(cl.members...)
	cl.awaitWrite()
	return cl
}
