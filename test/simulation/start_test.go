package simulation

import (
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// In these scenarios, an ingester must prove at its start that its disk is current.

// The backup has the flag of a clean stop, so only the witnesses can detect the restore.
func TestBackupOfCleanStopRestored(t *testing.T) {
	for _, bucketDown := range []bool{false, true} { // The bucket may have missed the run after the backup.
		t.Run(fmt.Sprint("bucket down: ", bucketDown), func(t *testing.T) {
			simulate(t, func(w *world) {
				cl, _, b, c := w.threeZonesWithoutUploads()
				c.stop()
				backup := c.snapshot()
				cl.setBucketDown(bucketDown)
				cl.start(c)
				cl.missWrites(b)
				c.stop()
				cl.setBucketDown(false)
				c.replaceDisk("the backup", backup)
				cl.start(c)
				cl.requireZoneANeeded()
			})
		})
	}
}

// The marker on the first host matches the snapshot, although the disk has run on another host since.
func TestSnapshotReturnsToItsHost(t *testing.T) {
	simulate(t, func(w *world) {
		cl, _, b, c := w.threeZones()
		c.kill()
		snapshot, marker := c.snapshot(), c.tmp
		c.tmp = cl.newDir()
		cl.start(c)
		cl.awaitHealthy()

		cl.missWrites(b)
		c.replaceDisk("the snapshot", snapshot)
		c.tmp = marker
		cl.start(c)
		_ = cl.readAll()
		time.Sleep(10 * time.Second)
		cl.awaitHealthy()
		require.NoError(w.t, cl.readWithout(cl.members[0]))
	})
}

func TestUnprovenStartSettlesWithoutFailures(t *testing.T) {
	simulate(t, func(w *world) {
		cl, a, _, c := w.threeZones()
		cl.strict.Store(true)
		c.cutPower()
		cl.start(c)
		began := time.Now()
		cl.await(cl.checkSettled)
		cl.await(cl.checkSpareZone)
		w.t.Logf("the start settled after %s", time.Since(began))
		require.Less(w.t, time.Since(began), 10*time.Second)
		require.NotZero(w.t, cl.record().Holder(c.id).Started)
		require.NoError(w.t, cl.readWithout(a))
	})
}

func TestFullStop(t *testing.T) {
	for name, end := range map[string]func(*member){"clean": (*member).stop, "power failure": (*member).cutPower} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(w *world) {
				cl, a, _, _ := w.threeZones()
				for _, m := range cl.members {
					end(m)
				}
				cl.launch(a)
				time.Sleep(deadAfter)
				a.requireWaiting("2 of 3 witnesses.*b-0.*c-0.*data-loss=accept")
				cl.start(cl.members...)
				cl.awaitHealthy()
			})
		})
	}
}

func TestRestartsWithFewerZones(t *testing.T) {
	for _, n := range []int{1, 2} {
		t.Run(fmt.Sprint(n), func(t *testing.T) {
			simulate(t, func(w *world) {
				cl := w.newCluster(factor(n)...)
				for _, zone := range zones[:n] {
					cl.start(cl.add(zone), cl.add(zone))
				}
				cl.awaitHealthy()
				before := cl.record()
				for _, m := range cl.members {
					m.stop()
					cl.start(m)
					cl.awaitComplete()
				}
				require.Equal(w.t, before, cl.record())
			})
		})
	}
}

func TestUnwritableMarkerIsReported(t *testing.T) {
	simulate(t, func(w *world) {
		cl, a, _, _ := w.threeZones()
		a.stop()
		a.tmp = filepath.Join(a.dir, "ring")
		require.ErrorContains(w.t, a.launch(), "outside of the data directory")

		a.tmp = filepath.Join(w.dir, "missing")
		cl.start(a)
		time.Sleep(time.Minute)
		page, err := a.running().clusterPage()
		require.NoError(w.t, err)
		require.Regexp(w.t, "ring.marker-dir", page.Reasons)
	})
}

func TestBucketRecoversAfterClockIsSetBack(t *testing.T) {
	simulate(t, func(w *world) {
		cl, a, _, _ := w.threeZones()
		cl.setBucketDown(true)
		a.cutPower()
		a.skew.Store(int64(time.Hour))
		cl.launch(a)
		time.Sleep(deadAfter)
		a.skew.Store(0)
		cl.setBucketDown(false)
		cl.start(a)
	})
}
