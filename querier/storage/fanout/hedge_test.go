package fanout

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/test/faketime"
)

// withCluster runs f against a simulated cluster that already holds some samples. each is the
// number of ingesters per zone.
func withCluster(t *testing.T, rf, zones, each int, f func(t *testing.T, w *cluster, began int64)) {
	t.Helper()
	faketime.Test(t, func(t *testing.T) {
		w := newCluster(t, 1, rf, zones, each)
		began := time.Now().UnixMilli()
		for i := range 30 {
			k := key{i % 6, began + int64(i)*100}
			w.write(k, float64(k.t), func(*node) bool { return false })
		}
		time.Sleep(10 * time.Second)
		w.gossip()
		f(t, w, began)
		w.end()
	})
}

// requireExact queries all samples, checks the result, and returns the duration of the query.
func (w *cluster) requireExact(began int64) time.Duration {
	w.t.Helper()
	at := time.Now()
	got, err := w.query(began, began+10_000, false)
	require.NoError(w.t, err)
	w.check(got, began, began+10_000, "after the fault")
	return time.Since(at)
}

func (w *cluster) setFault(id string, f fault) {
	w.mu.Lock()
	defer w.mu.Unlock()
	n := w.member(id)
	n.fault, n.since = f, time.Now()
}

func TestHungMemberCostsAtMostTheHedge(t *testing.T) {
	withCluster(t, 3, 3, 2, func(t *testing.T, w *cluster, began int64) {
		w.setFault("a0", hangs)
		require.LessOrEqual(t, w.requireExact(began), hedgeAfter+10*time.Millisecond)
		require.InDelta(t, 1, testutil.ToFloat64(w.fanout.metrics.hedges), 0)
		for range 100 {
			require.LessOrEqual(t, w.requireExact(began), 10*time.Millisecond, "the hanging ingester must be avoided")
			time.Sleep(100 * time.Millisecond)
		}

		w.setFault("a0", healthy)
		time.Sleep(avoidDuration)
		calls := w.member("a0").calls
		w.requireExact(began)
		require.Equal(t, calls+2, w.member("a0").calls, "the local zone must be preferred again")
	})
}

// Chunks of the in-process ingester are read lazily. If they are corrupt, the query must use the
// replicas in other zones.
func TestCorruptLocalChunksAreReadFromOtherZones(t *testing.T) {
	withCluster(t, 3, 3, 1, func(t *testing.T, w *cluster, began int64) {
		w.member("a0").chunkErr = errors.New("checksum differs")
		w.requireExact(began)
		calls := w.member("a0").calls
		w.requireExact(began)
		require.Equal(t, calls, w.member("a0").calls, "the corrupt ingester must be avoided")
	})
}

func TestRefusedConnectionFailsOverImmediately(t *testing.T) {
	withCluster(t, 3, 3, 2, func(t *testing.T, w *cluster, began int64) {
		w.setFault("a1", refuses)
		require.LessOrEqual(t, w.requireExact(began), 10*time.Millisecond)
		require.InDelta(t, 1, testutil.ToFloat64(w.fanout.metrics.failovers), 0)
		require.Zero(t, testutil.ToFloat64(w.fanout.metrics.hedges))
	})
}

// A request after planning may take long, but an unresponsive ingester must still be detected and
// replaced.
func TestIngesterHangingAfterPlanningIsReplaced(t *testing.T) {
	withCluster(t, 3, 3, 1, func(t *testing.T, w *cluster, began int64) {
		sq, err := w.querier.Queryable().Querier(began, began+10_000)
		require.NoError(t, err)
		ctx := withTenant(t)
		_, _, err = sq.LabelNames(ctx, nil)
		require.NoError(t, err)
		w.setFault("a0", hangs)
		at := time.Now()
		_, _, err = sq.LabelNames(ctx, nil)
		require.NoError(t, err)
		require.LessOrEqual(t, time.Since(at), silenceTimeout+10*time.Millisecond)
		require.NoError(t, sq.Close())
	})
}

