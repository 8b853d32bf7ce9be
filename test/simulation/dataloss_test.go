package simulation

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// In these scenarios, zone c loses samples that zone b has missed. Only zone a still has them.

func (w *world) threeZonesWithoutUploads(flags ...string) (_ *cluster, a, b, c *member) {
	cl, a, b, c := w.threeZones(flags...)
	cl.setUploadsDown(true)
	return cl, a, b, c
}

// requireZoneANeeded checks that reads are complete with zone a, and report a problem without it. After the
// uploads have resumed, reads must be complete without zone a.
func (c *cluster) requireZoneANeeded() {
	c.t.Helper()
	c.awaitComplete()
	spareZone, evictions := c.checkSpareZone(), c.checkEvictions()
	require.ErrorIs(c.t, c.readWithout(c.members[0]), errWarning)
	require.Error(c.t, spareZone)
	require.Error(c.t, evictions)
	c.requireRecovery()
}

// requireRecovery resumes the uploads, and checks that zone a can fail afterwards.
func (c *cluster) requireRecovery() {
	c.t.Helper()
	c.setUploadsDown(false)
	c.awaitHealthy()
	c.await(c.checkSpareZone)
	c.await(c.checkEvictions)
	require.NoError(c.t, c.readWithout(c.members[0]))
}

func TestRemovedFiles(t *testing.T) {
	for name, patterns := range map[string][]string{
		"everything":             {"*"},
		"WAL":                    {"ingester/*/wal"},
		"tenant":                 {"ingester/" + tenantID},
		"directories":            {"ingester", "inventory", "ring"},
		"content of directories": {"*/*"},
		"WAL and inventory":      {"ingester/*/wal", "inventory"},
		"WAL and records":        {"ingester/*/wal", "inventory/*.json"},
		"tenant and its record":  {"ingester/" + tenantID, "inventory/" + tenantID + ".json"},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(w *world) {
				cl, _, b, c := w.threeZonesWithoutUploads()
				cl.missWrites(b)
				require.True(w.t, c.removeFiles(patterns...))
				cl.start(c)
				cl.requireZoneANeeded()
			})
		})
	}
}

func TestCorruptInventory(t *testing.T) {
	simulate(t, func(w *world) {
		cl, _, b, c := w.threeZonesWithoutUploads()
		cl.missWrites(b)
		require.True(w.t, c.removeFiles("ingester/*/wal"))
		require.NoError(w.t, os.WriteFile(filepath.Join(c.dir, "inventory", tenantID+".json"), []byte("{"), 0o600))
		cl.start(c)
		cl.requireZoneANeeded()
	})
}

// The ring directory holds the only record of the loss that the running members can find.
func TestRecordOfLossRemoved(t *testing.T) {
	simulate(t, func(w *world) {
		cl, a, b, c := w.threeZonesWithoutUploads()
		snapshot := c.snapshot()
		b.stop()
		cl.awaitWrite()
		time.Sleep(20 * time.Second)
		c.replaceDisk("the snapshot", snapshot)
		cl.start(c)
		time.Sleep(10 * time.Second)

		a.stop()
		require.True(w.t, c.removeFiles("ring"))
		cl.launch(b, c)
		time.Sleep(deadAfter)
		cl.start(a, b, c)
		cl.requireRecovery()
	})
}

func TestDiskLostBeforeHeartbeat(t *testing.T) {
	simulate(t, func(w *world) {
		cl, _, b, c := w.threeZonesWithoutUploads()
		b.kill()
		cl.awaitWrite()
		c.loseDisk()
		cl.start(b, c)
		cl.requireZoneANeeded()
	})
}

func TestRestoredDisk(t *testing.T) {
	simulate(t, func(w *world) {
		cl, _, b, c := w.threeZonesWithoutUploads()
		snapshot := c.snapshot()
		cl.missWrites(b)
		c.replaceDisk("the snapshot", snapshot)
		cl.start(c)
		cl.requireZoneANeeded()
	})
}

// No running member knows that zone c had more samples than its snapshot.
func TestRestoreWithoutWitness(t *testing.T) {
	simulate(t, func(w *world) {
		cl, a, b, c := w.threeZonesWithoutUploads()
		b.stop()
		time.Sleep(10 * time.Second)
		snapshot := c.snapshot()
		time.Sleep(20 * time.Second)
		c.replaceDisk("the snapshot", snapshot)
		a.stop()
		cl.launch(b, c)
		time.Sleep(deadAfter)
		require.ErrorIs(w.t, cl.readAll(), errWarning)
		cl.start(a)
		cl.requireRecovery()
	})
}

// Remote read cannot carry a warning, so it must fail.
func TestPowerFailure(t *testing.T) {
	simulate(t, func(w *world) {
		cl, a, b, c := w.threeZonesWithoutUploads("-ingester.wal-sync=interval")
		b.kill()
		time.Sleep(5500 * time.Millisecond)
		cl.awaitWrite()
		c.cutPower()
		cl.start(b, c)
		cl.awaitComplete()

		a.kill()
		time.Sleep(5 * time.Second)
		require.ErrorContains(w.t, cl.read(b.running(), (*process).remoteRead, history), "may be missing")
		result, warnings, err := b.running().query("m", history)
		require.NoError(w.t, err)
		require.NotEmpty(w.t, warnings)
		require.Error(w.t, cl.ledger.check(result, cl.ledger.Required(nil)), "the power failure lost no sample")
	})
}

// The entry of the querier would replace the entry of the ingester.
func TestIngesterDoesNotStartWithoutItsRole(t *testing.T) {
	simulate(t, func(w *world) {
		cl, _, _, c := w.threeZonesWithoutUploads()
		cl.remove(c)
		querier := cl.addStateless("querier", "store-gateway")
		querier.id, querier.dir = c.id, c.dir
		require.ErrorContains(w.t, querier.launch(), "without the ingester role")
	})
}

// The loss must count for the old zone of the instance ID.
func TestInstanceIDReusedInOtherZone(t *testing.T) {
	simulate(t, func(w *world) {
		cl, _, b, c := w.threeZones()
		added := cl.add("c")
		cl.start(added)
		cl.drain(c)
		cl.setUploadsDown(true)
		cl.missWrites(b)
		added.loseDisk()
		added.zone = "a"
		cl.start(added, cl.add("c"))
		time.Sleep(deadAfter)
		cl.requireRecovery()
	})
}

// No operator has accepted this loss, so the uploads of zone a must not end the warnings.
func TestWALRemovedInTwoZones(t *testing.T) {
	simulate(t, func(w *world) {
		cl, a, b, c := w.threeZones()
		cl.missWrites(a)
		require.True(w.t, b.removeFiles("ingester/*/wal"))
		require.True(w.t, c.removeFiles("ingester/*/wal"))
		cl.start(b, c)
		cl.await(cl.checkSettled)
		time.Sleep(10 * time.Second)
		require.ErrorContains(w.t, cl.readAll(), "too many ingesters have lost data")
	})
}
