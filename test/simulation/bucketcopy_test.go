package simulation

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/ingester/membership/recordstore"
)

// copyBucket returns a copy of the bucket without the objects that have one of the prefixes.
func (c *cluster) copyBucket(omitted ...string) bucket.Bucket {
	ctx, copied := c.t.Context(), bucket.NewInMemory()
	require.NoError(c.t, c.bucket.List(ctx, "", true, func(o bucket.Object) error {
		if slices.ContainsFunc(omitted, func(prefix string) bool { return strings.HasPrefix(o.Key, prefix) }) {
			return nil
		}
		body, err := c.bucket.Get(ctx, o.Key)
		require.NoError(c.t, err)
		defer body.Close()
		data, err := io.ReadAll(body)
		require.NoError(c.t, err)
		return copied.PutIfAbsent(ctx, o.Key, data)
	}))
	return copied
}

// backUpBucket omits the same membership objects as duramenctl.
func (c *cluster) backUpBucket() bucket.Bucket {
	return c.copyBucket(recordstore.Prefix, "~duramen/runs/")
}

// replaceAllDisks leaves the first samples only in the bucket.
func (c *cluster) replaceAllDisks() {
	for _, m := range c.members {
		m.loseDisk()
		c.start(m)
		c.awaitHealthy()
	}
}

// scaleUpAndDown leaves some samples only in the bucket.
func (c *cluster) scaleUpAndDown() {
	added := c.addPerZone()
	c.start(added...)
	time.Sleep(10 * time.Second)
	c.drain(added...)
	for _, m := range added {
		c.remove(m)
	}
}

// An operator moves the cluster to a copy of the bucket with a rolling restart.
func TestIngesterUsesCopyOfBucket(t *testing.T) {
	simulate(t, func(w *world) {
		cl, a, b, c := w.threeZones()
		original := cl.bucket
		c.stop()
		cl.bucket = cl.backUpBucket()
		cl.start(c)
		cl.bucket = original

		cl.missWrites(b)
		a.loseDisk()
		cl.start(a)
		time.Sleep(time.Minute)
		require.ErrorContains(w.t, cl.readAll(), "different copies of the bucket")
		page, err := b.running().clusterPage()
		require.NoError(w.t, err)
		require.Regexp(w.t, "shared bucket: .*different copies", page.Reasons)

		c.stop()
		cl.start(c)
		cl.forceForget(a, b) // The bucket has missed a run of c, so c is unproven.
		cl.requireRecovery()
	})
}

// The copy has the current run IDs, so only the receipt of the floor reveals it.
func TestQuerierUsesCopyOfBucket(t *testing.T) {
	simulate(t, func(w *world) {
		cl, _, _, _ := w.threeZones(unsharded)
		original, querier := cl.bucket, cl.addStateless("querier", "store-gateway")
		cl.bucket = cl.copyBucket()
		cl.start(querier)
		cl.bucket = original
		cl.awaitComplete()

		cl.scaleUpAndDown()
		require.ErrorContains(w.t, cl.readAll(), "different copies of the bucket")
		require.Contains(w.t, newExternalMonitor(w.t, querier.running()).advance(10*time.Minute),
			"DuramenHealthCheckFailing")
		require.Regexp(w.t, `health check.*shared bucket.*lacks the uploads`, querier.running().logged())
	})
}

// Without a change of the ring, the next numbered receipt reveals the copy.
func TestQuerierOnCopyOfBucketRejectsDeletions(t *testing.T) {
	simulate(t, func(w *world) {
		cl, _, _, _ := w.threeZones()
		querier := cl.addStateless("querier", "store-gateway")
		cl.bucket = cl.copyBucket()
		cl.start(querier)
		cl.idle(30 * time.Minute)
		require.ErrorContains(w.t, cl.read(querier.running(), (*process).query, time.Minute), "different copies")
		require.ErrorContains(w.t, querier.running().post(deleteSeries+"m"), "different copies")

		// The deletion arrives before the querier repeats its failed check of the bucket.
		querier.stop()
		cl.setBucketDown(true)
		cl.start(querier)
		time.Sleep(12 * time.Second)
		cl.setBucketDown(false)
		require.ErrorContains(w.t, querier.running().post(deleteSeries+"m"), "different copies")

		// The deletion arrives before the next heartbeat of an ingester.
		for range 5 {
			querier.stop()
			time.Sleep(time.Second)
			cl.start(querier)
			require.ErrorContains(w.t, querier.running().post(deleteSeries+"m"), "different copies")
		}
	})
}