// An ingester that still serves lightweight requests is only busy, so its slow Select is not
// hedged.
func TestSlowSelectIsNotHedged(t *testing.T) {
	withCluster(t, 3, 3, 1, func(t *testing.T, w *cluster, began int64) {
		w.setFault("a0", slow)
		require.Greater(t, w.requireExact(began), time.Second)
		require.Zero(t, testutil.ToFloat64(w.fanout.metrics.hedges))
	})
}

func TestLoadIsSpreadOverTheOtherZones(t *testing.T) {
	withCluster(t, 3, 3, 1, func(t *testing.T, w *cluster, began int64) {
		for range 100 {
			w.requireExact(began)
		}
		a, b, c := w.member("a0").calls, w.member("b0").calls, w.member("c0").calls
		require.Equal(t, 101, a, "one Plan call and one Select call per query")
		require.InDelta(t, 50, b, 5)
		require.InDelta(t, 50, c, 5)
	})
}

func TestNoQuorumErrorListsMissingZones(t *testing.T) {
	withCluster(t, 3, 3, 2, func(t *testing.T, w *cluster, began int64) {
		w.setFault("a1", refuses)
		w.setFault("c0", corrupt)
		at := time.Now()
		_, err := w.query(began, began+10_000, false)
		require.Equal(t, errkind.Unavailable, errkind.Of(err))
		require.Equal(t, 2*time.Second, errkind.RetryAfter(err))
		require.InDelta(t, 2, time.Since(at).Seconds(), 0.2)
		for _, part := range []string{
			"no quorum of ingesters: 2 of 3 zones are missing (at most 1 allowed)",
			"zone zone-a: ingester a1 (a1:1): ingester is unreachable",
			"zone zone-c: ingester c0 (c0:1): local block of c0 cannot be read",
		} {
			require.ErrorContains(t, err, part)
		}
		require.NotErrorIs(t, err, context.DeadlineExceeded)
	})
}

// With a replication factor of 3 and only two zones, the third zone counts as missing, and the
// error reports that.
func TestAbsentZoneCountsAsMissing(t *testing.T) {
	withCluster(t, 3, 2, 1, func(t *testing.T, w *cluster, began int64) {
		w.requireExact(began)
		w.setFault("b0", refuses)
		_, err := w.query(began, began+10_000, false)
		require.ErrorContains(t, err, "2 of 3 zones are missing (at most 1 allowed); zone zone-b: ingester b0")
		require.ErrorContains(t, err, "the ring has ingesters in 2 zones with a replication factor of 3")
	})
}

// One ingester at its read limit must not fail a query. If no other zone is left, the client
// receives a retry delay.
func TestOverloadedIngesterIsReplaced(t *testing.T) {
	withCluster(t, 3, 3, 1, func(t *testing.T, w *cluster, began int64) {
		w.setFault("a0", overloaded)
		require.Less(t, w.requireExact(began), hedgeAfter)

		w.setFault("b0", overloaded)
		_, err := w.query(began, began+10_000, false)
		require.Equal(t, errkind.Limited, errkind.Of(err))
		require.Equal(t, 2*time.Second, errkind.RetryAfter(err))
		for _, id := range []string{"a0", "b0"} {
			require.ErrorContains(t, err, "ingester "+id+" ("+id+":1): 10 reads are in progress")
		}

		w.setFault("b0", refuses)
		_, err = w.query(began, began+10_000, false)
		require.Equal(t, errkind.Unavailable, errkind.Of(err),
			"an unreachable zone must take precedence over an overloaded zone")
	})
}

// During a rolling restart, two zones can be briefly unavailable at the same time.
func TestQueryWaitsForIngestersToRecover(t *testing.T) {
	withCluster(t, 3, 3, 1, func(t *testing.T, w *cluster, began int64) {
		w.setFault("a0", refuses)
		w.setFault("b0", refuses)
		go func() {
			time.Sleep(1500 * time.Millisecond)
			w.setFault("b0", healthy)
		}()
		require.InDelta(t, 1.6, w.requireExact(began).Seconds(), 0.15)
	})
}

