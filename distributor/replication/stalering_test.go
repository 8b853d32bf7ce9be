package replication

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/ring/record"
	"github.com/duramendb/duramen/test/faketime"
)

// The fence moves no series. The replica that has accepted the old epoch must not count for the new epoch.
func TestFenceRepeatsWholeWriteWithNewEpoch(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1, "a", "b", "c")
		r := newTestReplicator(t, c, testConfig())
		accepted := map[string][]uint64{}
		for id, p := range c.peers {
			p.serve = func(_ context.Context, b *ingesterapi.Batch, done func(*ingesterapi.PushResult, error)) {
				if id != "ing-a-0" && b.RecordEpoch < 2 {
					done(nil, errkind.New(errkind.Unavailable, "the record is out of date"))
					return
				}
				accepted[id] = append(accepted[id], b.RecordEpoch)
				done(p.push(b))
			}
		}
		go func() {
			select {
			case <-r.StaleRing():
				c.rebuildRing(func(rec *record.Record) { rec.Fence = rec.Epoch })
			case <-t.Context().Done():
			}
		}()

		var res ingesterapi.PushResult
		c.store(r, batch(0, 5, 1), &res)
		require.Equal(t, 5, res.Floats)
		require.Equal(t, map[string][]uint64{"ing-a-0": {1, 2}, "ing-b-0": {2}, "ing-c-0": {2}}, accepted)
	})
}

func TestRaisedFactorAddsReplicasToCachedSeries(t *testing.T) {
	c := newCluster(t, 1, 2, "a", "b", "c")
	r := newTestReplicator(t, c, testConfig())
	var res ingesterapi.PushResult
	c.store(r, batch(0, 50, 1), &res)

	c.rebuildRing(func(rec *record.Record) { require.NoError(t, rec.ChangeFactor(3)) })
	b := batch(0, 50, 2)
	byRefs(b, &res)
	c.store(r, b, &res)
	for i := range 50 {
		require.Equal(t, 1, c.holders(series(i), 1))
		require.Equal(t, 3, c.holders(series(i), 2))
	}
	c.requireNoMisroutedSamples()
}