// In each outdated case, only one kind of receipt is written after the copy.
func TestClusterMovesToCopyOfBucket(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*cluster)
		end    func(*member)
	}{
		"current":      {(*cluster).scaleUpAndDown, (*member).stop},
		"floor":        {(*cluster).replaceAllDisks, (*member).kill},
		"half an hour": {func(cl *cluster) { cl.idle(30 * time.Minute) }, (*member).kill},
		"stop":         {func(*cluster) {}, (*member).stop},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(w *world) {
				cl, _, _, _ := w.threeZones(unsharded)
				copied := cl.backUpBucket()
				c.change(cl)
				for _, m := range cl.members {
					c.end(m)
				}
				if cl.bucket = cl.backUpBucket(); name != "current" {
					cl.bucket = copied
				}
				cl.start(cl.members...)
				time.Sleep(2 * time.Minute)

				if name == "current" {
					require.NoError(w.t, cl.readAll())
				} else {
					require.ErrorContains(w.t, cl.readAll(), "outdated copy")
				}
			})
		})
	}
}

// The saved rings of a and b have the run ID of c, which the copy omits.
func TestLateZoneAfterMoveIsNoOtherBucket(t *testing.T) {
	simulate(t, func(w *world) {
		cl, a, b, c := w.threeZones()
		for _, m := range cl.members {
			time.Sleep(20 * time.Second)
			m.stop()
		}
		cl.bucket = cl.backUpBucket()
		time.Sleep(time.Second)
		cl.start(a, b)
		for range 10 {
			time.Sleep(3 * time.Second)
			require.NotContains(w.t, fmt.Sprint(cl.readAll()), "different copies")
		}
		cl.start(c)
		cl.awaitHealthy()
	})
}

// Empty disks found a second cluster in a bucket without a record, and an operator removes it.
func TestSamplesOfSecondClusterAreKept(t *testing.T) {
	simulate(t, func(w *world) {
		cl, a, b, c := w.threeZones()
		original := cl.members
		time.Sleep(3 * time.Minute)
		for _, m := range original {
			cl.remove(m)
		}
		cl.deleteObjects(recordstore.Prefix)
		second := cl.addPerZone()
		cl.sendTo(second, nil)
		cl.start(second...)
		cl.awaitWrite()
		cl.drain(second...)

		cl.setMembers(original)
		cl.launch(a, b, c)
		time.Sleep(10 * time.Second)
		a.requireWaiting("another membership record")
		cl.deleteObjects(recordstore.Prefix)
		cl.awaitHealthy()
	})
}

// The cluster's own bucket is complete, so the mistake must leave no lost range.
func TestOneIngesterUsesOutdatedCopyOfBucket(t *testing.T) {
	simulate(t, func(w *world) {
		cl, _, _, c := w.threeZones(unsharded)
		original, copied := cl.bucket, cl.backUpBucket()
		cl.scaleUpAndDown()

		for _, cl.bucket = range []bucket.Bucket{copied, original} {
			c.stop()
			cl.start(c)
			time.Sleep(2 * time.Minute)
		}
		cl.awaitHealthy()
	})
}

func TestSingleNodeWarnsOfOutdatedCopy(t *testing.T) {
	simulate(t, func(w *world) {
		cl := w.newCluster()
		single := cl.add("a")
		single.standalone = true
		cl.start(single)
		cl.awaitWrite()
		original, copied := cl.bucket, cl.copyBucket()
		time.Sleep(time.Minute)

		warningsWith := func(bkt bucket.Bucket) []string {
			single.stop()
			cl.bucket = bkt
			cl.start(single)
			_, warnings, err := single.running().query("up", 48*time.Hour)
			require.NoError(w.t, err)
			return warnings
		}
		require.Regexp(w.t, "outdated copy", warningsWith(copied))

		// The deletion arrives before the node repeats its failed check of the bucket.
		single.stop()
		cl.setBucketDown(true)
		cl.start(single)
		time.Sleep(10 * time.Second)
		cl.setBucketDown(false)
		require.ErrorContains(w.t, single.running().post(deleteSeries+"up"), "outdated copy")

		require.Empty(w.t, warningsWith(original))
	})
}