func TestAllIngestersMustRespondWithoutReplication(t *testing.T) {
	withCluster(t, 1, 2, 2, func(t *testing.T, w *cluster, began int64) {
		w.requireExact(began)
		w.setFault("b1", refuses)
		_, err := w.query(began, began+10_000, false)
		require.ErrorContains(t, err,
			"no quorum of ingesters: 1 of 2 zones is missing (none allowed); zone zone-b: ingester b1")
	})
}

// New ingesters that cannot reach the membership record stay JOINING. They respond to queries, but have
// none of the cluster's samples.
func TestNewIngestersAloneAreNoQuorum(t *testing.T) {
	withCluster(t, 3, 3, 1, func(t *testing.T, w *cluster, began int64) {
		for _, n := range w.nodes {
			n.m.State, n.data = ring.Joining, samples{}
		}
		w.rec = nil
		w.gossip()
		_, err := w.query(began, began+10_000, false)
		require.ErrorContains(t, err, "no quorum of ingesters: "+w.seen.Record().CheckOpen().Error())
		require.Equal(t, errkind.Unavailable, errkind.Of(err))
	})
}

func TestThreeOfFourZonesAreQueried(t *testing.T) {
	withCluster(t, 3, 4, 1, func(t *testing.T, w *cluster, began int64) {
		w.requireExact(began)
		queried := 0
		for _, n := range w.nodes {
			if n.calls > 0 {
				queried++
			}
		}
		require.Equal(t, 3, queried)
	})
}

// A querier that has just started may know only a part of the ring.
func TestZonesUnknownToQuerierCountAsMissing(t *testing.T) {
	withCluster(t, 3, 3, 1, func(t *testing.T, w *cluster, began int64) {
		w.gossipOf(w.nodes[:2])
		w.requireExact(began)
		w.gossipOf(w.nodes[:1])
		_, err := w.query(began, began+10_000, false)
		require.ErrorContains(t, err, "the ring has ingesters in 1 zone with a replication factor of 3")
		w.gossipOf(nil)
		_, err = w.query(began, began+10_000, false)
		require.Equal(t, errkind.Unavailable, errkind.Of(err))
	})
}

// The samples of the lost disk must be read from the other two zones.
func TestZoneWithLostDiskCountsAsMissing(t *testing.T) {
	withCluster(t, 3, 3, 1, func(t *testing.T, w *cluster, began int64) {
		w.member("a0").loseDisk()
		w.gossip()
		calls := w.member("a0").calls
		w.requireExact(began)
		require.Equal(t, calls, w.member("a0").calls)
		w.setFault("b0", refuses)
		_, err := w.query(began, began+10_000, false)
		require.ErrorIs(t, err, errGap)
		require.ErrorContains(t, err, "zone zone-a: a0 may have lost samples")
		w.settle()
		w.requireExact(began)
	})
}

// The blocks of an ingester that just left are only in the bucket, and the remaining ingesters do
// not report them.
func TestQueryAfterIngesterLeftRequiresFreshManifest(t *testing.T) {
	withCluster(t, 1, 1, 2, func(t *testing.T, w *cluster, began int64) {
		w.requireExact(began)
		w.requireExact(0) // read from the bucket, so that the querier loads the manifest
		w.mu.Lock()
		w.member("a0").leave()
		w.mu.Unlock()
		_, err := w.query(began, began+10_000, false)
		require.ErrorContains(t, err, "ingester a0", "the querier's ring does not show the departure yet")
		w.gossip()
		w.bucketDown = true
		_, err = w.query(began, began+10_000, false)
		require.ErrorContains(t, err, "bucket in Hamburg")
		_, err = w.query(began, began+10_000, false)
		require.ErrorContains(t, err, "bucket in Hamburg", "an older manifest must not be used")
		w.bucketDown = false
		w.requireExact(began)
	})
}
