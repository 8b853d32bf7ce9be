package tiered

import (
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/test/querytest"
)

// departureFixture simulates a cluster that an ingester leaves. The ingester's samples are in a
// block that only the fresh manifest lists. The remaining ingesters report nothing about that
// block.
type departureFixture struct {
	*Storage
	manifests *querytest.Manifests
	held      ingesterapi.Coverage
	all       []querytest.Point
}

func newDepartureFixture(t *testing.T) *departureFixture {
	t.Helper()
	old, recent := querytest.Points(defaultCut-4*hour, defaultCut-2*hour, hour/4), querytest.Points(defaultCut,
		now.UnixMilli(), hour/4)
	b := querytest.BlockOf(querytest.BlockID(1), old)
	l := &departureFixture{
		manifests: &querytest.Manifests{
			Latest: &manifest.Manifest{Version: 1},
			Fresh:  &manifest.Manifest{Version: 2, Blocks: []manifest.Block{b}},
		},
		held: ingesterapi.Coverage{Floor: defaultCut - hour}, all: append(old, recent...),
	}
	rec := &querytest.Recent{
		TB: t,
		Respond: func(ingesterapi.PinnedManifest, int64, int64) (*querytest.ListQuerier, ingesterapi.Coverage, error) {
			return &querytest.ListQuerier{Points: recent}, l.held, nil
		},
	}
	l.Storage = newStorage(t, rec,
		&querytest.Store{TB: t, Blocks: map[ulid.ULID][]querytest.Point{b.ULID: old}}, l.manifests)
	return l
}

func TestDepartureInvalidatesManifest(t *testing.T) {
	l := newDepartureFixture(t)
	before := querytest.DumpPoints(t, l.all, defaultCut-time.Hour.Milliseconds(), now.UnixMilli())
	require.Equal(t, before, selectAll(t, l.Storage, 0, now.UnixMilli()),
		"before the departure, the old manifest is used")

	// The departed ingester had a lower floor than the remaining ingesters, so the floor does not
	// change.
	l.held.Departures = 1
	require.Equal(t, querytest.DumpPoints(t, l.all, 0, now.UnixMilli()), selectAll(t, l.Storage, 0, now.UnixMilli()))
	calls := l.manifests.Calls
	selectAll(t, l.Storage, 0, now.UnixMilli())
	require.Equal(t, calls+1, l.manifests.Calls, "a known departure needs only one plan")
}

func TestDepartureIsRememberedWhileBucketIsUnavailable(t *testing.T) {
	l := newDepartureFixture(t)
	l.held.Departures = 1
	errUnavailable := errkind.New(errkind.Unavailable, "bucket in Hamburg: connection refused")
	l.manifests.Err = errUnavailable
	require.ErrorIs(t, selectError(t, l.Storage, 0, now.UnixMilli()), errUnavailable)
	require.ErrorIs(t, selectError(t, l.Storage, 0, now.UnixMilli()), errUnavailable,
		"the next query must not use the old manifest either")
	require.NotEmpty(t, selectAll(t, l.Storage, defaultCut, now.UnixMilli()), "recent samples need no manifest")
	l.manifests.Err = nil
	require.Equal(t, querytest.DumpPoints(t, l.all, 0, now.UnixMilli()), selectAll(t, l.Storage, 0, now.UnixMilli()))
}

func TestRaisedFloorRequiresFreshManifest(t *testing.T) {
	l := newDepartureFixture(t)
	l.held.Floor = defaultCut + hour // An ingester uploaded all of its blocks and then got a new disk.
	errUnavailable := errkind.New(errkind.Unavailable, "bucket in Hamburg: connection refused")
	l.manifests.Err = errUnavailable
	require.ErrorIs(t, selectError(t, l.Storage, 0, now.UnixMilli()), errUnavailable)
	require.ErrorIs(t, selectError(t, l.Storage, 0, now.UnixMilli()), errUnavailable,
		"the next query must not use the old manifest either")
	l.manifests.Err = nil
	require.Equal(t, querytest.DumpPoints(t, l.all, 0, now.UnixMilli()), selectAll(t, l.Storage, 0, now.UnixMilli()))
}

// Each ingester of a scale-up reports a later floor, and each ingester of a scale-down is a departure.
func TestQuerySurvivesScalingOfManyIngesters(t *testing.T) {
	for name, coverageAfter := range map[string]func(changes int) ingesterapi.Coverage{
		"joins":      func(n int) ingesterapi.Coverage { return ingesterapi.Coverage{Floor: defaultCut + int64(n)} },
		"departures": func(n int) ingesterapi.Coverage { return ingesterapi.Coverage{Departures: uint64(n)} },
	} {
		t.Run(name, func(t *testing.T) {
			points := querytest.Points(defaultCut+hour, now.UnixMilli(), hour)
			changes, lastChange := 0, MaxAttempts-1
			rec := &querytest.Recent{TB: t, Respond: func(
				ingesterapi.PinnedManifest, int64, int64,
			) (*querytest.ListQuerier, ingesterapi.Coverage, error) {
				changes = min(changes+1, lastChange)
				return &querytest.ListQuerier{Points: points}, coverageAfter(changes), nil
			}}
			m := &manifest.Manifest{Version: 1}
			s := newStorage(t, rec, &querytest.Store{TB: t}, &querytest.Manifests{Latest: m, Fresh: m})
			require.Equal(t, querytest.DumpPoints(t, points, 0, now.UnixMilli()), selectAll(t, s, 0, now.UnixMilli()))

			lastChange += MaxAttempts
			require.ErrorContains(t, selectError(t, s, 0, now.UnixMilli()), "query failed after 32 attempts")
		})
	}
}
