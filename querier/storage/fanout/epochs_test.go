package fanout

import (
	"context"
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/record"
	"github.com/duramendb/duramen/tenant"
)

// A querier that gossip does not reach must learn about unknown ingesters from the known ones, and
// query them too.
func TestQuerierDiscoversIngestersMissingFromItsRing(t *testing.T) {
	withCluster(t, 3, 3, 2, func(t *testing.T, w *cluster, began int64) {
		w.gossipOf([]*node{w.member("a0"), w.member("b0"), w.member("c0")})
		w.nextEpoch(w.nodes...)
		w.requireExactWithoutRetry(began)
		require.Equal(t, w.rec.Epoch, w.seen.Epoch())
		require.Equal(t, 1, w.exchanges, "ingesters with the same epoch must cause only one exchange")

		w.nextEpoch()
		w.gossip()
		w.requireExact(began)
		require.Equal(t, 1, w.exchanges, "an older epoch needs no exchange")

		// An ingester that does not respond to the exchange causes a short delay, and its zone is replaced.
		time.Sleep(planLifetime)
		w.nextEpoch(w.member("a0"))
		w.unresponsive = "a0"
		for range 3 {
			require.Less(t, w.requireExact(began), exchangeTimeout)
		}
	})
}

// An ingester that restarts from an older copy of its disk would return less data than it reported
// during planning.
func TestIngesterRestartAfterPlanningCausesRetry(t *testing.T) {
	w := newCluster(t, 1, 3, 3, 1)
	now := time.Now().UnixMilli()
	w.write(key{1, now}, 1, func(*node) bool { return false })
	s, _, err := w.fanout.ChunkQuerier(t.Context(), tenantID, ingesterapi.PinnedManifest{Cut: math.MinInt64}, now, now)
	require.NoError(t, err)
	defer s.Close()
	_, _, err = s.LabelNames(t.Context(), nil)
	require.NoError(t, err)
	for _, n := range w.nodes {
		n.startUnproven(false)
	}
	w.gossip() // as if another query had learned the epoch in the meantime
	_, _, err = s.LabelNames(t.Context(), nil)
	require.ErrorIs(t, err, tiered.ErrRetry)
	require.ErrorIs(t, s.Select(t.Context(), true, nil).Err(), tiered.ErrRetry)
}

// A zone that lost its last unsynced samples is skipped while two other zones respond. Otherwise it
// is used, with a warning.
func TestUnprovenZoneIsLastResort(t *testing.T) {
	w := newCluster(t, 1, 3, 3, 1)
	now := time.Now().UnixMilli()
	w.write(key{1, now}, 1, func(*node) bool { return false })
	b := w.member("b0")
	b.startUnproven(false)
	w.gossip()
	query := func() (zones []string, warnings int, err error) {
		s, _, err := w.fanout.ChunkQuerier(context.Background(), tenantID,
			ingesterapi.PinnedManifest{Cut: math.MinInt64}, now-1000, now)
		if err != nil {
			return nil, 0, err
		}
		defer s.Close()
		_, found, err := s.LabelNames(t.Context(), nil)
		return s.(*session).zones, len(found), err
	}
	zones, warnings, err := query()
	require.NoError(t, err)
	require.Equal(t, []string{"zone-a", "zone-c"}, zones)
	require.Zero(t, warnings)

	w.member("c0").fault = refuses
	zones, warnings, err = query()
	require.NoError(t, err)
	require.Equal(t, []string{"zone-a", "zone-b"}, zones)
	require.Equal(t, 1, warnings)

	w.nextEpoch().Abandon(b.disk(), now) // the whole disk was lost
	w.gossip()
	_, _, err = query()
	require.Equal(t, errkind.Unavailable, errkind.Of(err))
	require.Equal(t, ring.Active, b.m.State)
}

// requireWarning checks that a query returns all samples, but with a warning.
func (w *cluster) requireWarning(mint int64, text string) {
	w.t.Helper()
	got, err := w.queryOnce(tenant.WithID(w.t.Context(), tenantID), mint, mint+10_000, false)
	require.ErrorIs(w.t, err, errGap)
	require.ErrorContains(w.t, err, text)
	w.check(got, mint, mint+10_000, "with a warning")
}

