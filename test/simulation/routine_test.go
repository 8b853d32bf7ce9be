package simulation

import (
	"testing"
	"time"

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

// Queries may warn here, because a restarted querier has no manifest.
func TestWritesContinueInRestartsWithoutBucket(t *testing.T) {
	simulate(t, func(w *world) {
		cl, _, _, _ := w.threeZones()
		cl.sendTo(cl.members, nil)
		cl.strict.Store(true)
		before := cl.record()
		cl.setBucketDown(true)
		for _, m := range cl.members {
			m.stop()
			cl.start(m)
			time.Sleep(10 * time.Second)
			_ = cl.readAll()
		}
		cl.setBucketDown(false)
		cl.awaitComplete()
		require.Equal(w.t, before, cl.record())
	})
}

// The querier keeps running, so it knows the tenant's deletions and lost ranges.
func TestRecentQueriesContinueInRestartsWithoutBucket(t *testing.T) {
	simulate(t, func(w *world) {
		cl, a, b, c := w.threeZones()
		querier := cl.addStateless("querier", "store-gateway")
		cl.start(querier)
		cl.awaitComplete()
		time.Sleep(2 * time.Minute) // Queries read the time before a disk's first start from the bucket.
		cl.sendTo(cl.members, nil)
		cl.strict.Store(true)
		cl.setBucketDown(true)
		for _, m := range []*member{a, b, c} {
			m.stop()
			require.NoError(w.t, cl.read(querier.running(), (*process).query, time.Minute))
			cl.start(m)
			require.NoError(w.t, cl.read(querier.running(), (*process).query, time.Minute))
		}
	})
}
