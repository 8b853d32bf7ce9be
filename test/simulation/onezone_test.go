package simulation

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const provenReads = `duramen_fanout_digest_reads_total{outcome="proven"}`

// requireProofs checks that each running querier reads recent samples from only one zone.
func (c *cluster) requireProofs() {
	c.t.Helper()
	c.awaitComplete()
	for _, p := range processes(c.members, "querier") {
		before := p.metric(c.t, provenReads)
		for range 5 { // A failed proof can pause further attempts for a second.
			time.Sleep(300 * time.Millisecond)
			require.NoError(c.t, c.read(p, (*process).query, 2*time.Minute))
		}
		require.Greater(c.t, p.metric(c.t, provenReads), before, p.name)
	}
}

// TestOneZoneReads makes zone a incomplete in several ways. The proof must return after each.
func TestOneZoneReads(t *testing.T) {
	simulate(t, func(w *world) {
		cl, a, _, c := w.threeZones(unsharded, "-ingester.wal-sync=interval")
		cl.requireProofs()

		for _, fault := range []func(){
			func() { // Zone a misses writes while it keeps its sums.
				cl.partition([]*member{a}, grpcPort)
				time.Sleep(30 * time.Second)
				cl.healNetwork()
			},
			func() { cl.missWrites(a) },
			func() {
				a.cutPower()
				cl.start(a)
			},
			func() { cl.start(cl.add("a")) },
		} {
			fault()
			cl.awaitComplete()
			time.Sleep(deadAfter) // Queries prefer their own zone again.
			cl.awaitComplete()
			cl.idle(7 * time.Minute)
			cl.requireProofs()
		}

		c.kill()
		time.Sleep(deadAfter)
		cl.requireProofs()
	})
}