func TestOutdatedCopyOfDiskDoesNotCount(t *testing.T) {
	withCluster(t, 3, 3, 1, func(t *testing.T, w *cluster, began int64) {
		a := w.member("a0")
		backup := a.held
		a.startUnproven(false)
		w.settle()
		w.gossip()
		a.held = backup
		w.setFault("b0", refuses)
		_, _, err := w.fanout.ChunkQuerier(t.Context(), tenantID, ingesterapi.PinnedManifest{}, began, began)
		require.ErrorContains(t, err, errOtherGeneration.Error())
	})
}

func TestOnlyConfirmedZonesMayReportNewerEpoch(t *testing.T) {
	withCluster(t, 3, 3, 1, func(t *testing.T, w *cluster, began int64) {
		s, _, err := w.fanout.ChunkQuerier(t.Context(), tenantID, ingesterapi.PinnedManifest{}, began, began)
		require.NoError(t, err)
		defer s.Close()
		w.nextEpoch(w.nodes...)
		_, _, err = s.LabelNames(t.Context(), nil)
		require.NoError(t, err)

		w.setFault("a0", refuses)
		_, _, err = s.LabelNames(t.Context(), nil)
		require.ErrorIs(t, err, tiered.ErrRetry, "the third zone took no part in the plan")
	})
}

func TestOnlyQueriesOverLostRangeWarn(t *testing.T) {
	withCluster(t, 3, 3, 1, func(_ *testing.T, w *cluster, began int64) {
		w.nextEpoch(w.nodes...).Lost = record.Range{Start: math.MinInt64, End: began + 1}
		for range 2 { // The second round uses a recent plan.
			w.requireWarning(began, "too many ingesters have lost data")
			w.requireExact(began + 1)
		}
	})
}

// One zone has all samples of its epoch, but may not know of a later join.
func TestFactorTwoWarnsIfOneZoneIsDown(t *testing.T) {
	withCluster(t, 2, 2, 1, func(_ *testing.T, w *cluster, began int64) {
		w.requireExact(began)
		w.setFault("b0", refuses)
		for range 2 { // Only the first query uses a recent plan.
			w.requireWarning(began, "too few zones are available")
		}
	})
}

// changingRings starts another epoch after each exchange, until the record reaches lastEpoch.
type changingRings struct {
	*cluster
	lastEpoch uint64
}

func (r changingRings) Exchange(ctx context.Context, m ring.Member) error {
	err := r.cluster.Exchange(ctx, m)
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.rec.Epoch < r.lastEpoch {
		r.nextEpoch(r.nodes...)
	}
	return err
}

func TestPlanSurvivesThirtyJoins(t *testing.T) {
	withCluster(t, 3, 3, 1, func(t *testing.T, w *cluster, began int64) {
		w.fanout.rings = changingRings{w, w.rec.Epoch + 30}
		w.nextEpoch(w.nodes...)
		s, _, err := w.fanout.ChunkQuerier(t.Context(), tenantID, ingesterapi.PinnedManifest{}, began, began)
		require.NoError(t, err)
		require.NoError(t, s.Close())
		require.Equal(t, 30, w.exchanges)
	})
}

// Only a failed ingester may use up the few retries that protect overloaded ingesters.
func TestChangeAfterPlanningIsNoFailure(t *testing.T) {
	for name, c := range map[string]struct {
		other    func(w *cluster, floor int64)
		failures int
	}{
		"two floors":        {other: func(w *cluster, floor int64) { w.member("b0").held.Floor = floor }},
		"floor and epoch":   {other: func(w *cluster, _ int64) { w.nextEpoch(w.nodes...) }},
		"failed spare zone": {other: func(w *cluster, _ int64) { w.setFault("c0", refuses) }},
		"floor and failure": {other: func(w *cluster, _ int64) { w.setFault("b0", refuses) }, failures: 1},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 3, 3, 1, func(t *testing.T, w *cluster, began int64) {
				planned := tiered.ReplicaChoice{Zones: []string{"zone-a", "zone-b"}}
				s, _, err := w.fanout.ReplicaQuerier(t.Context(), planned, tenantID, ingesterapi.PinnedManifest{},
					began, began)
				require.NoError(t, err)
				defer s.Close()
				w.member("a0").held.Floor = began + 1
				c.other(w, began+1)

				_, _, err = s.LabelNames(t.Context(), nil)
				require.ErrorIs(t, err, tiered.ErrRetry)
				restarts, err := tiered.Restarts{}.Next(err)
				require.NoError(t, err)
				require.Equal(t, tiered.Restarts{Total: 1, Transient: c.failures}, restarts)
			})
		})
	}
}
