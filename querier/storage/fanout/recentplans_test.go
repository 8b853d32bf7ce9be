package fanout

import (
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/tenant"
)

// callsDuring returns the number of calls that all ingesters receive while f runs.
func (w *cluster) callsDuring(f func()) int {
	total := func() (calls int) {
		w.mu.Lock()
		defer w.mu.Unlock()
		for _, n := range w.nodes {
			calls += n.calls
		}
		return calls
	}
	before := total()
	f()
	return total() - before
}

func TestRecentPlanReplacesPlanCalls(t *testing.T) {
	withCluster(t, 3, 3, 1, func(t *testing.T, w *cluster, began int64) {
		recent := func() { w.requireExact(began) }
		require.Equal(t, 4, w.callsDuring(recent))
		w.write(key{7, began + 5000}, 1, func(n *node) bool { return n.m.ID == "a0" })
		// Zone a lacks the sample, so the Select needs a second round with one call.
		require.Equal(t, 3, w.callsDuring(recent), "the query must read the new sample without a Plan call")
		w.write(key{7, began + 5000}, 1, func(*node) bool { return false })
		require.Equal(t, 4, w.callsDuring(func() {
			_, err := w.query(began-24*time.Hour.Milliseconds(), began, false)
			require.NoError(t, err)
		}), "a range before the cut needs a plan")
		require.Equal(t, 2, w.callsDuring(func() {
			_, _, err := w.fanout.ReplicaQuerier(t.Context(), tiered.ReplicaChoice{Stable: true}, tenantID,
				ingesterapi.PinnedManifest{}, began, began)
			require.NoError(t, err)
		}), "the result cache needs current commit counts")

		time.Sleep(planLifetime)
		require.Equal(t, 4, w.callsDuring(recent))
	})
}

// The ingesters that the querier knows do not have all samples, but their epoch reveals that.
func TestRecentPlanDoesNotHideNewIngesters(t *testing.T) {
	withCluster(t, 3, 3, 2, func(t *testing.T, w *cluster, began int64) {
		w.gossipOf([]*node{w.member("a0"), w.member("b0"), w.member("c0")})
		_, err := w.query(began, began, false)
		require.NoError(t, err)
		_, ok := w.fanout.plans.get(tenantID, w.seen.Epoch())
		require.True(t, ok)

		w.nextEpoch(w.nodes...)
		w.requireExactWithoutRetry(began)
	})
}

// requireExactWithoutRetry reads like a streamed remote read, which cannot repeat a query.
func (w *cluster) requireExactWithoutRetry(mint int64) {
	w.t.Helper()
	got, err := w.queryOnce(tenant.WithID(w.t.Context(), tenantID), mint, mint+10_000, true)
	require.NoError(w.t, err)
	w.check(got, mint, mint+10_000, "without a retry")
}

func TestUnplannedQueryWaitsForQuorum(t *testing.T) {
	withCluster(t, 3, 3, 1, func(_ *testing.T, w *cluster, began int64) {
		w.requireExact(began)
		w.setFault("a0", refuses)
		w.setFault("b0", refuses)
		time.AfterFunc(w.fanout.QuorumWait/2, func() { w.setFault("b0", healthy) })
		w.requireExactWithoutRetry(began)
	})
}

func TestRecentPlanIsNotUsedWithUnprovenZones(t *testing.T) {
	withCluster(t, 3, 3, 1, func(t *testing.T, w *cluster, began int64) {
		w.requireExact(began)
		for _, n := range w.nodes[:2] {
			n.startUnproven(false)
		}
		w.gossip()
		for i := range 2 {
			w.requireWarning(began, "may have lost samples")
			require.InDelta(t, i+1, testutil.ToFloat64(w.fanout.metrics.noQuorum), 0, "only one Plan attempt fails")
		}
	})
}

