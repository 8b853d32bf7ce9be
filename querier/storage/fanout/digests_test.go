package fanout

import (
	"context"
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/ring"
)

// A querier that gossip does not reach must learn about unknown ingesters from the known ones, and
// query them too.
func TestQuerierDiscoversIngestersMissingFromItsRing(t *testing.T) {
	w := newCluster(t, 1, 3, 3, 2)
	all, began := w.seen.Digest(), time.Now().UnixMilli()
	exact := func() {
		t.Helper()
		got, err := w.query(began, began+time.Hour.Milliseconds(), false)
		require.NoError(t, err)
		w.check(got, began, began+time.Hour.Milliseconds(), "all")
	}
	for i := range 50 {
		w.write(key{i, time.Now().UnixMilli()}, float64(i), func(*node) bool { return false })
	}
	w.gossipOf([]*node{w.member("a0"), w.member("b0"), w.member("c0")})
	require.NotEqual(t, all, w.seen.Digest())
	for _, n := range w.nodes {
		n.held.RingDigest = all
	}
	exact()
	require.Equal(t, all, w.seen.Digest())

	// An unknown digest causes only one exchange, even if the ingester knows fewer members.
	w.member("a0").held.RingDigest, w.member("b0").held.RingDigest, w.member("c0").held.RingDigest = 1, 1, 1
	wantExchanges := w.exchanges + 1
	exact()
	require.Contains(t, w.fanout.digests, uint64(1))
	require.Equal(t, wantExchanges, w.exchanges, "ingesters with the same digest must cause only one exchange")
	exact()
	require.Equal(t, wantExchanges, w.exchanges)

	// An ingester that does not respond to the exchange causes a short delay, and its zone is
	// replaced.
	w.member("a0").held.RingDigest, w.unresponsive = 2, "a0"
	start := time.Now()
	for range 3 {
		exact()
	}
	require.Less(t, time.Since(start), 3*exchangeTimeout)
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
		n.held.RingDigest = 3
	}
	w.fanout.covers(0, 3) // as if another query had learned the digest in the meantime
	_, _, err = s.LabelNames(t.Context(), nil)
	require.ErrorIs(t, err, tiered.ErrRetry)
	require.ErrorIs(t, s.Select(t.Context(), true, nil).Err(), tiered.ErrRetry)
}

// A zone that lost its last unsynced samples is skipped while two other zones respond. Otherwise it
// is used, with a warning.
func TestZoneWithSoftLossIsLastResort(t *testing.T) {
	w := newCluster(t, 1, 3, 3, 1)
	now := time.Now().UnixMilli()
	w.write(key{1, now}, 1, func(*node) bool { return false })
	b := w.member("b0")
	b.m.LostBefore, b.m.SoftLoss = now+1000, true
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

	b.m.SoftLoss = false // the whole disk was lost
	w.gossip()
	_, _, err = query()
	require.Equal(t, errkind.Unavailable, errkind.Of(err))
	require.Equal(t, ring.Active, b.m.State)
}
