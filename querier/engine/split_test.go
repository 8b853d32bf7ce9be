package engine

import (
	"context"
	"fmt"
	"math"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/delta"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/readcost"
	"github.com/duramendb/duramen/test/querytest"
)

// zonedRecent reads the zone "a", unless failover makes pieces read the zone "b".
type zonedRecent struct {
	querytest.UnchangedRecent

	failover bool
}

func (z *zonedRecent) ReplicaQuerier(
	ctx context.Context, _ tiered.ReplicaChoice, id string, v ingesterapi.PinnedManifest, mint, maxt int64,
) (tiered.StableQuerier, ingesterapi.Coverage, error) {
	q, held, err := z.ChunkQuerier(ctx, id, v, mint, maxt)
	return &zonedQuerier{ChunkQuerier: q, failover: z.failover && readcost.Of(ctx) != nil}, held, err
}

type zonedQuerier struct {
	storage.ChunkQuerier

	failover bool
}

func (*zonedQuerier) Cacheable() bool { return true }

func (q *zonedQuerier) Zones() []string {
	if q.failover {
		return []string{"b"}
	}
	return []string{"a"}
}

// splitFixture is an engine without peers. It splits the queries that select more than 40 series.
type splitFixture struct {
	*Engine

	t      *testing.T
	recent *zonedRecent
}

func newSplitFixture(t *testing.T, cfg testSetup) splitFixture {
	recent := &zonedRecent{}
	recent.DB, recent.Floor, cfg.SplitSeries = querytest.OpenDB(t), math.MinInt64, 1
	manifests := querytest.FixedManifest{Manifest: &manifest.Manifest{Tenant: tenantID, Version: 1}}
	limits := tenant.StaticLimits(tenant.Values{MaxFetchedSeriesPerQuery: 40})
	return splitFixture{newEngineWith(cfg, recent, querytest.BrokenStore{}, manifests, limits), t, recent}
}

// write stores series of the metric m that exist only at the given time.
func (f splitFixture) write(series int, at time.Time, value func(series int) float64) {
	app := f.recent.DB.Appender(f.t.Context())
	for i := range series {
		lset := labels.FromStrings("__name__", "m", "i", fmt.Sprint(i), "at", fmt.Sprint(at.Unix()))
		_, err := app.Append(0, lset, at.UnixMilli(), value(i))
		require.NoError(f.t, err)
	}
	require.NoError(f.t, app.Commit())
}

// pieces evaluates a range query over the hour before end, and returns its number of pieces.
func (f splitFixture) pieces(expr string, end time.Time, step time.Duration) (int64, error) {
	ctx, cost := readcost.New(tenantContext(f.t, tenantID))
	query, err := f.NewQuery(Options{}).NewRangeQuery(ctx, nil, expr, end.Add(-time.Hour), end, step)
	require.NoError(f.t, err)
	defer query.Close()
	err = query.Exec(ctx).Err
	requireNoneRunning(f.t, f.Engine)
	require.Zero(f.t, testutil.ToFloat64(f.metrics.pieces))
	return cost.Count(readcost.Pieces), err
}

func valueOne(int) float64 { return 1 }

func TestResultOfPiecesFromOtherZonesIsNotCached(t *testing.T) {
	for _, failover := range []bool{false, true} {
		cfg := testConfig()
		cfg.ResultCacheBytes = 8 << 20
		f := newSplitFixture(t, cfg)
		f.recent.failover = failover // Only pieces have a readcost.Cost in this test.
		f.write(60, now, valueOne)
		for range 2 {
			require.NoError(t, queryRange(t, f.Engine, "sum(m)", now.Add(-time.Hour), now).Err)
		}
		require.Equal(t, failover, testutil.ToFloat64(f.metrics.steps.WithLabelValues(stepCached)) == 0)
	}
}

func TestPiecesOfRecordingRuleRejectDeltas(t *testing.T) {
	f := newSplitFixture(t, testConfig())
	app := f.recent.DB.Appender(t.Context())
	for i := range 60 {
		lset := labels.FromStrings("__name__", "d", delta.Label, delta.Value, "i", fmt.Sprint(i))
		_, err := app.Append(0, lset, now.UnixMilli(), 1)
		require.NoError(t, err)
	}
	require.NoError(t, app.Commit())

	_, _, err := f.QueryRule(t.Context(), tenantID, nil, "sum(d)", now)
	require.NoError(t, err)
	// This context has no Guard, like that of a piece in another process.
	_, _, err = f.QueryRule(delta.WithRecording(t.Context()), tenantID, nil, "sum(d)", now)
	require.ErrorContains(t, err, "a recording rule repeats or skips deltas")
}

func TestUnshardableDataDoesNotAffectLaterQueries(t *testing.T) {
	f, earlier := newSplitFixture(t, testConfig()), now.Add(-2*time.Hour)
	f.write(60, earlier, func(int) float64 { return math.MaxFloat64 })
	f.write(60, now, valueOne)

	_, err := f.pieces("sum(m)", earlier, time.Minute)
	require.ErrorContains(t, err, "max_fetched_series_per_query")
	_, err = f.pieces("sum(m)", now, time.Minute)
	require.NoError(t, err)
}

func TestAverageIsShardedOnlyWhileItExceedsTheLimit(t *testing.T) {
	f, earlier := newSplitFixture(t, testConfig()), now.Add(-2*time.Hour)
	f.write(60, earlier, valueOne)
	f.write(39, now, valueOne)
	for i, at := range []time.Time{earlier, now, now} {
		pieces, err := f.pieces("avg(m)", at, time.Minute)
		require.NoError(t, err)
		require.Equal(t, i == 2, pieces == 0) // The second query discards the result of its pieces.
	}
}

func TestMemoryLimitOfPiecesDoesNotAffectLaterQueries(t *testing.T) {
	cfg := testConfig()
	cfg.MemoryBytes = 2 << 20
	f := newSplitFixture(t, cfg)
	f.write(60, now.Add(-time.Hour), valueOne)

	const expr = "sum by (i) (last_over_time(m[2h]))"
	_, err := f.pieces(expr, now, 2*time.Second)
	require.ErrorContains(t, err, "splitting the query also failed: the query needs at least")
	_, err = f.pieces(expr, now, time.Minute)
	require.NoError(t, err)
}

func TestPieceRejectsAnOlderManifest(t *testing.T) {
	f, ctx := newSplitFixture(t, testConfig()), tenantContext(t, tenantID)
	first := f.storage.NewQuerier(now.UnixMilli(), now.UnixMilli(), &memoryUse{}, false)
	layouts, err := first.Layouts(ctx, nil)
	require.NoError(t, err)
	require.NoError(t, first.Close())

	pin := layouts[0].Pin
	pin.Version++
	attempt := &tiered.Attempt{Piece: tiered.Piece{Pins: map[string]tiered.Pin{tenantID: pin}}}
	require.NoError(t, f.storage.AcceptPiece(attempt.Piece))
	piece := f.storage.NewQuerier(now.UnixMilli(), now.UnixMilli(), &memoryUse{}, false)
	defer piece.Close()
	_, err = piece.Plan(ctx, attempt)
	require.ErrorContains(t, err, "version 2 of the manifest")
	require.Equal(t, errkind.Unavailable, errkind.Of(err))
}
