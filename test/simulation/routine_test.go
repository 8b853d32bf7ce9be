package simulation

import (
	"testing"
	"time"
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
		cl.restartInTurn((*member).stop)
		cl.restartInTurn((*member).kill)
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
		cl.setBucketDown(true)
		for _, m := range cl.members {
			m.stop()
			cl.start(m)
			time.Sleep(10 * time.Second)
			_ = cl.readAll()
		}
		cl.setBucketDown(false)
		cl.awaitComplete()
	})
}