// The remaining ingesters report complete data. Only the ring's floor shows that the query needs
// the bucket.
func TestLatePlanDoesNotHideDepartedIngesters(t *testing.T) {
	withCluster(t, 3, 3, 2, func(t *testing.T, w *cluster, began int64) {
		w.requireExact(began)
		view := ingesterapi.PinnedManifest{Cut: began}
		s, _, err := w.fanout.ChunkQuerier(t.Context(), tenantID, view, began, began+10_000)
		require.NoError(t, err)
		defer s.Close()
		require.Nil(t, s.(*session).zones)

		for _, id := range []string{"a1", "b1", "c1"} {
			w.member(id).leave()
		}
		w.gossip()
		for range 2 {
			require.ErrorIs(t, s.Select(t.Context(), true, nil).Err(), tiered.ErrRetry)
		}
		w.requireExact(began)
	})
}

func TestRecentPlanDoesNotHideDeletedLocalBlocks(t *testing.T) {
	withCluster(t, 3, 3, 1, func(_ *testing.T, w *cluster, began int64) {
		w.requireExact(began)
		for _, n := range w.nodes {
			n.ship(began + 1000)
			n.deleteLocal(began + 1000)
		}
		w.requireExact(began)
	})
}

func TestUnplannedQueryIsHedged(t *testing.T) {
	withCluster(t, 3, 3, 1, func(t *testing.T, w *cluster, began int64) {
		w.requireExact(began)
		w.setFault("a0", hangs)
		require.LessOrEqual(t, w.requireExact(began), hedgeAfter+10*time.Millisecond)
	})
}

// Hedging every expensive query would add load to ingesters that are already busy.
func TestOnlyTheFirstSlowSelectIsHedged(t *testing.T) {
	withCluster(t, 3, 3, 1, func(t *testing.T, w *cluster, began int64) {
		w.requireExact(began)
		w.setFault("a0", slow)
		w.requireExact(began)
		require.Greater(t, w.requireExact(began), time.Second)
		require.InDelta(t, 1, testutil.ToFloat64(w.fanout.metrics.hedges), 0)
	})
}

func TestOnlyIngesterFailuresSuspendPlansOfOtherTenants(t *testing.T) {
	for cause, wantOther := range map[fault]bool{slow: true, overloaded: true, refuses: false} {
		withCluster(t, 3, 3, 1, func(t *testing.T, w *cluster, began int64) {
			w.requireExact(began)
			w.setFault("a0", cause)
			w.setFault("b0", cause)
			_, err := w.query(began, began, false)
			require.Equal(t, cause == slow, err == nil, err)

			for id, want := range map[string]bool{tenantID: false, "other": wantOther} {
				w.fanout.plans.add(id, w.seen.Epoch(), recentPlan{})
				_, usable := w.fanout.plans.get(id, w.seen.Epoch())
				require.Equal(t, want, usable, "fault %d, tenant %s", cause, id)
			}
			time.Sleep(avoidDuration)
			w.fanout.plans.add(tenantID, w.seen.Epoch(), recentPlan{})
			_, usable := w.fanout.plans.get(tenantID, w.seen.Epoch())
			require.True(t, usable, "the suspension must expire")
		})
	}
}

func TestSelectIsSkippedIfNoIngesterHasSamples(t *testing.T) {
	withCluster(t, 3, 3, 1, func(t *testing.T, w *cluster, began int64) {
		for _, n := range w.nodes {
			n.ship(began + 10_000)
		}
		time.Sleep(24 * time.Hour) // Move the cut past the samples.
		w.gossip()
		w.known = w.newest
		query := func() { w.requireExact(began) }
		require.Equal(t, 2, w.callsDuring(query), "only the Plan calls are needed")

		w.write(key{7, began + 5000}, 1, func(n *node) bool { return n.m.ID == "a0" })
		// The fifth call reads the partition in which the digests differ.
		require.Equal(t, 5, w.callsDuring(query), "one ingester of the quorum has a new sample")
	})
}

// The time that it takes to detect silent ingesters must not use up the wait for their return.
func TestQueryWaitsForQuorumAfterSilence(t *testing.T) {
	withCluster(t, 3, 3, 1, func(_ *testing.T, w *cluster, began int64) {
		for _, id := range []string{"a0", "b0"} {
			w.setFault(id, hangs)
			time.AfterFunc(silenceTimeout, func() { w.setFault(id, refuses) }) // until the client has reconnected
		}
		time.AfterFunc(silenceTimeout+w.fanout.QuorumWait/2, func() { w.setFault("b0", healthy) })
		w.requireExactWithoutRetry(began)
	})
}
