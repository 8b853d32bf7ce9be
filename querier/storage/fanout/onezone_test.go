package fanout

import (
	"fmt"
	"math"
	"testing"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier/storage/tiered"
)

func (n *node) life() uint64 { return xxhash.Sum64String(fmt.Sprint(n.m.ID, " ", n.m.Epoch)) }

// sums returns nil unless the cluster reports sums.
func (n *node) sums() *ingesterapi.SampleSums {
	if !n.w.reportsSums {
		return nil
	}
	sums := &ingesterapi.SampleSums{From: math.MinInt64}
	for k, v := range n.data {
		sums.Intervals = append(sums.Intervals, ingesterapi.IntervalSum{
			Interval: ingesterapi.StoredInterval(k.t), Sum: xxhash.Sum64(fmt.Append(nil, k, v)),
		})
	}
	return sums
}

// completePlan returns the plan of ingesters that have never deleted samples.
func (w *cluster) completePlan() recentPlan {
	plan := recentPlan{held: ingesterapi.Coverage{Floor: math.MinInt64}, knownFrom: math.MaxInt64}
	if w.reportsSums {
		plan.knownFrom = math.MinInt64
	}
	return plan
}

// withSums is like withReplicas, for ingesters that report sums.
func withSums(t *testing.T, test func(t *testing.T, w *cluster)) {
	t.Helper()
	withReplicas(t, func(t *testing.T, w *cluster) {
		w.reportsSums = true
		test(t, w)
	})
}

// openLastHour opens a session that ends with the test.
func (w *cluster) openLastHour(view ingesterapi.PinnedManifest) storage.ChunkQuerier {
	now := time.Now().UnixMilli()
	q, _, err := w.fanout.ChunkQuerier(w.t.Context(), tenantID, view, now-time.Hour.Milliseconds(), now)
	require.NoError(w.t, err)
	w.t.Cleanup(func() { require.NoError(w.t, q.Close()) })
	return q
}

// countSamples returns the number of samples of a Select.
func (w *cluster) countSamples(q storage.ChunkQuerier, hints *storage.SelectHints) (n int) {
	set := q.Select(w.t.Context(), false, hints)
	for set.Next() {
		for it := set.At().Iterator(nil); it.Next(); {
			n += it.At().Chunk.NumSamples()
		}
	}
	require.NoError(w.t, set.Err())
	return n
}

// callsOutside returns the number of calls to all other zones.
func (w *cluster) callsOutside(zone string) (calls int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, n := range w.nodes {
		if n.m.Zone != zone {
			calls += n.calls
		}
	}
	return calls
}

// missWrite acknowledges a sample that the querier's zone lacks.
func (w *cluster) missWrite() key {
	time.Sleep(time.Millisecond)
	w.mu.Lock()
	defer w.mu.Unlock()
	k := key{0, time.Now().UnixMilli()}
	w.write(k, 1, func(n *node) bool { return n.m.Zone == "zone-a" })
	return k
}

func TestOneProofServesAllSelectors(t *testing.T) {
	withSums(t, func(t *testing.T, w *cluster) {
		for session := 1; session <= 2; session++ { // The second session has a recent plan.
			q := w.openLastHour(ingesterapi.PinnedManifest{})
			for range 3 {
				require.Equal(t, len(w.acked), w.countSamples(q, nil))
			}
			require.Equal(t, 3*session, w.digestReads(digestProven))
			require.Equal(t, 2*session, w.callsOutside("zone-a"), "one Plan call for each ingester of one zone")
		}
	})
}

func TestMissedWriteAffectsOnlyItsTimeRange(t *testing.T) {
	withSums(t, func(t *testing.T, w *cluster) {
		w.missWrite()
		time.Sleep(10 * time.Minute)
		w.writeSeries(4)

		q, now := w.openLastHour(ingesterapi.PinnedManifest{}), time.Now().UnixMilli()
		require.Equal(t, len(w.acked), w.countSamples(q, nil))
		require.Zero(t, w.digestReads(digestProven))
		w.countSamples(q, &storage.SelectHints{Start: now - 60_000, End: now})
		require.Equal(t, 1, w.digestReads(digestProven))
	})
}

func TestProofWaitsForWriteInFlight(t *testing.T) {
	withSums(t, func(t *testing.T, w *cluster) {
		k := w.missWrite()
		q := w.openLastHour(ingesterapi.PinnedManifest{})
		w.mu.Lock()
		w.write(k, 1, func(*node) bool { return false })
		w.mu.Unlock()
		w.missWrite() // The zones are never equal at the same time.

		require.Equal(t, len(w.acked)-1, w.countSamples(q, nil))
		require.Equal(t, 1, w.digestReads(digestProven))
	})
}

func TestFailedProofsPause(t *testing.T) {
	withSums(t, func(t *testing.T, w *cluster) {
		w.missWrite()
		rounds := func() int {
			q := w.openLastHour(ingesterapi.PinnedManifest{})
			require.Equal(t, len(w.acked), w.countSamples(q, nil))
			return len(q.(*session).proof.rounds)
		}
		require.Equal(t, []int{maxProofRounds, maxProofRounds, 0}, []int{rounds(), rounds(), rounds()})
		time.Sleep(proofPause)
		require.Equal(t, maxProofRounds, rounds())
	})
}

func TestSelectReadsQuorumIfProvenZoneFails(t *testing.T) {
	for name, fail := range map[string]func(n *node){
		"unreachable": func(n *node) { n.fault = refuses },
		"reopened without its unsynced samples": func(n *node) {
			n.m.Epoch++
			clear(n.data)
		},
		"deleted its blocks": func(n *node) { n.fault = deletes },
	} {
		withSums(t, func(t *testing.T, w *cluster) {
			q := w.openLastHour(ingesterapi.PinnedManifest{})
			w.mu.Lock()
			fail(w.member("a1"))
			w.mu.Unlock()
			require.Equal(t, len(w.acked), w.countSamples(q, nil), name)
			require.Zero(t, w.digestReads(digestProven), name)
		})
	}
}

func TestDeletionsPreventAProof(t *testing.T) {
	withSums(t, func(t *testing.T, w *cluster) {
		w.countSamples(w.openLastHour(ingesterapi.PinnedManifest{Deletions: "[]"}), nil)
		require.Equal(t, 1, w.digestReads(digestMatch))
	})
}

func TestProofUsesOnlyThePlannedZones(t *testing.T) {
	withSums(t, func(t *testing.T, w *cluster) {
		w.missWrite()
		now := time.Now().UnixMilli()
		q, _, err := w.fanout.ReplicaQuerier(t.Context(), tiered.ReplicaChoice{Zones: []string{"zone-a", "zone-b"}},
			tenantID, ingesterapi.PinnedManifest{}, now-60_000, now)
		require.NoError(t, err)
		defer q.Close()

		// A round without zone b would otherwise suggest that this zone has no samples.
		w.inject(refuses, w.member("b0"))
		w.mu.Lock()
		clear(w.member("a0").data)
		clear(w.member("a1").data)
		w.mu.Unlock()
		require.Equal(t, len(w.acked), w.countSamples(q, nil))
		require.False(t, q.Cacheable())
	})
}
