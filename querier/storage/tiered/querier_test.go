package tiered

import (
	"bytes"
	"context"
	"errors"
	"runtime"
	"testing"
	"unsafe"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/util/annotations"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/querytest"
)

// twoTiers returns a Storage whose ingester serves recent, and whose store has one block with the
// stored points.
func twoTiers(
	t testing.TB, recent *querytest.ListQuerier, stored []querytest.Point,
) (*Storage, *querytest.Recent, *querytest.Store) {
	t.Helper()
	b := querytest.BlockOf(querytest.BlockID(1), stored)
	rec := &querytest.Recent{
		TB: t,
		Respond: func(ingesterapi.PinnedManifest, int64, int64) (*querytest.ListQuerier, ingesterapi.Coverage, error) {
			return recent, ingesterapi.Coverage{}, nil
		},
	}
	store := &querytest.Store{TB: t, Blocks: map[ulid.ULID][]querytest.Point{b.ULID: stored}}
	m := &manifest.Manifest{Version: 1, Blocks: []manifest.Block{b}}
	return newStorage(t, rec, store, &querytest.Manifests{Latest: m}), rec, store
}

func oldPoint(series int, v float64) querytest.Point {
	return querytest.Point{Series: series, Time: defaultCut - hour, Value: v}
}

func TestCloseClosesBothTiersOnce(t *testing.T) {
	q, rec, store := twoTiers(t, &querytest.ListQuerier{Points: []querytest.Point{oldPoint(1, 1)}},
		[]querytest.Point{oldPoint(2, 2)})
	for _, chunks := range []bool{false, true} {
		var lq storage.LabelQuerier
		if chunks {
			cq, err := queryable{q}.ChunkQuerier(0, now.UnixMilli())
			require.NoError(t, err)
			lq = cq
		} else {
			sq, err := queryable{q}.Querier(0, now.UnixMilli())
			require.NoError(t, err)
			lq = sq
		}
		rec.Opened, store.Opened = nil, nil
		_, _, err := lq.LabelNames(tenantContext(t, tenantID), nil)
		require.NoError(t, err)
		_, _, err = lq.LabelNames(tenantContext(t, "other"), nil)
		require.ErrorIs(t, err, errOtherTenant)
		require.Len(t, rec.Opened, 1)
		require.Len(t, store.Opened, 1)
		rec.Opened[0].Closed = 0
		require.NoError(t, lq.Close())
		require.NoError(t, lq.Close())
		require.Equal(t, 1, rec.Opened[0].Closed)
		require.Equal(t, 1, store.Opened[0].Closed)
		_, _, err = lq.LabelNames(tenantContext(t, tenantID), nil)
		require.ErrorIs(t, err, ErrClosed)
		rec.Opened[0].Closed = 0
	}

	unused, err := queryable{q}.Querier(0, 1)
	require.NoError(t, err)
	require.NoError(t, unused.Close())
	_, _, err = unused.LabelValues(t.Context(), "i", nil)
	require.ErrorIs(t, err, tenant.ErrMissingID)
	require.Equal(t, errkind.Unauthenticated, errkind.Of(err))
}

func TestStoreOpenErrorClosesRecentQuerier(t *testing.T) {
	q, rec, _ := twoTiers(t, &querytest.ListQuerier{}, []querytest.Point{oldPoint(1, 1)})
	q.store = querytest.BrokenStore{}
	require.ErrorIs(t, selectError(t, q, 0, now.UnixMilli()), querytest.ErrBroken)
	require.Equal(t, 1, rec.Opened[0].Closed)
}

func TestErrorOfEitherTierIsReturned(t *testing.T) {
	for _, where := range []string{"recent", "store"} {
		recent := &querytest.ListQuerier{Points: []querytest.Point{oldPoint(1, 1)}}
		q, _, store := twoTiers(t, recent, []querytest.Point{oldPoint(2, 2)})
		if where == "store" {
			store.Err = querytest.ErrBroken
		} else {
			recent.Err = querytest.ErrBroken
		}
		require.ErrorIs(t, selectError(t, q, 0, now.UnixMilli()), querytest.ErrBroken)
		sq, err := queryable{q}.Querier(0, now.UnixMilli())
		require.NoError(t, err)
		_, _, err = sq.LabelNames(tenantContext(t, tenantID), nil)
		require.ErrorIs(t, err, querytest.ErrBroken)
		values, _, err := sq.LabelValues(tenantContext(t, tenantID), "i", nil)
		require.ErrorIs(t, err, querytest.ErrBroken)
		require.Empty(t, values)
		require.NoError(t, sq.Close())
	}
}

