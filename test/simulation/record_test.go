package simulation

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/ingester/membership/recordstore"
	"github.com/duramendb/duramen/ring/record"
)

// record returns the latest membership record in the bucket.
func (c *cluster) record() *record.Record {
	rec, err := recordstore.Latest(c.t.Context(), c.bucket, nil)
	require.NoError(c.t, err)
	return rec
}

// awaitHealthy waits until the record has no pending change, and all results are complete.
func (c *cluster) awaitHealthy() {
	c.t.Helper()
	c.await(c.checkSettled)
	c.awaitComplete()
}

func (c *cluster) checkSettled() error {
	if rec := c.record(); rec.Pending() {
		return fmt.Errorf("the record has pending changes: %+v; %w", *rec, c.checkSpareZone())
	}
	return nil
}

// setUploadsDown makes the uploads of blocks fail, so that the changes of the record stay pending.
func (c *cluster) setUploadsDown(down bool) {
	c.note("uploads down: %v", down)
	c.uploadsDown.Store(down)
}

// requireWaiting checks that a member explains its wait in /ready and on the Cluster page.
func (m *member) requireWaiting(reason string) {
	t := m.cluster.t
	t.Helper()
	require.Regexp(t, reason, m.running().checkReady())
	page, err := m.running().clusterPage()
	require.NoError(t, err)
	require.Regexp(t, reason, page.Reasons)
}

func (c *cluster) deleteObjects(prefix string) {
	var keys []string
	require.NoError(c.t, c.bucket.List(c.t.Context(), prefix, true, func(o bucket.Object) error {
		keys = append(keys, o.Key)
		return nil
	}))
	require.NotEmpty(c.t, keys)
	require.NoError(c.t, c.bucket.Delete(c.t.Context(), keys...))
}

// A copy of the bucket has no record.
func TestRecordIsWrittenBack(t *testing.T) {
	simulate(t, func(w *world) {
		cl, _, _, _ := w.threeZones(unsharded)
		before := cl.record()
		cl.strict.Store(true)
		cl.deleteObjects(recordstore.Prefix)
		cl.start(cl.add("a")) // It must not found another cluster.
		require.Equal(w.t, before.Cluster, cl.record().Cluster)
		require.Len(w.t, cl.record().Disks, 4)
		cl.awaitHealthy()
	})
}

// New disks and a backup of the bucket replace the cluster, but a querier remembers it.
func TestClusterRestoredFromBucket(t *testing.T) {
	simulate(t, func(w *world) {
		cl, a, b, c := w.threeZones()
		querier := cl.addStateless("querier", "store-gateway")
		cl.start(querier)
		cl.sendTo(nil, cl.members)
		time.Sleep(5 * time.Second)
		require.NoError(w.t, cl.flush())
		for _, m := range []*member{a, b, c} {
			m.loseDisk()
		}
		cl.deleteObjects(recordstore.Prefix)
		cl.setBucketDown(true) // The querier's response counts only if most other addresses respond too.
		cl.launch(a, b, c)
		time.Sleep(deadAfter)
		cl.setBucketDown(false)
		time.Sleep(deadAfter)
		a.requireWaiting("stop its members")
		querier.stop()
		cl.start(a, b, c)
		cl.start(querier)
		cl.awaitHealthy()
	})
}

// The new ingesters reach only the bucket. Queries would need them if they entered the record.
func TestUnreachableNewIngestersCauseNoOutage(t *testing.T) {
	simulate(t, func(w *world) {
		cl, _, _, _ := w.threeZones(unsharded)
		cl.strict.Store(true)
		added := cl.addPerZone()
		cl.partition(added, grpcPort)
		cl.launch(added...)
		time.Sleep(2 * deadAfter)
		added[0].requireWaiting("must reach active ingesters in 2 zones")
		require.Len(w.t, cl.record().Disks, 3)

		cl.strict.Store(false)
		cl.healNetwork()
		cl.start(added...)
		cl.awaitHealthy()
	})
}

// All volumes fail to mount. The empty directories must not replace the disks.
func TestAllDisksReturn(t *testing.T) {
	simulate(t, func(w *world) {
		cl, _, _, _ := w.threeZones()
		before := cl.record()
		var disks []string
		for _, m := range cl.members {
			disks = append(disks, m.loseDisk())
		}
		cl.launch(cl.members...)
		time.Sleep(deadAfter)
		for i, m := range cl.members {
			m.replaceDisk("its disk", disks[i])
		}
		cl.start(cl.members...)
		cl.awaitHealthy()
		require.Equal(w.t, before, cl.record())
	})
}

func TestJoinWaitsForBucket(t *testing.T) {
	simulate(t, func(w *world) {
		cl, _, _, _ := w.threeZones()
		cl.setBucketDown(true)
		added := cl.add("a")
		cl.launch(added)
		time.Sleep(deadAfter)
		added.requireWaiting("needs the bucket")
		cl.setBucketDown(false)
		cl.start(added)
	})
}

func TestJoinSurvivesLostResponse(t *testing.T) {
	simulate(t, func(w *world) {
		cl, _, _, _ := w.threeZones(unsharded)
		cl.strict.Store(true)
		cl.lostResponses.Store(true)
		cl.start(cl.addPerZone()...)
		cl.awaitHealthy()
		require.Zero(w.t, cl.record().Fence)
	})
}

func TestIngestersStopServingWithAnotherRecord(t *testing.T) {
	simulate(t, func(w *world) {
		cl, a, _, _ := w.threeZones()
		cl.deleteObjects(recordstore.Prefix)
		_, err := recordstore.Update(w.t.Context(), cl.bucket, nil, func(next *record.Record) error {
			next.Cluster, next.Phase, next.Factor = "other/cluster", record.Open, 3
			return nil
		})
		require.NoError(w.t, err)
		time.Sleep(2 * time.Minute)
		a.requireWaiting("another membership record")
		require.Error(w.t, cl.write(a.running()))

		cl.deleteObjects(recordstore.Prefix)
		cl.awaitHealthy()
	})
}

func TestDiskReplacedInOneOfTwoZones(t *testing.T) {
	simulate(t, func(w *world) {
		cl := w.newCluster(factor(2)...)
		a, b := cl.add("a"), cl.add("b")
		cl.start(a, b)
		cl.awaitComplete()
		b.loseDisk()
		cl.start(b)
		cl.awaitHealthy()
	})
}

func TestNewIngesterWithWrongBucket(t *testing.T) {
	simulate(t, func(w *world) {
		cl, _, _, _ := w.threeZones()
		added, right := cl.add("a"), cl.bucket
		cl.bucket = bucket.NewInMemory()
		cl.launch(added)
		time.Sleep(deadAfter)
		added.requireWaiting("the bucket has no record of it")

		added.stop()
		cl.bucket = right
		cl.start(added)
	})
}

func TestIngesterReturnsAfterItsReplacementIsLost(t *testing.T) {
	simulate(t, func(w *world) {
		cl, a, _, _ := w.threeZones()
		cl.partition([]*member{a}, gossipPort, grpcPort)
		twin := cl.addTwin(a)
		cl.start(twin)
		cl.await(cl.checkSettled)
		before := cl.record()
		cl.healNetwork()
		cl.idle(10 * time.Minute)
		require.Equal(w.t, before, cl.record(), "two running processes must not replace each other")

		cl.remove(twin)
		cl.start(a)
		cl.awaitHealthy()
	})
}
