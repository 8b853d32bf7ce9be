package simulation

import (
	"strings"
	"testing"
	"time"

	"github.com/prometheus/common/model"
	"github.com/stretchr/testify/require"
)

// Routine operations must cause no failed request and no warning.

func (c *cluster) restartInTurn(end func(*member)) {
	for _, m := range c.members {
		end(m)
		time.Sleep(10 * time.Second)
		c.start(m)
		c.await(c.checkSpareZone)
		time.Sleep(10 * time.Second)
	}
}

func TestRollingRestart(t *testing.T) {
	simulateAlways(t, func(w *world) {
		cl, _, _, _ := w.threeZones()
		cl.addRuleAndHAPair()
		cl.checkHAPair()
		cl.strict.Store(true)
		before := cl.record()
		cl.restartInTurn((*member).stop)
		cl.restartInTurn((*member).kill)
		require.Equal(w.t, before, cl.record())
		cl.checkHAPair()
		cl.checkRule()
	})
}

func TestScaleUpAndDown(t *testing.T) {
	simulate(t, func(w *world) {
		cl, _, _, _ := w.threeZones(unsharded)
		cl.strict.Store(true)
		added := cl.addPerZone()
		cl.start(added...)
		time.Sleep(20 * time.Second)
		for _, m := range added {
			cl.drain(m)
			cl.remove(m)
		}
		time.Sleep(20 * time.Second)
	})
}

func TestShardSizeChanges(t *testing.T) {
	simulate(t, func(w *world) {
		cl, _, _, _ := w.threeZones()
		cl.start(cl.addPerZone()...)
		cl.strict.Store(true)
		for _, size := range []string{"3", "6", "3", "0"} {
			cl.setLimits("ingestion_tenant_shard_size: " + size)
			time.Sleep(20 * time.Second)
		}
	})
}

// Each member learns the tenant's deletions from the members that restart after it, without a query.
func TestRollingRestartWithoutBucket(t *testing.T) {
	simulate(t, func(w *world) {
		cl, a, _, _ := w.threeZones()
		cl.start(cl.addStateless("querier", "store-gateway"))
		time.Sleep(10 * time.Second)
		require.NoError(w.t, a.running().push(sample("deleted", model.Now(), 1)))
		time.Sleep(time.Minute) // Queries read the time before a disk's first start from the bucket.
		require.NoError(w.t, a.running().post(deleteSeries+"deleted"))
		since := time.Now().Add(-time.Minute - 2*time.Second)
		time.Sleep(5 * time.Second)

		cl.sendTo(cl.members, nil)
		cl.strict.Store(true)
		before := cl.record()
		cl.setBucketDown(true)
		readRecent := func() {
			for _, p := range processes(cl.members, "querier") {
				require.NoError(w.t, cl.read(p, (*process).query, time.Minute))
				require.NoError(w.t, cl.read(p, (*process).remoteRead, time.Minute))
				deleted, _, err := p.query("deleted", time.Since(since).Round(time.Second))
				require.NoError(w.t, err)
				require.Empty(w.t, deleted)
			}
		}
		for _, between := range []func(){func() {}, readRecent} {
			for _, m := range cl.members {
				m.stop()
				between()
				cl.start(m)
				between()
				time.Sleep(10 * time.Second)
			}
		}

		querier := cl.members[3]
		querier.stop()
		cl.partition([]*member{querier}, grpcPort)
		cl.launch(querier)
		time.Sleep(20 * time.Second)
		cl.healNetwork()
		time.Sleep(deadAfter)
		readRecent()
		metrics, err := querier.running().get("/metrics")
		require.NoError(w.t, err)
		require.Regexp(w.t, `duramen_manifest_peer_fetch_failures_total [1-9]`, string(metrics))

		cl.setBucketDown(false)
		cl.awaitComplete()
		require.Equal(w.t, before, cl.record())
	})
}

// The querier dies before it has gossiped a deletion. Its next process has read no manifest when the outage begins.
func TestDeletionIsKnownWithoutBucket(t *testing.T) {
	simulate(t, func(w *world) {
		cl, _, _, _ := w.threeZones()
		querier := cl.addStateless("querier", "store-gateway")
		cl.start(querier)
		time.Sleep(2 * time.Minute)
		cl.sendTo(nil, nil)
		time.Sleep(5 * time.Second)
		cl.partition([]*member{querier}, gossipPort)
		require.NoError(w.t, querier.running().post(deleteSeries+"m"))
		for _, m := range cl.members[:3] {
			m.bucketDown.Store(true)
		}
		querier.kill()
		cl.healNetwork()
		cl.start(querier)

		cl.setBucketDown(true)
		for _, wantWarnings := range []int{1, 0} {
			result, warnings, err := querier.running().query("m", time.Minute)
			require.NoError(w.t, err)
			require.LessOrEqual(w.t, len(warnings), wantWarnings)
			require.True(w.t, len(result) == 0 || len(warnings) > 0, "deleted samples are shown without a warning")
			time.Sleep(5 * time.Second)
		}
	})
}

// The uploads for one change must serve all ingesters that restart together.
func TestZoneOfManyIngestersLosesPower(t *testing.T) {
	const perZone = 10
	simulate(t, func(w *world) {
		cl := w.newCluster(unsharded)
		var zoneA []*member
		for range perZone {
			for _, zone := range zones {
				cl.addMember(zone, zone, "ingester")
			}
			zoneA = append(zoneA, cl.members[len(cl.members)-len(zones)])
		}
		cl.addStateless("distributor", "querier", "store-gateway")
		cl.start(cl.members...)
		w.t.Logf("%d ingesters were ready after %s", perZone*len(zones), time.Since(w.began))
		cl.awaitHealthy()

		cl.strict.Store(true)
		for _, m := range zoneA {
			m.cutPower()
		}
		began, epoch := time.Now(), cl.record().Epoch
		cl.start(zoneA...)
		cl.awaitHealthy()
		w.t.Logf("the zone settled after %s and %d epochs", time.Since(began), cl.record().Epoch-epoch)
		require.Less(w.t, time.Since(began), 30*time.Second)
		require.LessOrEqual(w.t, strings.Count(cl.members[1].running().logged(), "uploading all samples"), 3)
	})
}
