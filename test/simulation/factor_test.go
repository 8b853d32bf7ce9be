package simulation

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// These scenarios follow docs/how-to/change-replication.md, after an attempt that skips its steps.

func TestReplicationFactorChanges(t *testing.T) {
	for _, change := range [][2]int{{1, 3}, {3, 1}, {2, 3}} {
		t.Run(fmt.Sprint(change[0], " to ", change[1]), func(t *testing.T) {
			simulate(t, func(w *world) {
				cl, a, _, _ := w.threeZones(factor(change[0])...)
				a.stop()
				cl.flags = factor(change[1])
				require.ErrorContains(w.t, a.launch(), "prepare-shutdown")

				cl.flags = factor(change[0])
				cl.start(a)
				cl.drain(cl.members...)
				cl.flags = factor(change[1])
				cl.start(cl.members...)
				cl.awaitComplete()
				if change[1] == 3 {
					require.NoError(w.t, cl.readWithout(a))
				}
			})
		})
	}
}

// The ingester that was not drained has the only replica of its series.
func TestReplicationFactorRaisedWithoutOneIngester(t *testing.T) {
	simulate(t, func(w *world) {
		cl, a, b, c := w.threeZones(factor(1)...)
		a.stop()
		cl.drain(b, c)
		cl.flags = factor(3)
		cl.launch(b, c)
		time.Sleep(2 * deadAfter)
		require.ErrorContains(w.t, b.running().checkReady(), a.id)

		b.stop()
		c.stop()
		cl.flags = factor(1)
		cl.start(a, b, c)
		cl.awaitComplete()
	})
}

func TestSingleNodeGrowsIntoCluster(t *testing.T) {
	simulate(t, func(w *world) {
		cl := w.newCluster()
		a := cl.add("a")
		a.standalone = true
		cl.start(a)
		cl.awaitComplete()
		a.stop()
		a.standalone = false
		require.ErrorContains(w.t, a.launch(), "prepare-shutdown")
		require.True(w.t, a.removeFiles("instance.json"))
		require.ErrorContains(w.t, a.launch(), "prepare-shutdown")

		cl.flags = factor(1)
		for _, standalone := range []bool{false, true, false} { // This step can be undone.
			a.stop()
			a.standalone = standalone
			cl.start(a)
			cl.awaitComplete()
		}
		cl.drain(a)
		cl.flags = nil
		cl.start(a, cl.add("b"), cl.add("c"))
		cl.awaitComplete()
		require.NoError(w.t, cl.readWithout(a))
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

// Only the ring records that queries must read the drained samples from the bucket.
func TestRingRemovedAfterDrain(t *testing.T) {
	simulate(t, func(w *world) {
		cl := raiseFactorWithout(w, "ring")
		require.ErrorIs(w.t, cl.readAll(), errWarning)
	})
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