func TestStorePanicFailsOnlyTheQuery(t *testing.T) {
	q, _, store := twoTiers(t, &querytest.ListQuerier{}, []querytest.Point{oldPoint(1, 1)})
	store.OnSelect = func() { panic("index out of range") }
	require.ErrorContains(t, selectError(t, q, 0, now.UnixMilli()), "index out of range")
}

func goroutineID() string {
	buf := make([]byte, 64)
	return string(bytes.Fields(buf[:runtime.Stack(buf, false)])[1])
}

func TestRecentDataIsReadByTheCallersGoroutine(t *testing.T) {
	var recentG, storeG string
	met := make(chan struct{})
	recent := &querytest.ListQuerier{
		Points: []querytest.Point{oldPoint(1, 1)}, OnSelect: func() { recentG = goroutineID(); <-met },
	}
	q, _, store := twoTiers(t, recent, []querytest.Point{oldPoint(2, 2)})
	// This deadlocks unless both tiers are read concurrently.
	store.OnSelect = func() { storeG = goroutineID(); close(met) }
	selectAll(t, q, 0, now.UnixMilli())
	require.Equal(t, goroutineID(), recentG)
	require.NotEqual(t, recentG, storeG)
}

func TestLabelValuesAreMergedSortedAndLimited(t *testing.T) {
	recent := &querytest.ListQuerier{
		Points: []querytest.Point{oldPoint(1, 1), oldPoint(3, 1)}, Warning: errors.New("one zone is away"),
	}
	q, _, _ := twoTiers(t, recent, []querytest.Point{oldPoint(2, 2), oldPoint(3, 3)})
	sq := q.NewQuerier(0, now.UnixMilli(), unlimited{}, false)
	_, err := sq.Plan(tenantContext(t, tenantID), &Attempt{Caller: Caller{CarriesWarnings: true}})
	require.NoError(t, err)
	values, warnings, err := sq.LabelValues(tenantContext(t, tenantID), "i", nil)
	require.NoError(t, err)
	require.Equal(t, []string{"1", "2", "3"}, values)
	require.Len(t, warnings.AsErrors(), 1)
	values, _, err = sq.LabelValues(tenantContext(t, tenantID), "i", &storage.LabelHints{Limit: 2})
	require.NoError(t, err)
	require.Equal(t, []string{"1", "2"}, values)
	set := sq.Select(tenantContext(t, tenantID), false, nil, matchAll)
	for set.Next() {
	}
	require.Len(t, set.Warnings().AsErrors(), 1)
	require.NoError(t, sq.Close())
}

// mmapQuerier is an ingester querier whose strings point into memory that Close overwrites. It
// simulates a file that is unmapped.
type mmapQuerier struct {
	*querytest.ListQuerier
	memory []byte
}

func (m *mmapQuerier) LabelNames(
	context.Context, *storage.LabelHints, ...*labels.Matcher,
) ([]string, annotations.Annotations, error) {
	return []string{unsafe.String(&m.memory[0], 3), "", unsafe.String(&m.memory[3], 2)}, nil, nil
}

func (m *mmapQuerier) Close() error {
	copy(m.memory, "#####")
	return nil
}

func TestLabelsOutliveTheQuerier(t *testing.T) {
	q := newStorage(t, mmapRecent{}, &querytest.Store{TB: t}, &querytest.Manifests{})
	sq, err := queryable{q}.Querier(defaultCut, now.UnixMilli())
	require.NoError(t, err)
	names, _, err := sq.LabelNames(tenantContext(t, tenantID), nil)
	require.NoError(t, err)
	require.NoError(t, sq.Close())
	require.Equal(t, []string{"abc", "", "de"}, names)
}

type mmapRecent struct{}

func (mmapRecent) ChunkQuerier(
	context.Context, string, ingesterapi.PinnedManifest, int64, int64,
) (storage.ChunkQuerier, ingesterapi.Coverage, error) {
	return &mmapQuerier{&querytest.ListQuerier{}, []byte("abcde")}, ingesterapi.Coverage{}, nil
}

func TestSelectChunksMergesBothTiers(t *testing.T) {
	recent := &querytest.ListQuerier{Points: []querytest.Point{oldPoint(1, 1), {Series: 2, Time: defaultCut, Value: 5}}}
	q, _, _ := twoTiers(t, recent, []querytest.Point{oldPoint(1, 1), oldPoint(2, 2)})
	cq, err := queryable{q}.ChunkQuerier(0, now.UnixMilli())
	require.NoError(t, err)
	got := querytest.Dump(t,
		storage.NewSeriesSetFromChunkSeriesSet(cq.Select(tenantContext(t, tenantID), true, nil, matchAll)))
	require.Equal(t, querytest.DumpPoints(t, []querytest.Point{
		oldPoint(1, 1), oldPoint(2, 2), {Series: 2, Time: defaultCut, Value: 5},
	}, 0, now.UnixMilli()), got)
	require.NoError(t, cq.Close())
}
