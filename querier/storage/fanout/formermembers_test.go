package fanout

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/test/faketime"
)

// drainFormerMembers makes the ingesters outside a shard of three upload and delete all their samples.
func (w *cluster) drainFormerMembers() (former []*node) {
	w.mu.Lock()
	defer w.mu.Unlock()
	shard := w.Ring().Shard(tenantID, 3)
	for _, n := range w.nodes {
		if shard != nil && !shard[n.m.ID] && !n.gone {
			n.ship(math.MaxInt64)
			n.deleteLocal(math.MaxInt64)
			former = append(former, n)
		}
	}
	return former
}

// updateLists lets the tenant lists of all zones expire, and sends the requests that update them.
func (w *cluster) updateLists() {
	time.Sleep(listRefreshInterval)
	for range 2 { // Together, the requests use all zones.
		_, err := w.fanout.UserStats(w.t.Context(), tenantID)
		require.NoError(w.t, err)
	}
	time.Sleep(time.Second)
}

// newShrunkCluster returns a cluster whose querier last saw samples on the former members of the shard.
func newShrunkCluster(t *testing.T) (_ *cluster, former []*node) {
	w := newShardedCluster(t, 1, 4)
	w.shardSize = 0
	w.writeSeries(8)
	w.updateLists()
	return w, w.drainFormerMembers()
}

func TestEmptyFormerMembersReceiveNoQueries(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w, former := newShrunkCluster(t)
		defer w.end()
		w.updateLists()
		for _, n := range former {
			n.calls, n.listCalls = 0, 0
		}

		// Only the floor of the former members directs the query to their samples in the bucket.
		w.requireRecentSamples()
		w.requireRecentSamples()
		time.Sleep(time.Second)
		for _, n := range former {
			require.Equal(t, n.listCalls, n.calls, n.m.ID)
		}

		w.writeSeries(8) // A distributor still uses the old shard.
		w.requireRecentSamples()
	})
}

func TestEmptyFormerMembersReportTheirDeletedBlocks(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w, former := newShrunkCluster(t)
		defer w.end()
		now := time.Now().UnixMilli()
		_, queried, err := w.fanout.open(t.Context(), tiered.ReplicaChoice{
			Caller: tiered.Caller{Began: time.Now()}, Zones: []string{"zone-a", "zone-b"},
		}, tenantID, ingesterapi.PinnedManifest{}, now, now)
		require.NoError(t, err)
		require.Equal(t, former[0].held.Floor, queried.Floor)

		w.updateLists()
		_, got, err := w.fanout.open(t.Context(), tiered.ReplicaChoice{
			Caller: tiered.Caller{Began: time.Now()}, Zones: []string{"zone-a", "zone-b"},
		}, tenantID, ingesterapi.PinnedManifest{}, now, now)
		require.NoError(t, err)
		require.Equal(t, queried.Floor, got.Floor)
		require.Equal(t, queried.DeletedVersion, got.DeletedVersion)
	})
}

// The result cache assumes that a result includes all samples that the plan has counted.
func TestSelectReadsPlannedIngestersThatAnOlderListMarksAsEmpty(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w, former := newShrunkCluster(t)
		defer w.end()
		queued := tiered.ReplicaChoice{Caller: tiered.Caller{Began: time.Now()}, Stable: true}
		time.Sleep(listRefreshInterval)

		// The lists are read before the write, and arrive after the plan has called the ingesters.
		for _, n := range former {
			n.delay = func() time.Duration { return 100 * time.Millisecond }
			list := w.fanout.listOf(n.m)
			call := list.refreshIfOld(n.m)
			w.fanout.calls.Go(func() { w.fanout.updateList(list, call) })
		}
		w.writeSeries(20)
		now := time.Now().UnixMilli()
		s, _, err := w.fanout.open(t.Context(), queued, tenantID, ingesterapi.PinnedManifest{}, now, now)
		require.NoError(t, err)
		defer s.Close()

		set, series := s.Select(t.Context(), true, nil), 0
		for set.Next() {
			series++
		}
		require.NoError(t, set.Err())
		require.Equal(t, 20, series)
	})
}
